package stream

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"syscall"
	"testing"
	"time"

	"headgate/sync/stream/relay"
	"headgate/test/kit/product"
)

func ports(name, address, target string) string {
	return fmt.Sprintf("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: %s}\ndata: {%q: %q}", name, port(address), target)
}

// encrypted is a TLSRoute for ends.test that terminates TLS, on the port of the Ingresses.
func (g *gateway) encrypted() string {
	pod := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "decrypted") }))
	g.t.Cleanup(pod.Close)
	return service("plain", pod.Listener.Addr(), "") + product.TLSSecret("ends", product.Issue(g.t, nil, "ends", "ends.test")) + fmt.Sprintf(`
---
{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: headgate}, spec: {controllerName: headgate.io/ingress}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: headgate,
 listeners: [{name: tls, port: %s, protocol: TLS, hostname: ends.test, tls: {mode: Terminate, certificateRefs: [{name: ends}]}}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: TLSRoute, metadata: {name: ends},
 spec: {parentRefs: [{name: edge}], hostnames: [ends.test], rules: [{backendRefs: [{name: plain, port: 443}]}]}}`,
		port(g.HTTPS))
}

func TestLifeOfTheProcess(t *testing.T) {
	t.Parallel()
	pod := tlsPod(t)
	g := newGateway(t, "compat: {ingressNginx: {tcpServices: default/tcp, udpServices: default/udp}}")
	tcp, udp := g.echoPods()
	address, get := product.FreeAddress(t), g.getter("app.test", "")

	t.Log("a port in use costs only its stream")
	holder, err := net.Listen("tcp", address)
	product.Must(g.t, err)
	g.Write("base.yaml", service("app", pod, ""), ingress("app.test", "app", passthrough), ingress("web.test", "app"),
		service("tcp", tcp, ""), ports("tcp", address, "default/tcp:443"), service("udp", udp, ""), ports("udp", address, "default/udp:443"))
	g.Start()
	g.await("passed", get)
	g.awaitOutput("tcp "+address+" is not served on this edge host: another process uses the port", "status")
	product.Must(g.t, holder.Close())
	g.awaitOutput(`"problems": []`, "status", "-o", "json")

	g.Write("encrypted.yaml", g.encrypted())
	g.await("decrypted", g.getter("ends.test", ""))
	g.upgrades(address)
	g.await("children: 1", func() string { return fmt.Sprint("children: ", len(g.relay().TLSProcesses)) })

	t.Log("the daemon starts a process that has died")
	g.killRelay()
	g.await("passed", get)

	t.Log("nginx does not depend on the process, which does not depend on the daemon")
	g.Kill()
	g.killRelay()
	g.await("failed", get)
	g.await(terminated, g.getter("web.test", ""))
	g.await("false", func() string { return fmt.Sprint(relay.Runs(g.sockets())) })
	product.Run(t, g.Command("stream", "run"), t.TempDir())
	g.await("<nil>", func() string {
		c, err := net.Dial("tcp", address)
		if err == nil {
			err = c.Close()
		}
		return fmt.Sprint(err)
	})
}

func (g *gateway) killRelay() {
	var pid int
	g.await("true", func() string {
		pid = g.relay().PID
		return fmt.Sprint(pid > 0)
	})
	product.Must(g.t, syscall.Kill(pid, syscall.SIGKILL))
}

// upgrades replaces the binary by a broken one and by a good one, while connections are open and new ones come.
func (g *gateway) upgrades(address string) {
	open, err := g.dial("app.test", "")
	product.Must(g.t, err)
	defer func() { _ = open.Close() }()
	defer g.meanwhile(open.get, "passed")()
	defer g.meanwhile(g.getter("app.test", ""), "passed")()
	encrypted, err := g.dial("ends.test", "")
	product.Must(g.t, err)
	defer func() { _ = encrypted.Close() }()
	g.await("decrypted", encrypted.get)
	defer g.meanwhile(encrypted.get, "decrypted")()
	defer g.meanwhile(g.getter("ends.test", ""), "decrypted")()
	session := g.udpSession(address)
	defer g.meanwhile(session, session())()

	// Nobody reads this one yet, so the process holds bytes of it.
	stalled, err := net.Dial("tcp", address)
	product.Must(g.t, err)
	defer func() { _ = stalled.Close() }()
	sent := make([]byte, 48<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(sent)
	go func() {
		_, _ = stalled.Write(sent)
		_ = stalled.(*net.TCPConn).CloseWrite()
	}()

	g.install("/bin/false")
	g.Write("more.yaml", ingress("more.test", "app", passthrough))
	g.await("not upgraded", g.relayLog)

	g.Kill()
	g.install(product.Binary())
	g.Start()
	g.await("upgrades: 1", func() string { return fmt.Sprint("upgrades: ", g.relay().Upgrades) })
	g.await("children: 2", func() string { return fmt.Sprint("children: ", len(g.relay().TLSProcesses)) })
	g.await("passed", g.getter("more.test", ""))
	product.Must(g.t, stalled.SetDeadline(time.Now().Add(product.WaitTimeout)))
	if got, err := io.ReadAll(stalled); err != nil || !bytes.Equal(got, sent) {
		g.t.Errorf("across the upgrade, %d other bytes came back: %v", len(got), err)
	}
}

// udpSession returns a function that asks the pod whom it hears from.
func (g *gateway) udpSession(address string) func() string {
	c, err := net.Dial("udp", address)
	product.Must(g.t, err)
	t := g.t
	t.Cleanup(func() { _ = c.Close() })
	return func() string {
		b := make([]byte, 100)
		_ = c.SetDeadline(time.Now().Add(product.WaitTimeout))
		_, _ = c.Write(b)
		n, err := c.Read(b)
		if err != nil {
			t.Error(err)
		}
		return string(b[:n])
	}
}

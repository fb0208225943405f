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
	"headgate/test/kit/testcert"
)

// portsConfigMap returns a ConfigMap in the format of ingress-nginx's tcp-services and udp-services. It forwards the port of address
// to target.
func portsConfigMap(name, address, target string) string {
	return fmt.Sprintf("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: %s}\ndata: {%q: %q}", name, port(address), target)
}

// terminatingTLSRoute returns a TLSRoute for ends.test that terminates TLS on the Ingresses' HTTPS port. Its pod responds with
// "decrypted".
func (g *gateway) terminatingTLSRoute() string {
	pod := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "decrypted") }))
	g.t.Cleanup(pod.Close)
	return service("plain", pod.Listener.Addr(), "") + product.TLSSecret("ends", testcert.Issue(nil, "ends", "ends.test")) + fmt.Sprintf(`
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

func TestStreamProcessLifecycle(t *testing.T) {
	t.Parallel()
	tlsPod := startTLSPod(t)
	g := newGateway(t, "compat: {ingressNginx: {tcpServices: default/tcp, udpServices: default/udp}}")
	tcpPod, udpPod := g.startEchoPods()
	address := product.FreeAddress(t) // where the relay is to listen for TCP and UDP
	getThroughRelay := g.newRequester("app.test", "")

	t.Log("a port that is in use affects only its own route")
	portBlocker, err := net.Listen("tcp", address)
	product.Must(g.t, err)
	g.Write("base.yaml",
		service("app", tlsPod, ""),
		ingress("app.test", "app", passthrough), // the relay passes TLS through to the pod
		ingress("web.test", "app"),              // nginx terminates TLS, so this host needs no relay
		service("tcp", tcpPod, ""), portsConfigMap("tcp", address, "default/tcp:443"),
		service("udp", udpPod, ""), portsConfigMap("udp", address, "default/udp:443"))
	g.Start()
	g.awaitText("passed", getThroughRelay)
	g.awaitOutput("tcp "+address+" is not served on this edge host: another process uses the port", "status")
	product.Must(g.t, portBlocker.Close())
	g.awaitOutput(`"problems": []`, "status", "-o", "json")

	t.Log("connections survive an upgrade of the relay")
	g.Write("encrypted.yaml", g.terminatingTLSRoute())
	g.awaitText("decrypted", g.newRequester("ends.test", ""))
	g.checkUpgrades(address)
	// The relay terminates TLS in a child process, and the upgrade has started a second child. checkUpgrades has closed its connections, so
	// the old child must exit.
	g.awaitText("children: 1", func() string { return fmt.Sprint("children: ", len(g.relayStatus().TLSProcesses)) })

	t.Log("the daemon restarts a relay that has died")
	g.killRelay()
	g.awaitText("passed", getThroughRelay)

	t.Log("nginx works without the relay, and the relay works without the daemon")
	g.Kill() // kills the daemon, so that nothing restarts the relay
	g.killRelay()
	g.awaitText("failed", getThroughRelay)
	g.awaitText(terminated, g.newRequester("web.test", ""))
	product.Until(g.t, "the relay has stopped", func() bool { return !relay.IsRunning(g.socketDir()) })
	// Start the relay by hand. It must open its TCP port again, although the daemon is still dead.
	product.Run(t, g.Command("stream", "run"), t.TempDir())
	product.Eventually(g.t, func() error {
		c, err := net.Dial("tcp", address)
		if err != nil {
			return err
		}
		return c.Close()
	})
}

func (g *gateway) killRelay() {
	var pid int
	product.Until(g.t, "the relay reports its PID", func() bool {
		pid = g.relayStatus().PID
		return pid > 0
	})
	product.Must(g.t, syscall.Kill(pid, syscall.SIGKILL))
}

// checkUpgrades installs a broken binary and then a working one. Open connections, new connections and a UDP session must keep working
// throughout.
func (g *gateway) checkUpgrades(address string) {
	passthroughConn, err := g.dial("app.test", "")
	product.Must(g.t, err)
	defer func() { _ = passthroughConn.Close() }()
	// Each of these deferred calls starts its check right here, and stops it when checkUpgrades returns.
	defer g.keepRequesting(passthroughConn.get, "passed")()
	defer g.keepRequesting(g.newRequester("app.test", ""), "passed")()
	terminatedConn, err := g.dial("ends.test", "")
	product.Must(g.t, err)
	defer func() { _ = terminatedConn.Close() }()
	g.awaitText("decrypted", terminatedConn.get)
	defer g.keepRequesting(terminatedConn.get, "decrypted")()
	defer g.keepRequesting(g.newRequester("ends.test", ""), "decrypted")()
	sendDatagram := g.udpSession(address)
	sourceAddress := sendDatagram()
	defer g.keepRequesting(sendDatagram, sourceAddress)()

	// Send 48 MiB of random bytes to the echo server, but read the echo only after the upgrade. The relay's buffers fill up, so the old relay
	// has to hand over buffered bytes to the new one.
	stalled, err := net.Dial("tcp", address)
	product.Must(g.t, err)
	defer func() { _ = stalled.Close() }()
	sent := make([]byte, 48<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(sent)
	go func() {
		_, _ = stalled.Write(sent)
		_ = stalled.(*net.TCPConn).CloseWrite()
	}()

	// The broken binary must be rejected, and the old relay must keep running.
	// The route for more.test is added meanwhile, and must be served after the upgrade.
	g.installBinary("/bin/false")
	g.Write("more.yaml", ingress("more.test", "app", passthrough))
	g.awaitText("not upgraded", g.relayLog)

	g.Kill()
	g.installBinary(product.Binary())
	g.Start()
	g.awaitText("upgrades: 1", func() string { return fmt.Sprint("upgrades: ", g.relayStatus().Upgrades) })
	// The old TLS process still serves terminatedConn, and a new one serves the new connections.
	g.awaitText("children: 2", func() string { return fmt.Sprint("children: ", len(g.relayStatus().TLSProcesses)) })
	g.awaitText("passed", g.newRequester("more.test", ""))
	product.Must(g.t, stalled.SetDeadline(time.Now().Add(product.WaitTimeout)))
	if got, err := io.ReadAll(stalled); err != nil || !bytes.Equal(got, sent) {
		g.t.Errorf("the %d bytes that came back across the upgrade differ from the bytes sent: %v", len(got), err)
	}
}

// udpSession returns a function that sends a datagram and returns the source address that the pod saw. That address stays the same as
// long as the relay keeps the session.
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

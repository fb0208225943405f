package boot

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"

	"headgate/bench/load"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// The Service and the Gateway each get their own virtual IP address from an address pool, which consists of these two addresses.
const (
	balancerAddress = "10.77.0.110"
	gatewayAddress  = "10.77.0.111"
)

const poolManifests = `
apiVersion: v1
kind: Service
metadata: {namespace: default, name: plain}
spec:
  type: LoadBalancer
  loadBalancerClass: headgate.io/load-balancer
  loadBalancerIP: ` + balancerAddress + `
  ports: [{name: t, port: 80}, {name: u, port: 53, protocol: UDP}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {namespace: default, name: plain-1, labels: {kubernetes.io/service-name: plain}}
addressType: IPv4
ports: [{name: t, port: 8080}, {name: u, port: 8080, protocol: UDP}]
endpoints: [{addresses: [` + backendAddress + `]}]
---
apiVersion: v1
kind: Secret
metadata: {namespace: default, name: edge}
type: kubernetes.io/tls
stringData: {tls.crt: %q, tls.key: %q}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: headgate}
spec: {controllerName: headgate.io/ingress}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {namespace: default, name: edge}
spec:
  gatewayClassName: headgate
  addresses: [{value: ` + gatewayAddress + `}]
  listeners:
  - {name: http, protocol: HTTP, port: 81}
  - {name: tls, protocol: TLS, port: 993, tls: {mode: Terminate, certificateRefs: [{name: edge}]}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {namespace: default, name: shop}
spec: {parentRefs: [{name: edge, sectionName: http}], rules: [{backendRefs: [{name: shop, port: 80}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {namespace: default, name: shop}
spec: {parentRefs: [{name: edge, sectionName: tls}], hostnames: [example.com], rules: [{backendRefs: [{name: shop, port: 80}]}]}
`

// kernelStateScript prints the kernel settings that headgate changes in order to forward TCP and UDP Services.
const kernelStateScript = "nft list tables; ip -4 -o address | cut -d/ -f1; ip rule; cd /proc/sys/net; grep . ipv?/conf/*/*forwarding"

func startUDPEcho(t *testing.T) {
	socket, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.MustParseAddrPort(backendAddress+":8080")))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = socket.Close() })
	go func() {
		b := make([]byte, 64)
		for {
			n, from, err := socket.ReadFrom(b)
			if err != nil {
				return
			}
			_, _ = socket.WriteTo(b[:n], from) // after an error, the client retries
		}
	}()
}

func checkUDPEcho(address string) error {
	conn, err := net.Dial("udp", address)
	if err != nil {
		return err
	}
	_ = conn.SetDeadline(time.Now().Add(time.Second)) // if this fails, the write fails too
	_, err = conn.Write([]byte("?"))
	if err == nil {
		_, err = conn.Read(make([]byte, 1))
	}
	return errors.Join(err, conn.Close())
}

// addPool adds the address pool, the Service and the Gateway to the running hosts. They stay in place for the rest of the test.
func (p *pair) addPool(t *testing.T) {
	tlsServer := startTLSBackend(t) // only its certificate and key are used
	key, err := x509.MarshalPKCS8PrivateKey(tlsServer.TLS.Certificates[0].PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	p.gatewayRoots = x509.NewCertPool()
	p.gatewayRoots.AddCert(tlsServer.Certificate())
	for _, h := range p.hosts {
		h.write(t, "/etc/headgate/headgate.yaml", h.read(t, "/etc/headgate/headgate.yaml")+
			"loadBalancer: {pools: [{name: lan, addresses: ["+balancerAddress+"-"+gatewayAddress+"]}]}\n")
		h.mustRun(t, "systemctl reload headgate")
		h.write(t, "/etc/headgate/manifests/pooled.yaml", fmt.Sprintf(poolManifests,
			pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: tlsServer.Certificate().Raw}),
			pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})))
	}
	// Wait until each host has the Gateway's route and listens on its TLS port. Requests would not do, because they reach only
	// the host that holds the addresses, and the other host may finish its reload many seconds later.
	for _, h := range p.hosts {
		h.awaitOutput(t, "headgate explain http://"+gatewayAddress+":81/ && headgate status && ss -Hltn", gatewayAddress+":993")
	}
	p.awaitPoolServedBy(t, p.hosts[0])
}

func (p *pair) testPoolSurvivesDaemonRestart(t *testing.T) {
	p.addPool(t)
	heldResponses := p.holdRequests(t, "kernel", "HTTP", "h2c", "TLS")
	p.hosts[0].mustRun(t, "systemctl restart headgate")
	p.awaitPoolServedBy(t, p.hosts[0])
	p.finishHeldRequests(t, heldResponses)
}

// testStreamRestartAndStop tests headgate-stream, the stream process, which serves the TLSRoute. A restart must not fail any request. A
// stop must close the open connections and leave no child process behind.
func (p *pair) testStreamRestartAndStop(t *testing.T) {
	h := p.hosts[0]
	stopAndCheckLoad := p.startTCPLoad(t)
	for range 2 {
		before := h.mainPID(t, "headgate-stream")
		h.mustRun(t, "systemctl restart headgate-stream && headgate status --wait")
		if h.mainPID(t, "headgate-stream") == before {
			t.Error("the same process runs")
		}
	}
	stopAndCheckLoad()

	heldResponses := p.holdRequests(t, "TLS")
	h.mustRun(t, "systemctl stop headgate-stream")
	if body, err := readHeld(heldResponses["TLS"]); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("after the stop, the open request got %q, %v", body, err)
	}
	h.awaitNoTLSChild(t)
	h.mustRun(t, "systemctl start headgate-stream && headgate status --wait")
	p.awaitOwner(t, h)
	p.awaitPoolServedBy(t, h)
}

// tlsChildPIDsScript prints the PIDs of the child processes in which headgate-stream terminates TLS.
// The dot matches the zero byte between the arguments "stream" and "tls".
// The brackets keep the pattern from matching the script's own command line.
const tlsChildPIDsScript = "grep -lsa 'stream.tl[s]' /proc/[0-9]*/cmdline | cut -d/ -f3"

func (h *host) awaitNoTLSChild(t *testing.T) {
	t.Helper()
	eventually(t, bootTimeout, "the TLS child of "+h.name+" to end", func() bool { return h.mustRun(t, tlsChildPIDsScript) == "" })
}

// dataPath is a URL and a client that reach the backend through one part of the gateway.
type dataPath struct {
	url       string
	transport *http.Transport
}

// dataPaths returns the paths by name. "kernel" is the Service, which the kernel forwards. "HTTP" and "h2c" go through nginx, and
// "TLS" goes through headgate-stream.
func (p *pair) dataPaths() map[string]dataPath {
	verifying := httpclient.Client{TLS: &tls.Config{ServerName: "example.com", RootCAs: p.gatewayRoots}}
	return map[string]dataPath{
		"kernel": {"http://" + balancerAddress, httpclient.Client{}.Transport()},
		"HTTP":   {"http://" + gatewayAddress + ":81", httpclient.Client{}.Transport()},
		"h2c":    {"http://" + gatewayAddress + ":81", httpclient.Client{Protocol: httpclient.HTTP2}.Transport()},
		"TLS":    {"https://" + gatewayAddress + ":993", verifying.Transport()},
	}
}

func (p *pair) awaitPoolServedBy(t *testing.T, owner *host) {
	t.Helper()
	iface := "host0"
	if p.router != nil { // The pair has a router only in the test of BGP, where the hosts keep the addresses on the loopback interface.
		iface = "lo"
	}
	product.Within(t, bootTimeout, func() error {
		out := owner.mustRun(t, "ip -brief address show dev "+iface)
		if !strings.Contains(out, balancerAddress) || !strings.Contains(out, gatewayAddress) {
			return fmt.Errorf("%s has only %s", owner.name, out)
		}
		errs := []error{checkUDPEcho(balancerAddress + ":53")}
		for name, path := range p.dataPaths() {
			err := load.Get(t.Context(), &http.Client{Transport: path.transport, Timeout: 5 * time.Second}, path.url).Expect(backendBody)
			if err != nil {
				errs = append(errs, fmt.Errorf("%s: %w", name, err))
			}
			path.transport.CloseIdleConnections()
		}
		return errors.Join(errs...)
	})
}

// holdRequests starts a request on each named data path. For holdPath, the backend keeps the response open until finishHeldRequests.
func (p *pair) holdRequests(t *testing.T, names ...string) map[string]*http.Response {
	t.Helper()
	heldResponses := map[string]*http.Response{}
	for _, name := range names {
		path := p.dataPaths()[name]
		t.Cleanup(path.transport.CloseIdleConnections)
		product.Within(t, bootTimeout, func() error { // a worker may not have the route yet
			response, err := (&http.Client{Transport: path.transport, Timeout: 5 * bootTimeout}).Get(path.url + holdPath)
			heldResponses[name] = response
			if err == nil && response.StatusCode != http.StatusOK {
				return errors.Join(fmt.Errorf("%s: %s", name, response.Status), response.Body.Close())
			}
			return err
		})
	}
	return heldResponses
}

func (p *pair) finishHeldRequests(t *testing.T, heldResponses map[string]*http.Response) {
	t.Helper()
	p.pod.releaseHeld(t, len(heldResponses))
	for name, response := range heldResponses {
		if body, err := readHeld(response); err != nil || body != backendBody {
			t.Errorf("the open request by %s got %q, %v", name, body, err)
		}
	}
}

// holdReplicatedConnection holds a request open through the first host's kernel. It waits until the connection tracking entry has been
// copied to the second host, so that the connection can survive a failover.
func (p *pair) holdReplicatedConnection(t *testing.T) map[string]*http.Response {
	t.Helper()
	heldResponses := p.holdRequests(t, "kernel")
	// The backend reports the connection's source address in this header. The conntrack entry has that port as the destination port of its
	// reply direction.
	source := netip.MustParseAddrPort(heldResponses["kernel"].Header.Get("Source"))
	product.Within(t, bootTimeout, func() error {
		out, err := p.hosts[1].run(t.Context(), "cat", "/proc/net/nf_conntrack")
		if !strings.Contains(out, fmt.Sprintf("sport=8080 dport=%d ", source.Port())) {
			return fmt.Errorf("no copy in %s (%w)", out, err)
		}
		return nil
	})
	return heldResponses
}

// testRemoval removes the package from the first host, which must hand its addresses over, and then from the second host.
// Each host's kernel settings must return to their state before the installation.
func (p *pair) testRemoval(t *testing.T) {
	for i, h := range p.hosts {
		p.awaitPoolServedBy(t, h)
		// headgate-stream terminates TLS in a child process. Freeze that child, so that it cannot exit by itself. The removal must end it anyway.
		h.mustRun(t, "kill -STOP $("+tlsChildPIDsScript+") && dpkg --remove headgate")
		h.awaitNoTLSChild(t)
		if now := h.mustRun(t, kernelStateScript); now != p.initialKernelState[i] {
			t.Errorf("%s is left with:\n%s\nBefore the installation it had:\n%s", h.name, now, p.initialKernelState[i])
		}
	}
}

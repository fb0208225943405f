package gateway_test

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"headgate/config"
	"headgate/sync/assemble"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/needs"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// routeListenersToEchoes gives each named listener of the Gateway "edge" a route to an echo backend with the listener's name.
func (s *site) routeListenersToEchoes(listeners ...string) {
	s.t.Helper()
	s.startEchoBackends(listeners...)
	for _, name := range listeners {
		s.apply("route-"+name, fmt.Sprintf(`{kind: HTTPRoute, metadata: {name: %[1]s},
  spec: {parentRefs: [{name: edge, sectionName: %[1]s}], rules: [{backendRefs: [{name: %[1]s, port: 80}]}]}}`, name))
	}
}

func (s *site) applyIngress(host, annotations, extraSpec string) {
	s.t.Helper()
	s.startEchoBackends("ingress")
	s.apply("ingress", fmt.Sprintf(`{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: ingress, annotations: {%s}},
  spec: {ingressClassName: headgate, rules: [{host: %q, http: {paths: [
    {path: /, pathType: Prefix, backend: {service: {name: ingress, port: {number: 80}}}}]}}], %s}}`, annotations, host, extraSpec))
}

func (s *site) withAddress(address string) *site {
	other := *s
	other.address = address
	return &other
}

// awaitOutput repeats a headgate command until its output contains all parts. Line breaks and repeated spaces count as one space.
func (s *site) awaitOutput(command string, parts ...string) {
	s.t.Helper()
	s.eventually(func() error {
		out := s.Output(strings.Fields(command)...)
		for _, part := range parts {
			if !strings.Contains(strings.Join(strings.Fields(out), " "), part) {
				return fmt.Errorf("%s lacks %q:\n%s", command, part, out)
			}
		}
		return nil
	})
}

// startOwnDaemon starts a daemon for this test alone, which the fixture then uses instead of the shared daemon.
func (s *site) startOwnDaemon(settings string) {
	s.t.Helper()
	s.daemon = newDaemon(s.t, settings)
	s.Start()
}

// occupyPort listens on an address, as another program on the host might. It waits for the port to become free.
func (s *site) occupyPort(address string) net.Listener {
	s.t.Helper()
	var l net.Listener
	s.eventually(func() (err error) {
		l, err = (&net.ListenConfig{}).Listen(s.t.Context(), "tcp4", address)
		return err
	})
	s.t.Cleanup(func() { _ = l.Close() })
	return l
}

func TestTheMostSpecificListenerGetsTheRequest(t *testing.T) {
	s := newSite(t)
	s.routeListenersToEchoes("any", "wide", "narrow", "exact", "other")
	s.applyGateway("{name: any, port: 80, protocol: HTTP}",
		`{name: wide, port: 80, protocol: HTTP, hostname: "*.iso.example"}`,
		`{name: narrow, port: 80, protocol: HTTP, hostname: "*.b.iso.example"}`,
		"{name: exact, port: 80, protocol: HTTP, hostname: a.b.iso.example}",
		"{name: empty, port: 80, protocol: HTTP, hostname: empty.iso.example}",
		"{name: other, port: 443, protocol: HTTP, hostname: a.b.iso.example}")
	// The listener "empty" has no route, and must not fall back to a wildcard.
	for _, c := range []struct{ host, want string }{
		{"iso.example", "any"}, {"x.y.iso.example", "wide"}, {"b.iso.example", "wide"}, {"x.a.b.iso.example", "narrow"},
		{"A.b.iso.example.", "exact"},
		{"a.b.iso.example:443", "other"}, {"empty.iso.example", "404"}, {"iso.example:443", "404"},
	} {
		s.awaitResponse(httpclient.Request{URL: "http://" + c.host + "/"}, c.want)
	}
	// The port of the connection selects the listener. The port in the Host header does not.
	withOtherPort := httpclient.Request{URL: "http://a.b.iso.example:443/", Header: []string{"Host: a.b.iso.example:80"}}
	got := s.expectResponse(withOtherPort, "other").Echo.Header
	if got.Get("X-Forwarded-Port") != "443" || got.Get("X-Forwarded-Proto") != "http" {
		t.Errorf("the backend got %v", got)
	}
	// The host's own address does not serve this Gateway.
	s.withAddress(hostAddress).expectResponse(httpclient.Request{URL: "http://a.b.iso.example/"}, "404")
	s.awaitOutput("explain http://x.a.b.iso.example/", s.address+":80", s.namespace+"/edge, listener narrow", "httproute")
	s.awaitOutput("explain http://empty.iso.example/ --address "+s.address,
		"no route that is attached to listener empty of Gateway "+s.namespace+"/edge")
}

// A Gateway without an address shares the host's address with the Ingresses, and an Ingress wins if both match a hostname. A Gateway
// with a dedicated address serves only its own listeners.
func TestGatewaysBesideIngresses(t *testing.T) {
	dedicated, onHost := newSite(t), newSite(t).withAddress(hostAddress)
	dedicated.routeListenersToEchoes("http")
	dedicated.applyGateway()
	onHost.applyTLSSecret("ingress", testcert.Issue(nil, "ingress", "shop.beside.example"))
	onHost.applyTLSSecret("gateway", testcert.Issue(nil, "gateway", "*.beside.example"))
	onHost.applyIngress("shop.beside.example", "", "tls: [{hosts: [shop.beside.example], secretName: ingress}]")
	onHost.routeListenersToEchoes("secure", "extra")
	onHost.apply("gateway",
		`{kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: headgate, listeners: [{name: extra, port: 8101, protocol: HTTP},
  {name: secure, port: 443, protocol: HTTPS, hostname: "*.beside.example", tls: {certificateRefs: [{name: gateway}]}}]}}`)
	// On the host's address, the Gateway's wildcard listener gets blog.beside.example, and the Ingress gets shop.beside.example.
	onHost.awaitWithCertificate(httpclient.Request{URL: "https://blog.beside.example/"}, "secure", "gateway")
	onHost.awaitWithCertificate(httpclient.Request{URL: "https://shop.beside.example/"}, "ingress", "ingress")
	// A connection for the Ingress's hostname must not carry a request for the Gateway's.
	onHost.expectResponse(httpclient.Request{URL: "https://shop.beside.example/", Header: []string{"Host: blog.beside.example"}}, "421")
	onHost.awaitResponse(httpclient.Request{URL: "http://shop.beside.example:8101/"}, "extra")
	onHost.awaitOutput("explain https://shop.beside.example/", "an Ingress takes precedence")

	// On the dedicated address, only that Gateway's HTTP listener on port 80 exists.
	dedicated.awaitResponse(httpclient.Request{URL: "http://shop.beside.example/"}, "http")
	dedicated.expectResponse(httpclient.Request{URL: "https://shop.beside.example/"}, "closed")
	dedicated.expectResponse(httpclient.Request{URL: "http://shop.beside.example:8101/"}, "closed")

	// nginx listens on port 8101 of all addresses, because the Gateway on the host's address uses that port. Move the dedicated Gateway to the
	// same port, so that both use this one socket.
	dedicated.applyGateway("{name: http, port: 8101, protocol: HTTP}")
	dedicated.awaitResponse(httpclient.Request{URL: "http://any.example:8101/"}, "http")
	// Delete the Gateway on the host's address by overwriting its file. The socket must still serve the dedicated Gateway.
	onHost.apply("gateway", "{apiVersion: v1, kind: ConfigMap, metadata: {name: nothing}}")
	onHost.awaitResponse(httpclient.Request{URL: "http://shop.beside.example:8101/"}, "closed")
	dedicated.expectResponse(httpclient.Request{URL: "http://any.example:8101/"}, "http")
}

// A listener cannot start if another program uses its port, or if the port is reserved, as 22 is. That disables only this one listener. The
// listener starts as soon as the other program frees the port.
func TestListenerPortConflictsAndReloads(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	const daemonListeners = `listeners: {http: ["0.0.0.0:8110"], https: []}`
	s.startOwnDaemon(daemonListeners)
	const firstListener, takenListener = "{name: first, port: 8111, protocol: HTTP}", "{name: taken, port: 8112, protocol: HTTP}"
	otherProgram := s.occupyPort("0.0.0.0:8112")
	s.routeListenersToEchoes("first", "taken", "named", "known")
	// The listener "known" uses port 8110, on which the daemon's own configuration already listens.
	s.applyGateway(firstListener, takenListener, "{name: known, port: 8110, protocol: HTTP}", "{name: ssh, port: 22, protocol: HTTP}")
	s.awaitResponse(httpclient.Request{URL: "http://a.example:8111/"}, "first")
	s.awaitOutput("status", s.address+":8112 is taken by", "the edge hosts need port 22")
	product.Must(t, otherProgram.Close())
	s.awaitResponse(httpclient.Request{URL: "http://a.example:8112/"}, "taken")

	t.Log("adding a listener or a Gateway on a port that is already open needs no reload")
	before, err := os.ReadFile(s.Path("run/nginx.conf"))
	product.Must(t, err)
	nextSite := newSite(t) // a second Gateway, with another namespace and address, on the same daemon
	nextSite.daemon = s.daemon
	nextSite.routeListenersToEchoes("next")
	nextSite.applyGateway("{name: next, port: 8110, protocol: HTTP}")
	nextSite.awaitResponse(httpclient.Request{URL: "http://a.example:8110/"}, "next")
	s.applyGateway(firstListener, takenListener, "{name: named, port: 8111, protocol: HTTP, hostname: a.example}")
	s.awaitResponse(httpclient.Request{URL: "http://a.example:8111/"}, "named")
	after, err := os.ReadFile(s.Path("run/nginx.conf"))
	if err != nil || !bytes.Equal(before, after) {
		t.Errorf("nginx.conf has changed (%v)", err)
	}

	t.Log("after a reboot with the cluster unreachable, the saved state is served on all ports that are still free")
	s.Stop()
	kubeconfig := fmt.Appendf(nil, unreachableKubeconfig, product.FreeAddress(t))
	product.Must(t, errors.Join(
		os.RemoveAll(s.Path("run")), // a reboot empties the runtime folder
		os.WriteFile(s.Path("kubeconfig"), kubeconfig, 0o600),
	))
	// Replace the folder of manifests with a cluster that does not respond, and let another program take one of the ports.
	s.Configure(baseSettings + daemonListeners + "\nmanifests: []\nkubeconfig: " + s.Path("kubeconfig"))
	s.occupyPort("0.0.0.0:8112")
	s.Start()
	s.awaitResponse(httpclient.Request{URL: "http://a.example:8111/"}, "named")
	nextSite.expectResponse(httpclient.Request{URL: "http://a.example:8110/"}, "next")
	s.awaitOutput("explain http://a.example:8111/", "ROUTED to "+s.namespace+"/named/80")
	s.awaitOutput("explain http://a.example:8110/ --address "+nextSite.address, "ROUTED to "+nextSite.namespace+"/next/80")
}

const unreachableKubeconfig = `{apiVersion: v1, kind: Config, current-context: c, clusters: [{name: c, cluster: {server: "https://%s"}}],
 users: [{name: c, user: {token: none}}], contexts: [{name: c, context: {cluster: c, user: c}}]}`

// After nginx's master process is killed, the daemon must not mistake nginx's remaining IPv6 socket for a port conflict.
func TestIPv6ListenerSurvivesNginxMasterCrash(t *testing.T) {
	needs.OrSkip(t, needs.IPv6())
	t.Parallel()
	s := newSite(t).withAddress("::1")
	s.startOwnDaemon(`listeners: {http: ["[::1]:8130"], https: []}`)
	s.applyTLSSecret("six", testcert.Issue(nil, "six", "six.example"))
	s.routeListenersToEchoes("before", "after")
	const listener = "{name: %s, port: 8131, protocol: HTTPS, tls: {certificateRefs: [{name: six}]}}"
	s.applyGateway(fmt.Sprintf(listener, "before"))
	s.awaitWithCertificate(httpclient.Request{URL: "https://six.example:8131/"}, "before", "six")

	text, err := os.ReadFile(assemble.PathsOf(config.Config{RuntimeDir: s.Path("run")}).PID)
	product.Must(t, err)
	masterPID, err := strconv.Atoi(strings.TrimSpace(string(text)))
	product.Must(t, err)
	product.Must(t, syscall.Kill(masterPID, syscall.SIGKILL))
	s.applyGateway(fmt.Sprintf(listener, "after"), "{name: before, port: 8132, protocol: HTTP}")
	s.awaitResponse(httpclient.Request{URL: "http://six.example:8132/"}, "before")
	s.awaitResponse(httpclient.Request{URL: "https://six.example:8131/"}, "after")
	if log := s.Log.String(); strings.Contains(log, "PortConflict") {
		t.Error("the daemon reported the proxy's own socket as a port conflict")
	}
}

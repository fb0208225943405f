package gateway_test

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"

	"headgate/sync/nginx/nginxproc"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// These tests check that namespaces, and other programs on the host, cannot take each other's hostnames and ports.

// Two namespaces share the host's address. The older routes of the first namespace must keep their hostnames, their certificate and
// their client authentication, whatever Gateways and Ingresses the namespace rival creates later.
func TestRouteKeepsItsHostnameAgainstNewerObjects(t *testing.T) {
	t.Parallel()
	s, rival := newSite(t).withAddress(hostAddress), newSite(t).withAddress(hostAddress)
	s.startOwnDaemon(`listeners: {http: ["0.0.0.0:8150"], https: ["0.0.0.0:8151"]}`)
	rival.daemon = s.daemon
	staffCA, rivalCA := testcert.Issue(nil, "staff"), testcert.Issue(nil, "strangers")
	s.applyCABundle("staff", staffCA)
	s.applyTLSSecret("own", testcert.Issue(nil, "own", "*.old.example"))
	s.startEchoBackends("route")
	s.startGreeter("db", testcert.Issue(nil, "pod", "pod"))
	s.apply("gateway", `{kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: headgate,
  tls: {frontend: {default: {validation: {caCertificateRefs: [{group: "", kind: ConfigMap, name: staff}]}}}},
  listeners: [{name: http, port: 8150, protocol: HTTP}, {name: https, port: 8151, protocol: HTTPS, tls: {certificateRefs: [{name: own}]}},
    {name: tls, port: 8151, protocol: TLS, hostname: "*.db.example", tls: {mode: Passthrough}}]}}`)
	// The creation date of 2020 makes these routes older than all objects of the rival.
	for _, route := range []struct{ kind, name, hostnames, service string }{
		{"HTTPRoute", "named", "shop.old.example, blog.example", "route"},
		{"HTTPRoute", "any", "", "route"},
		{"TLSRoute", "db", "a.db.example, b.db.example", "db"},
	} {
		s.apply(route.name, fmt.Sprintf(`{kind: %s, metadata: {name: %s, creationTimestamp: "2020-01-01T00:00:00Z"},
  spec: {parentRefs: [{name: edge}], hostnames: [%s], rules: [{backendRefs: [{name: %s, port: 80}]}]}}`,
			route.kind, route.name, route.hostnames, route.service))
	}
	const shopURL = "https://shop.old.example:8151/"
	employee := testcert.Issue(staffCA, "employee", "e")
	// expectOldRoutesIntact runs after each object with which the rival tries to take the three routes over.
	expectOldRoutesIntact := func() {
		t.Helper()
		// An employee reaches the backend "route", and sees the certificate "own". Clients with the rival's certificate, or none, are refused.
		s.awaitWithCertificate(httpclient.Request{URL: shopURL, TLS: clientTLSConfig(employee, tls.VersionTLS13)}, "route", "own")
		stranger := testcert.Issue(rivalCA, "stranger", "s")
		s.expectResponse(httpclient.Request{URL: shopURL, TLS: clientTLSConfig(stranger, tls.VersionTLS13)}, "closed")
		s.expectResponse(httpclient.Request{URL: shopURL}, "closed")
		for _, host := range []string{"shop.old.example", "blog.example", "unnamed.example"} {
			s.expectResponse(httpclient.Request{URL: "http://" + host + ":8150/"}, "route")
		}
		s.awaitGreetings(map[string]string{"a.db.example:8151": "db as pod", "b.db.example:8151": "db as pod"})
	}
	s.awaitGreetings(map[string]string{"a.db.example:8151": "db as pod"})
	s.awaitOutput("gateways "+s.namespace+"/edge", s.namespace+"/named", s.namespace+"/any")

	// The rival's Gateway claims blog.example and b.db.example, which are taken, and free.example, which it may have.
	rival.applyTLSSecret("rival", testcert.Issue(nil, "rival", "*.old.example"))
	rival.apply("ca", fmt.Sprintf("{apiVersion: v1, kind: Secret, metadata: {name: ca}, stringData: {ca.crt: %q}}",
		testcert.CertificatePEM(rivalCA)))
	rival.routeListenersToEchoes("free")
	rival.apply("gateway", `{kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: headgate, listeners: [
  {name: blog, port: 8150, protocol: HTTP, hostname: blog.example}, {name: free, port: 8150, protocol: HTTP, hostname: free.example},
  {name: db, port: 8151, protocol: TLS, hostname: b.db.example, tls: {mode: Passthrough}}]}}`)
	s.awaitResponse(httpclient.Request{URL: "http://free.example:8150/"}, "free")
	expectOldRoutesIntact()
	s.awaitOutput("status", "blog.example on port 8150 belongs to the older HTTPRoute "+s.namespace+"/named")

	// The rival tries Ingresses next. Each row has the host of one, and the name by which `headgate status` reports that host.
	for _, c := range []struct{ host, reportedAs string }{
		{"", "(any host)"}, {"a.db.example", "a.db.example"}, {"shop.old.example", "shop.old.example"},
	} {
		rival.applyIngress(c.host, "", "")
		s.awaitOutput("status", c.reportedAs+" on port 8151 belongs to the older")
		expectOldRoutesIntact()
	}
	s.awaitOutput("explain "+shopURL, "httproute "+s.namespace+"/named")

	t.Log("the status reports an IP allow-list that has no effect because its Ingress lost the hostname")
	rival.applyIngress("a.db.example", "nginx.ingress.kubernetes.io/allowlist-source-range: 192.0.2.0/24", "")
	s.awaitOutput("status", "ProtectionNotInForce",
		`restricts access to host "a.db.example", but TLSRoute `+s.namespace+"/db gets its connections on port 8151")
	expectOldRoutesIntact()

	t.Log("the client CA of a wildcard Ingress gives no access to the older route")
	rival.applyIngress("*.old.example", "nginx.ingress.kubernetes.io/auth-tls-secret: $NAMESPACE/ca",
		`tls: [{hosts: ["*.old.example"], secretName: rival}]`)
	s.awaitResponse(httpclient.Request{URL: "https://other.old.example:8151/"}, "400") // the rival's Ingress wants a client certificate
	expectOldRoutesIntact()
}

// A listener is not served while another program uses its port, unless that program listens only on loopback. The expected rows of
// `headgate gateways` show the port, the hostname ("-"), the number of routes and the state.
func TestTCPListenerPortConflicts(t *testing.T) {
	s := newSite(t).withAddress(hostAddress)
	otherProgram := s.occupyPort("0.0.0.0:8152")
	s.occupyPort("127.0.0.1:8153")
	s.apply("gateway", `{kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: headgate,
  listeners: [{name: taken, port: 8152, protocol: TCP}, {name: local, port: 8153, protocol: TCP}]}}`)
	s.awaitOutput("gateways "+s.namespace+"/edge", "8152/TCP - 0 not serving", "0.0.0.0:8152 is taken by", "8153/TCP - 0 serving")
	product.Must(t, otherProgram.Close())
	s.awaitOutput("gateways "+s.namespace+"/edge", "8152/TCP - 0 serving")

	t.Log("the socket of headgate's own TCP proxy, the stream process, does not count as a conflict")
	ca := testcert.Issue(nil, "ca")
	s.applyCABundle("ca", ca)
	s.startGreeter("db", testcert.Issue(ca, "pod", "db.internal"))
	// The kernel normally forwards TCP, but it cannot encrypt. So a BackendTLSPolicy makes the stream process listen on the port.
	tlsPolicy := backendPolicy("db", trustCA+"hostname: db.internal")
	const tcpRoute = `{kind: TCPRoute, metadata: {name: db},
  spec: {parentRefs: [{name: edge, sectionName: taken}], rules: [{backendRefs: [{name: db, port: 80}]}]}}`
	s.apply("route", tlsPolicy+tcpRoute)
	s.awaitGreetings(map[string]string{":8152": "db"})
	if why, _ := new(nginxproc.Proxy).InUse(netip.MustParseAddrPort("0.0.0.0:8152")); why != "" {
		t.Error(why)
	}
}

// This test is like the previous one, but for UDP. A conflict on a UDP port must not affect a TCP listener with the same port number.
func TestUDPListenerPortConflicts(t *testing.T) {
	s := newSite(t).withAddress(hostAddress)
	occupy := func(network, address string) net.PacketConn {
		c, err := (&net.ListenConfig{}).ListenPacket(t.Context(), network, address)
		product.Must(t, err)
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	otherProgram := occupy("udp4", "0.0.0.0:8155")
	gatewaysCommand := "gateways " + s.namespace + "/edge"
	occupy("udp4", "127.0.0.1:8156")
	s.apply("gateway", `{kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: headgate,
  listeners: [{name: taken, port: 8155, protocol: UDP}, {name: local, port: 8156, protocol: UDP},
      {name: tcp, port: 8155, protocol: TCP}]}}`)
	s.awaitOutput(gatewaysCommand, "8155/UDP - 0 not serving", "8156/UDP - 0 serving", "8155/TCP - 0 serving")
	s.awaitOutput(gatewaysCommand+" -o json", "PortUnavailable")
	s.awaitOutput("status", "UDP port 0.0.0.0:8155 is taken by")
	// The conflict already exists, so diff must not list it as a change.
	if out := s.Output("diff"); strings.Contains(out, "UDP port 0.0.0.0:8155") {
		t.Error(out)
	}
	product.Must(t, otherProgram.Close())
	s.awaitOutput(gatewaysCommand, "8155/UDP - 0 serving")

	t.Log("a program that later binds the port on a single address degrades the listener")
	otherProgram = occupy("udp4", "10.244.143.254:8155")
	s.awaitOutput(gatewaysCommand, "8155/UDP - 0 degraded", "UDP port 10.244.143.254:8155 is taken by")
	product.Must(t, otherProgram.Close())

	t.Log("a dual-stack IPv6 socket also conflicts")
	occupy("udp", ":8155")
	s.awaitOutput(gatewaysCommand, "8155/UDP - 0 not serving")
}

// A ListenerSet in another namespace can add ports to a Gateway, but cannot take over the Gateway's own port 80.
func TestATeamOpensPortsWithAListenerSet(t *testing.T) {
	s, team := newSite(t), newSite(t)
	s.apply("gateway", `{kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: headgate, addresses: [{value: $ADDRESS}],
  allowedListeners: {namespaces: {from: All}}, listeners: [{name: http, port: 80, protocol: HTTP}]}}`)
	ca := testcert.Issue(nil, "ca")
	team.applyCABundle("ca", ca)
	team.startGreeter("db", testcert.Issue(ca, "pod", "db.internal"))
	const spec = "parentRefs: [{kind: ListenerSet, name: db}], rules: [{backendRefs: [{name: db, port: 80}]}]"
	team.apply("tls", "{kind: TLSRoute, metadata: {name: db}, spec: {hostnames: [db.example], "+spec+"}}")
	// The backend db speaks only TLS, so the TCPRoute needs a BackendTLSPolicy.
	tlsPolicy := backendPolicy("db", trustCA+"hostname: db.internal")
	team.apply("tcp", tlsPolicy+"{kind: TCPRoute, metadata: {name: db}, spec: {"+spec+"}}")
	team.apply("set", `{kind: ListenerSet, metadata: {name: db}, spec: {parentRef: {name: edge, namespace: `+s.namespace+`}, listeners: [
  {name: tcp, port: 8154, protocol: TCP}, {name: tls, port: 443, protocol: TLS, tls: {mode: Passthrough}},
      {name: loser, port: 80, protocol: TCP}]}}`)
	// With TLS passthrough, the client also sees the backend's certificate, "pod".
	s.awaitGreetings(map[string]string{":8154": "db", "db.example:443": "db as pod"})
	// Port 80 must still speak HTTP. It has no route, so it responds with 404.
	s.awaitResponse(httpclient.Request{URL: "http://a.example/"}, "404")
	s.applyGateway() // replaces the Gateway by one without allowedListeners, which detaches the ListenerSet
	s.awaitGreetings(map[string]string{":8154": "closed"})
}

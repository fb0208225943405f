package gateway_test

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/testcert"
)

// startTLSPod starts an HTTPS backend whose certificate is signed by ca. Its response body is "<protocol> <SNI name>", followed by the
// common name of the client certificate, if any. The response header From holds the connection's source address. The backend stores
// each request path in receivedPaths.
func (s *site) startTLSPod(ca *tls.Certificate, receivedPaths *sync.Map) net.Addr {
	certificate := testcert.Sign(ca, nil, &x509.Certificate{
		DNSNames: []string{"pod.shop.test", "*.pods.test"}, URIs: []*url.URL{{Scheme: "spiffe", Host: "cluster", Path: "/shop"}},
	})
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		receivedPaths.Store(r.URL.Path, true)
		w.Header().Set("From", r.RemoteAddr)
		_, _ = fmt.Fprint(w, r.Proto, " ", r.TLS.ServerName)
		for _, c := range r.TLS.PeerCertificates {
			_, _ = fmt.Fprint(w, " ", c.Subject.CommonName)
		}
	}))
	server.TLS = &tls.Config{Certificates: []tls.Certificate{*certificate}, ClientAuth: tls.RequestClientCert}
	server.EnableHTTP2 = true
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError) // Failed handshakes are expected.
	server.StartTLS()
	s.t.Cleanup(server.Close)
	return server.Listener.Addr()
}

func backendPolicy(name, validation string) string {
	return fmt.Sprintf(
		`{kind: BackendTLSPolicy, metadata: {name: %s}, spec: {targetRefs: [{group: "", kind: Service, name: %[1]s}], validation: {%s}}}`+
			"\n---\n", name, validation)
}

func routeToService(name string) string {
	return fmt.Sprintf(`{kind: HTTPRoute, metadata: {name: %s}, spec: {parentRefs: [{name: edge}],
 rules: [{matches: [{path: {value: /%[1]s}}], backendRefs: [{name: %[1]s, port: 80}]}]}}`+"\n---\n", name)
}

const trustCA = `caCertificateRefs: [{group: "", kind: ConfigMap, name: ca}], `

// Each case has its own Service and policy, but all Services point to the same pod. The test therefore also fails if a keep-alive
// connection that was verified under one policy is reused under another.
func TestBackendTLSPolicy(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	var receivedPaths sync.Map
	ca := testcert.Issue(testcert.Issue(nil, "root"), "intermediate") // the policies trust this CA without its root
	pod := s.startTLSPod(ca, &receivedPaths)
	s.applyGateway()
	s.applyCABundle("ca", ca)
	const withSANs = trustCA + "hostname: sni.test, subjectAltNames: "
	const http2Port = "appProtocol: kubernetes.io/h2c"
	// portFields is extra YAML for the Service's port. An empty validation means that the Service has no policy. wantBody is the protocol and
	// the SNI name that the pod must see. An empty wantBody means that the request must not reach the pod.
	type policyCase struct{ name, portFields, validation, wantStatus, wantBody string }
	cases := []policyCase{
		// Without a policy, an HTTPS backend is not verified, and gets no SNI name.
		{name: "unverified", portFields: "appProtocol: https", wantStatus: "200", wantBody: "HTTP/1.1 "},
		// The hostname is sent as the SNI name, and matches the pod's certificate.
		{name: "name", validation: trustCA + "hostname: pod.shop.test", wantStatus: "200", wantBody: "HTTP/1.1 pod.shop.test"},
		{
			name: "h2", portFields: http2Port, validation: trustCA + "hostname: pod.shop.test",
			wantStatus: "200", wantBody: "HTTP/2.0 pod.shop.test",
		},
		// With subjectAltNames, the certificate must match one of them instead of the hostname.
		{
			name: "dns", validation: withSANs + "[{type: Hostname, hostname: no.test}, {type: Hostname, hostname: pod.shop.test}]",
			wantStatus: "200", wantBody: "HTTP/1.1 sni.test",
		},
		{name: "below", validation: withSANs + `[{type: Hostname, hostname: "*.shop.test"}]`, wantStatus: "200", wantBody: "HTTP/1.1 sni.test"},
		{name: "uri", validation: withSANs + `[{type: URI, uri: "spiffe://cluster/shop"}]`, wantStatus: "200", wantBody: "HTTP/1.1 sni.test"},
		// The policy's URI is only a prefix of the certificate's URI.
		{
			name: "other-uri", validation: trustCA + `hostname: pod.shop.test, subjectAltNames: [{type: URI, uri: "spiffe://cluster/sho"}]`,
			wantStatus: "502",
		},
		// The certificate does not have this hostname.
		{name: "other-name", portFields: http2Port, validation: trustCA + "hostname: shop.test", wantStatus: "502"},
		// The certificate's wildcard *.pods.test covers only one label.
		{name: "too-deep", portFields: "appProtocol: https", validation: trustCA + "hostname: a.b.pods.test", wantStatus: "502"},
		// The pod's CA is not among the system's CAs.
		{name: "system", validation: "wellKnownCACertificates: System, hostname: pod.shop.test", wantStatus: "502"},
		// A policy whose CA cannot be loaded fails closed.
		{
			name: "no-ca", portFields: "appProtocol: https",
			validation: `caCertificateRefs: [{group: "", kind: Secret, name: none}], hostname: pod.shop.test`, wantStatus: "500",
		},
	}
	// Add more policies than the 32 connection pools that the proxy has for them.
	for i := range 34 {
		name := fmt.Sprint("n", i)
		hostname := name + ".pods.test"
		cases = append(cases, policyCase{
			name: name, validation: trustCA + "hostname: " + hostname, wantStatus: "200", wantBody: "HTTP/1.1 " + hostname,
		})
	}
	var objects strings.Builder
	for _, c := range cases {
		s.applyService(c.name, pod, c.portFields)
		objects.WriteString(routeToService(c.name))
		if c.validation != "" {
			objects.WriteString(backendPolicy(c.name, c.validation))
		}
	}
	s.apply("routes", objects.String())
	// Reusing one client connection sends all requests to the same nginx worker, and thus through the same backend connection pools.
	sameWorker := s.transport(nil)
	defer sameWorker.CloseIdleConnections()
	s.eventually(func() error {
		r := httpclient.Request{URL: "http://a.test/name", Via: sameWorker}
		if a, b := s.send(r).Header.Get("From"), s.send(r).Header.Get("From"); a == "" || a != b {
			return fmt.Errorf("the backend connection is not reused: %q, %q", a, b)
		}
		return nil
	})
	// In the second round, the pools hold the connections of the first round.
	for range 2 {
		for _, c := range cases {
			got := s.awaitResponse(httpclient.Request{URL: "http://a.test/" + c.name, Via: sameWorker}, c.wantStatus)
			_, reachedPod := receivedPaths.Load("/" + c.name)
			mustReachPod := c.wantBody != ""
			hasWrongBody := reachedPod && got.Body != c.wantBody
			if reachedPod != mustReachPod || hasWrongBody {
				t.Errorf("%s: sent %t, got %q, want %q", c.name, reachedPod, got.Body, c.wantBody)
			}
		}
	}
	// Replacing the CA must take effect in spite of pooled connections. A bundle that includes the right CA works again.
	s.applyCABundle("ca", testcert.Issue(nil, "another"))
	s.awaitResponse(httpclient.Request{URL: "http://a.test/name", Via: sameWorker}, "502")
	s.applyCABundle("ca", testcert.Issue(nil, "another"), ca)
	s.awaitResponse(httpclient.Request{URL: "http://a.test/name", Via: sameWorker}, "200")
}

// Two Gateways share a route and a backend. Only the Gateway "known" has a client certificate, so only its requests may present that
// certificate. That Gateway must return 500 until the certificate's Secret exists.
func TestClientCertificateOfEachGateway(t *testing.T) {
	t.Parallel()
	s, withClientCert := newSite(t), newSite(t) // The second site only provides an address for the Gateway "known", and a client for it.
	var receivedPaths sync.Map
	ca := testcert.Issue(nil, "ca")
	s.applyService("pod", s.startTLSPod(ca, &receivedPaths))
	s.applyCABundle("ca", ca)
	s.applyGateway()
	s.apply("routes", backendPolicy("pod", trustCA+"hostname: pod.shop.test")+
		`{kind: HTTPRoute, metadata: {name: pod}, spec: {parentRefs: [{name: edge}, {name: known}],
 rules: [{matches: [{path: {value: /pod}}], backendRefs: [{name: pod, port: 80}]}]}}
---
{kind: Gateway, metadata: {name: known}, spec: {gatewayClassName: headgate, addresses: [{value: `+withClientCert.address+`}],
 listeners: [{name: http, port: 80, protocol: HTTP}], tls: {backend: {clientCertificateRef: {name: client}}}}}`)
	r := httpclient.Request{URL: "http://a.test/pod"}
	s.awaitResponse(r, "200")
	withClientCert.awaitResponse(r, "500")
	for _, subject := range []string{"first", "renewed"} {
		s.applyTLSSecret("client", testcert.Issue(ca, subject, "gateway.test"))
		s.eventually(func() error {
			if got := withClientCert.send(r); got.Body != "HTTP/1.1 pod.shop.test "+subject {
				return fmt.Errorf("got %s %q", got, got.Body)
			}
			return nil
		})
		if got := s.expectResponse(r, "200"); got.Body != "HTTP/1.1 pod.shop.test" {
			t.Errorf("the Gateway without a certificate: %q", got.Body)
		}
	}
}

// The first policy misspells hostname as hostName. Requests must get 500 until the policy is corrected.
func TestAPolicyThatCannotBeReadClosesItsBackend(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	var receivedPaths sync.Map
	ca := testcert.Issue(nil, "ca")
	s.applyGateway()
	s.applyCABundle("ca", ca)
	s.applyService("pod", s.startTLSPod(ca, &receivedPaths))
	s.apply("routes", routeToService("pod")+backendPolicy("pod", trustCA+"hostName: pod.shop.test"))
	r := httpclient.Request{URL: "http://a.test/pod"}
	s.expectResponse(r, "500")
	s.apply("routes", routeToService("pod")+backendPolicy("pod", trustCA+"hostname: pod.shop.test"))
	s.awaitResponse(r, "200")
}

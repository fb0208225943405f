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
	"headgate/test/kit/product"
)

// securePod answers with what it knows of the connection, and remembers the paths that have reached it.
func (s *site) securePod(ca *tls.Certificate, reached *sync.Map) net.Addr {
	certificate := product.Sign(s.t, ca, nil, &x509.Certificate{
		DNSNames: []string{"pod.shop.test", "*.pods.test"}, URIs: []*url.URL{{Scheme: "spiffe", Host: "cluster", Path: "/shop"}},
	})
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		reached.Store(r.URL.Path, true)
		w.Header().Set("From", r.RemoteAddr)
		_, _ = fmt.Fprint(w, r.Proto, " ", r.TLS.ServerName)
		for _, c := range r.TLS.PeerCertificates {
			_, _ = fmt.Fprint(w, " ", c.Subject.CommonName)
		}
	}))
	server.TLS = &tls.Config{Certificates: []tls.Certificate{*certificate}, ClientAuth: tls.RequestClientCert}
	server.EnableHTTP2, server.Config.ErrorLog = true, slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	server.StartTLS()
	s.t.Cleanup(server.Close)
	return server.Listener.Addr()
}

func backendPolicy(name, validation string) string {
	return fmt.Sprintf(`{kind: BackendTLSPolicy, metadata: {name: %s}, spec: {targetRefs: [{group: "", kind: Service, name: %[1]s}], validation: {%s}}}`+"\n---\n", name, validation)
}

func routeOfService(name string) string {
	return fmt.Sprintf(`{kind: HTTPRoute, metadata: {name: %s}, spec: {parentRefs: [{name: edge}],
 rules: [{matches: [{path: {value: /%[1]s}}], backendRefs: [{name: %[1]s, port: 80}]}]}}`+"\n---\n", name)
}

const trustCA = `caCertificateRefs: [{group: "", kind: ConfigMap, name: ca}], `

// All Services have the same pod, so a connection that one policy has verified lies ready for the next.
func TestBackendTLSPolicy(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	var reached sync.Map
	ca := product.Issue(s.t, product.Issue(s.t, nil, "root"), "intermediate")
	pod := s.securePod(ca, &reached)
	s.gateway()
	s.bundle("ca", ca)
	const sans, h2 = trustCA + "hostname: sni.test, subjectAltNames: ", "appProtocol: kubernetes.io/h2c"
	type policyCase struct{ name, port, validation, want, body string }
	cases := []policyCase{
		{"unverified", "appProtocol: https", "", "200", "HTTP/1.1 "},
		{"name", "", trustCA + "hostname: pod.shop.test", "200", "HTTP/1.1 pod.shop.test"},
		{"h2", h2, trustCA + "hostname: pod.shop.test", "200", "HTTP/2.0 pod.shop.test"},
		{"dns", "", sans + "[{type: Hostname, hostname: no.test}, {type: Hostname, hostname: pod.shop.test}]", "200", "HTTP/1.1 sni.test"},
		{"below", "", sans + `[{type: Hostname, hostname: "*.shop.test"}]`, "200", "HTTP/1.1 sni.test"},
		{"uri", "", sans + `[{type: URI, uri: "spiffe://cluster/shop"}]`, "200", "HTTP/1.1 sni.test"},
		{"other-uri", "", trustCA + `hostname: pod.shop.test, subjectAltNames: [{type: URI, uri: "spiffe://cluster/sho"}]`, "502", ""},
		{"other-name", h2, trustCA + "hostname: shop.test", "502", ""},
		{"too-deep", "appProtocol: https", trustCA + "hostname: a.b.pods.test", "502", ""},
		{"system", "", "wellKnownCACertificates: System, hostname: pod.shop.test", "502", ""},
		{"no-ca", "appProtocol: https", `caCertificateRefs: [{group: "", kind: Secret, name: none}], hostname: pod.shop.test`, "500", ""},
	}
	for i := range 34 { // more than there are pools
		name := fmt.Sprint("n", i)
		cases = append(cases, policyCase{name, "", trustCA + "hostname: " + name + ".pods.test", "200", "HTTP/1.1 " + name + ".pods.test"})
	}
	var objects strings.Builder
	for _, c := range cases {
		s.service(c.name, pod, c.port)
		if objects.WriteString(routeOfService(c.name)); c.validation != "" {
			objects.WriteString(backendPolicy(c.name, c.validation))
		}
	}
	s.apply("routes", objects.String())
	oneWorker := s.transport(nil)
	defer oneWorker.CloseIdleConnections()
	s.eventually(func() error {
		r := httpclient.Request{URL: "http://a.test/name", Via: oneWorker}
		if a, b := s.send(r).Header.Get("From"), s.send(r).Header.Get("From"); a == "" || a != b {
			return fmt.Errorf("no connection is kept: %q, %q", a, b)
		}
		return nil
	})
	for range 2 {
		for _, c := range cases {
			got := s.await(httpclient.Request{URL: "http://a.test/" + c.name, Via: oneWorker}, c.want)
			if _, sent := reached.Load("/" + c.name); sent != (c.body != "") || sent && got.Body != c.body {
				t.Errorf("%s: sent %t, got %q, want %q", c.name, sent, got.Body, c.body)
			}
		}
	}
	s.bundle("ca", product.Issue(s.t, nil, "another"))
	s.await(httpclient.Request{URL: "http://a.test/name", Via: oneWorker}, "502")
	s.bundle("ca", product.Issue(s.t, nil, "another"), ca)
	s.await(httpclient.Request{URL: "http://a.test/name", Via: oneWorker}, "200")
}

func TestClientCertificateOfEachGateway(t *testing.T) {
	t.Parallel()
	s, other := newSite(t), newSite(t)
	var reached sync.Map
	ca := product.Issue(s.t, nil, "ca")
	s.service("pod", s.securePod(ca, &reached))
	s.bundle("ca", ca)
	s.gateway()
	s.apply("routes", backendPolicy("pod", trustCA+"hostname: pod.shop.test")+
		strings.Replace(routeOfService("pod"), "{name: edge}", "{name: edge}, {name: known}", 1)+
		`{kind: Gateway, metadata: {name: known}, spec: {gatewayClassName: headgate, addresses: [{value: `+other.address+`}],
 listeners: [{name: http, port: 80, protocol: HTTP}], tls: {backend: {clientCertificateRef: {name: client}}}}}`)
	r := httpclient.Request{URL: "http://a.test/pod"}
	s.await(r, "200")
	other.await(r, "500")
	for _, subject := range []string{"first", "renewed"} {
		s.secret("client", product.Issue(s.t, ca, subject, "gateway.test"))
		s.eventually(func() error {
			if got := other.send(r); got.Body != "HTTP/1.1 pod.shop.test "+subject {
				return fmt.Errorf("got %s %q", got, got.Body)
			}
			return nil
		})
		if got := s.expect(r, "200"); got.Body != "HTTP/1.1 pod.shop.test" {
			t.Errorf("the Gateway without a certificate: %q", got.Body)
		}
	}
}

func TestAPolicyThatCannotBeReadClosesItsBackend(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	var reached sync.Map
	ca := product.Issue(s.t, nil, "ca")
	s.gateway()
	s.bundle("ca", ca)
	s.service("pod", s.securePod(ca, &reached))
	s.apply("routes", routeOfService("pod")+backendPolicy("pod", trustCA+"hostName: pod.shop.test"))
	r := httpclient.Request{URL: "http://a.test/pod"}
	s.expect(r, "500")
	s.apply("routes", routeOfService("pod")+backendPolicy("pod", trustCA+"hostname: pod.shop.test"))
	s.await(r, "200")
}

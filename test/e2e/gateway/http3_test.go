package gateway_test

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"

	"headgate/sync/nginx/nginxproc"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

func (s *site) http3Transport(clientCert *tls.Certificate) http.RoundTripper {
	transport := &http3.Transport{
		TLSClientConfig: clientTLSConfig(clientCert, tls.VersionTLS13),
		QUICConfig:      &quic.Config{HandshakeIdleTimeout: product.WaitTimeout},
		Dial: func(ctx context.Context, _ string, tlsConfig *tls.Config, quicConfig *quic.Config) (*quic.Conn, error) {
			return quic.DialAddr(ctx, net.JoinHostPort(s.address, "8171"), tlsConfig, quicConfig)
		},
	}
	s.t.Cleanup(func() { _ = transport.Close() })
	return transport
}

// lateStreamEnd sends the body of a request and the end of its stream only after the proxy has processed its headers. It announces no
// Content-Length.
type lateStreamEnd struct{ conn *http3.ClientConn }

func (s *site) lateStreamEndTransport() http.RoundTripper {
	tlsConfig := clientTLSConfig(&tls.Certificate{}, tls.VersionTLS13)
	tlsConfig.ServerName, tlsConfig.NextProtos = "a.quic.test", []string{http3.NextProtoH3}
	conn, err := quic.DialAddr(s.t.Context(), net.JoinHostPort(s.address, "8171"), tlsConfig,
		&quic.Config{HandshakeIdleTimeout: product.WaitTimeout})
	product.Must(s.t, err)
	s.t.Cleanup(func() { _ = conn.CloseWithError(quic.ApplicationErrorCode(http3.ErrCodeNoError), "") })
	return lateStreamEnd{new(http3.Transport).NewClientConn(conn)}
}

func (l lateStreamEnd) RoundTrip(r *http.Request) (*http.Response, error) {
	stream, err := l.conn.OpenRequestStream(r.Context())
	if err != nil {
		return nil, err
	}
	headers := r.Clone(r.Context())
	headers.Body = nil
	if err := stream.SendRequestHeader(headers); err != nil {
		return nil, err
	}
	// nginx reads the streams of a connection in order, so the response to a later request shows that it has read these headers.
	later := httpclient.Client{}.Do(r.Context(), httpclient.Request{URL: "https://" + r.URL.Host + "/", Via: l.conn})
	if later.Err != nil {
		return nil, later.Err
	}
	if _, err := io.Copy(stream, r.Body); err != nil {
		return nil, err
	}
	if err := stream.Close(); err != nil {
		return nil, err
	}
	return stream.ReadResponse()
}

// checkLateStreamEnds checks that the order of packets does not decide whether a request counts as having a body.
func (s *site) checkLateStreamEnds(url string) {
	s.startBackend("auth", http.HandlerFunc(serveHTTPAuth))
	s.apply("late", `{apiVersion: headgate.io/v1alpha1, kind: EdgePolicy, metadata: {name: cache}, spec: {cache: {ttl: 1h}}}
---
{kind: HTTPRoute, metadata: {name: late}, spec: {parentRefs: [{name: edge}], rules: [`+
		ruleToService("a", "/cached", "{type: ExtensionRef, extensionRef: {group: headgate.io, kind: EdgePolicy, name: cache}}")+", "+
		ruleToService("a", "/checked", externalAuthFilter("auth", "protocol: HTTP, forwardBody: {maxSize: 100}"))+"]}}")
	s.awaitSync()
	late := s.lateStreamEndTransport()
	for _, method := range []string{"GET", "HEAD", "OPTIONS", "DELETE"} {
		s.expectResponse(httpclient.Request{Method: method, URL: url + "h2c?do=409&" + method, Via: late}, "200")
	}
	s.expectResponse(httpclient.Request{URL: url + "checked", Header: []string{"Authorization: ann"}, Via: late}, "a")
	for _, status := range []string{"MISS", "HIT"} {
		got := s.expectResponse(httpclient.Request{URL: url + "cached", Via: late}, "a")
		expectHeaders(s.t, got.Header, "X-Cache-Status: "+status)
	}
	// A body that follows late must arrive whole, whether the route buffers it or streams it.
	body := strings.Repeat("0123456789", 5000)
	for _, target := range []string{"retry?late", "h2c?late"} {
		if got := s.expectResponse(httpclient.Request{URL: url + target, Body: body, Via: late}, "200"); got.Body != body {
			s.t.Errorf("%s: the backend got %d of %d bytes, or other bytes", target, len(got.Body), len(body))
		}
	}
}

// This test repeats the main Gateway API features over HTTP/3.
func TestGatewayOverHTTP3(t *testing.T) {
	nginx, err := nginxproc.Detect(t.Context(), nginxproc.Search{Binary: product.Proxy()})
	product.Must(t, err)
	if !nginx.Features.HTTP3 {
		t.Skip("this proxy has no HTTP/3; set HEADGATE_TEST_PROXY")
	}
	s := newSite(t)
	s.startOwnDaemon(`listeners: {http: ["0.0.0.0:8170"], https: ["0.0.0.0:8171"], http3: true}
publish: {httpsPort: 8171}`)
	// A certificate without hostnames is a CA, so the client certificates get the dummy hostnames "e" and "p".
	ca, partnerCA := testcert.Issue(nil, "ca"), testcert.Issue(nil, "partners")
	employee := testcert.Issue(ca, "employee", "e")
	partner := testcert.Issue(partnerCA, "partner", "p")
	noCertificate := &tls.Certificate{}
	s.applyCABundle("ca", ca)      // the ConfigMap that verifies the backend "pod"
	s.applyCABundle("clients", ca) // the ConfigMap that verifies clients
	s.applyTLSSecret("server", testcert.Issue(nil, "server", "*.quic.test"))
	s.routeListenersToEchoes("a", "b")
	s.applyService("pod", s.startTLSPod(ca, &sync.Map{}))
	s.startBackend("tries", &scriptedBackend{tries: map[string][]time.Time{}})
	s.startBackend("h2c", &scriptedBackend{tries: map[string][]time.Time{}}, "appProtocol: kubernetes.io/h2c")
	s.apply("routes", backendPolicy("pod", trustCA+"hostname: pod.shop.test")+routeToService("pod")+
		`{kind: HTTPRoute, metadata: {name: tries}, spec: {parentRefs: [{name: edge}], rules: [
  {matches: [{path: {value: /retry}}], retry: {codes: [409]}, backendRefs: [{name: tries, port: 80}]},
  {matches: [{path: {value: /h2c}}], retry: {codes: [409]}, backendRefs: [{name: h2c, port: 80}]},
  {matches: [{path: {value: /deadline}}], timeouts: {request: 50ms}, backendRefs: [{name: tries, port: 80}]},
  {matches: [{path: {value: /host}, headers: [{name: Host, value: "a.quic.test:8171"}]}], backendRefs: [{name: b, port: 80}]},
  {matches: [{path: {value: /old}}], filters: [{type: RequestRedirect,
      requestRedirect: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /new}}}]}]}}`)
	applyGateway := func(extraSpec string) {
		s.apply("gateway", `{kind: Gateway, metadata: {name: edge},
		    spec: {gatewayClassName: headgate, addresses: [{value: $ADDRESS}], listeners: [
  {name: a, port: 8171, protocol: HTTPS, hostname: a.quic.test, tls: {certificateRefs: [{name: server}]}},
  {name: b, port: 8171, protocol: HTTPS, hostname: b.quic.test, tls: {certificateRefs: [{name: server}]}}], `+extraSpec+`}}`)
	}
	const url = "https://a.quic.test:8171/"
	applyGateway("")
	if got := s.awaitResponse(httpclient.Request{URL: url}, "a").Header.Get("Alt-Svc"); got != `h3=":8171"; ma=86400` {
		t.Errorf("Alt-Svc is %q", got)
	}
	client := s.http3Transport(noCertificate)
	s.awaitWithCertificate(httpclient.Request{URL: url, Via: client}, "a", "server")
	for target, want := range map[string]string{
		"pod": "200", "retry?do=409": "200", "h2c?do=409": "200", "deadline?do=hang": "504", "host": "b",
	} {
		s.expectResponse(httpclient.Request{URL: url + target, Via: client}, want)
	}
	largeCookie := "Cookie: " + strings.Repeat("X", 16<<10) // the Huffman code of this letter has 8 bits
	s.expectResponse(httpclient.Request{URL: url, Header: []string{largeCookie}, Via: client}, "a")
	// A retry must send the request body again. The backend echoes the body of the last attempt.
	for _, target := range []string{"retry", "h2c"} {
		got := s.expectResponse(httpclient.Request{Method: "POST", URL: url + target + "?do=409,409", Body: "again", Via: client}, "200")
		if got.Body != "again" {
			t.Errorf("%s: the last try has the body %q", target, got.Body)
		}
	}
	if got := s.expectResponse(httpclient.Request{URL: url + "old/x", Via: client}, "302").Header.Get("Location"); got != url+"new/x" {
		t.Errorf("Location is %q", got)
	}
	// A Host header that belongs to another listener than the SNI name gets 421 (Misdirected Request).
	s.expectResponse(httpclient.Request{URL: url, Header: []string{"Host: b.quic.test"}, Via: client}, "421")
	s.expectResponse(httpclient.Request{URL: "https://unknown.test:8171/", Via: client}, "closed")

	s.checkLateStreamEnds(url)

	t.Log("client certificates")
	// Require a client certificate from a CA in the ConfigMap "clients". So far, only the employee has one.
	applyGateway(`tls: {frontend: {default: {validation: {caCertificateRefs: [{group: "", kind: ConfigMap, name: clients}]}}}}`)
	s.awaitResponse(httpclient.Request{URL: url}, "closed")
	employeeConnection := s.http3Transport(employee)
	s.awaitResponse(httpclient.Request{URL: url, Via: employeeConnection}, "a")
	s.awaitResponse(httpclient.Request{URL: url, Via: s.http3Transport(noCertificate)}, "closed")
	s.awaitResponse(httpclient.Request{URL: url, Via: s.http3Transport(partner)}, "closed")
	// An open connection survives when a CA is added, and closes when its own CA is removed.
	s.applyCABundle("clients", partnerCA, ca)
	s.awaitResponse(httpclient.Request{URL: url, Via: s.http3Transport(partner)}, "a")
	s.expectResponse(httpclient.Request{Method: "POST", URL: url, Via: employeeConnection}, "a")
	s.applyCABundle("clients", partnerCA)
	s.awaitResponse(httpclient.Request{URL: url, Via: employeeConnection}, "closed")
}

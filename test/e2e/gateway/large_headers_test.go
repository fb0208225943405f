package gateway_test

import (
	"net/http"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
)

// A Kerberos ticket or a large cookie must reach the authentication server and the backend.
func TestHeadersOf16KiBAreAccepted(t *testing.T) {
	s := newSite(t)
	s.applyGateway()
	// HPACK would make these characters longer, so HTTP/2 sends them as they are.
	value := strings.Repeat("~", 16<<10)
	requiresBoth := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != value || r.Header.Get("Cookie") != value {
			w.WriteHeader(http.StatusForbidden)
		}
	})
	s.startBackend("plain", requiresBoth)
	s.startTLSBackend("secured", "secured.test", requiresBoth) // its calls pass through nginx once more
	const fields = "protocol: HTTP, http: {allowedHeaders: [Cookie], allowedResponseHeaders: [X-None]}"
	s.serveRules(ruleWithFilters("/plain", externalAuthFilter("plain", fields)),
		ruleWithFilters("/secured", externalAuthFilter("secured", fields)), "{backendRefs: [{name: web, port: 80}]}")
	h2c := s.transport(nil)
	defer h2c.CloseIdleConnections()
	h2c.Protocols = &http.Protocols{}
	h2c.Protocols.SetUnencryptedHTTP2(true)
	for _, via := range []http.RoundTripper{nil, h2c} {
		for _, path := range []string{"/", "/plain", "/secured"} {
			r := httpclient.Request{URL: "http://shop.test" + path, Header: []string{"Authorization: " + value, "Cookie: " + value}, Via: via}
			if got := s.awaitResponse(r, "web").Echo.Header; got.Get("Authorization") != value || got.Get("Cookie") != value {
				t.Errorf("%s: the backend has not got the whole headers", path)
			}
		}
	}
	s.expectResponse(httpclient.Request{URL: "http://shop.test/", Header: []string{"Cookie: " + value + value}}, "400")
}

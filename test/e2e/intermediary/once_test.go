package intermediary_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

const lastRequest = "GET /last HTTP/1.1\r\nHost: HOST\r\nConnection: close\r\n\r\n"

// Only lua-nginx-module before 0.10.27 has the fault that this test looks for, and Debian has patched it.
func TestTheBodyOfARequestIsNeverRunAsARequest(t *testing.T) {
	snippet := func(text string) options {
		return options{annotations: []string{fmt.Sprintf("configuration-snippet: %q", text)}}
	}
	kinds := map[string]options{
		"no route":     {path: "/elsewhere"},
		"allowlist":    {annotations: []string{"whitelist-source-range: 198.51.100.0/24"}},
		"redirect":     {annotations: []string{"permanent-redirect: https://example.com/"}},
		"maintenance":  {policy: "maintenance: {}"},
		"closed route": {isRoute: true, backendRefs: "{name: missing, port: 80}"},
		"200":          snippet(`return 200 "text";`),
		"empty 200":    snippet("return 200;"),
		"204":          snippet("return 204;"),
		"304":          snippet("return 304;"),
		"from the pod": {},
		"plugin":       {policy: "plugins: [{name: marker}]"},
	}
	const hidden = "GET /hidden HTTP/1.1\r\nHost: unknown.test\r\n\r\n"
	bodies := []string{
		fmt.Sprintf("Content-Length: %d\r\n\r\n%s", len(hidden), hidden),
		fmt.Sprintf("Transfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n", len(hidden), hidden),
	}
	withDefaults.Get(t).forEachSite(t, kinds, func(t *testing.T, s *site) {
		s.serve(func(http.ResponseWriter, *http.Request) {})
		heads := []string{
			"HEAD / HTTP/1.1\r\nHost: HOST\r\n", "POST / HTTP/1.1\r\nHost: HOST\r\n", "GET / HTTP/1.1\r\nHost: HOST\r\nIf-None-Match: *\r\n",
			"HEAD / HTTP/1.1\r\nHost: unknown.test\r\n", "HEAD /healthz HTTP/1.1\r\nHost: unknown.test\r\n",
			"POST / HTTP/1.1\r\nHost: HOST\r\nX-Respond: 1\r\n",
			"POST /healthz HTTP/1.1\r\nHost: unknown.test\r\nExpect: 100-continue\r\n",
		}
		for _, head := range heads {
			for _, body := range bodies {
				conn := s.dial(t)
				conn.send(head + body + lastRequest)
				got := conn.rest()
				closesEarly := strings.Count(got, "HTTP/1.1 ") == 1 && strings.Contains(got, "Connection: close")
				if strings.Count(got, "HTTP/1.1 ") != 2 && !closesEarly {
					t.Errorf("want one response for %q, and one for the next request; got\n%s", head+body, got)
				}
			}
		}
	})
}

func TestBehindACDNARequestGetsOneResponse(t *testing.T) {
	kinds := map[string]options{
		"Ingress":            {},
		"filters":            {annotations: []string{`enable-cors: "true"`}},
		"page for 502":       {annotations: []string{`custom-http-errors: "502"`, "default-backend: other"}},
		"page for 404":       {annotations: []string{`custom-http-errors: "404"`, "default-backend: other"}},
		"cache":              {policy: "cache: {ttl: 1m}"},
		"route":              {isRoute: true},
		"route with retries": {isRoute: true, rule: "retry: {attempts: 2, codes: [503], backoff: 10ms}"},
	}
	behindCDN.Get(t).forEachSite(t, kinds, func(t *testing.T, s *site) {
		const final = "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nfinal"
		s.serve(func(w http.ResponseWriter, r *http.Request) {
			switch r.URL.Path {
			case "/interim":
				sendRaw(w, "HTTP/1.1 102 Processing\r\n\r\n"+final+final)
			case "/down":
				sendRaw(w, "")
			case "/": // the error page
				w.WriteHeader(http.StatusBadGateway)
			}
		})
		conn := s.dial(t)
		conn.send("GET /interim HTTP/1.1\r\nHost: HOST\r\n\r\n")
		got := conn.receive(http.MethodGet)
		if rest := conn.rest(); got.Status != http.StatusBadGateway || got.Header.Get("Connection") != "close" || rest != "" {
			t.Errorf("want 502 and the announced end of the connection, got %+v and then %q", got, rest)
		}

		product.Must(t, s.client(httpclient.HTTP2).Get(t.Context(), s.url("/interim")).Expect(http.StatusBadGateway))

		// Any other 502 leaves the connection to the CDN open.
		conn = s.dial(t)
		conn.send("POST /down HTTP/1.1\r\nHost: HOST\r\nContent-Length: 0\r\n\r\n" + lastRequest)
		product.Must(t, conn.receive(http.MethodPost).Expect(http.StatusBadGateway))
		product.Must(t, conn.receive(http.MethodGet).Expect(http.StatusOK))
	})
}

func TestAWriteRunsOnce(t *testing.T) {
	const alwaysRetry = `headgate.io/eject: "off", headgate.io/retry-budget: "off"`
	kinds := map[string]options{
		"Ingress":            {},
		"retry on a status":  {annotations: []string{"proxy-next-upstream: error http_503"}},
		"route":              {isRoute: true},
		"route with retries": {isRoute: true, rule: "retry: {attempts: 2}"},
		"non_idempotent":     {annotations: []string{"proxy-next-upstream: error non_idempotent"}},
	}
	for name, kind := range kinds {
		kind.serviceAnnotations = alwaysRetry
		kinds[name] = kind
	}
	withDefaults.Get(t).forEachSite(t, kinds, func(t *testing.T, s *site) {
		var runs atomic.Int32
		s.serve(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			switch r.URL.Path {
			case "/crash":
				runs.Add(1)
				sendRaw(w, "")
			case "/busy":
				runs.Add(1)
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		})
		countRuns := func(method, path string, wantStatus int) int32 {
			for range 2 { // nginx is keenest to repeat a request on a connection that it has reused
				s.HTTPClient().Get(t.Context(), s.url("/")).Must(t)
			}
			runs.Store(0)
			got := s.HTTPClient().Do(t.Context(), httpclient.Request{Method: method, URL: s.url(path), Body: "x"})
			product.Must(t, got.Expect(wantStatus))
			return runs.Load()
		}
		repeatsWrites := strings.Contains(fmt.Sprint(s.annotations), "non_idempotent")
		for method, isIdempotent := range map[string]bool{"POST": false, "BITS_POST": false, "MERGE": false, "PUT": true, "PROPFIND": true} {
			if n := countRuns(method, "/crash", http.StatusBadGateway); (n > 1) != (isIdempotent || repeatsWrites) {
				t.Errorf("%s has run %d times", method, n)
			}
		}
		if n := countRuns("BITS_POST", "/busy", http.StatusServiceUnavailable); n != 1 {
			t.Errorf("after a 503, BITS_POST has run %d times", n)
		}

		s.stopPod(0)
		s.serve(func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Connection", "close") })
		for range 4 { // A refused connection has carried nothing, so the other pod gets the request.
			product.Must(t, s.HTTPClient().Do(t.Context(), httpclient.Request{Method: "BITS_POST", URL: s.url("/")}).Expect(http.StatusOK))
		}
	})
}

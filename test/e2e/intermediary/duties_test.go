package intermediary_test

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"headgate/test/kit/backend"
	"headgate/test/kit/httpclient"
)

// exchange is one request and its response. Headers have the form "Name: value". In an expectation, "Name:" means that the header is
// absent, and the values of repeated headers are joined by " | ".
type exchange struct {
	method, target string // the defaults are GET and "". The target is appended to the duty's own path.
	header         []string
	body           string
	isChunked      bool
	// response is what the pod sends before it closes the connection. If it is empty, the request must not reach a pod.
	response string

	atPod, atClient []string
	status          int    // the default is 200
	content         string // checked unless it is empty; noContent stands for an empty body
	isCutOff        bool
}

const noContent = "(none)"

// duty is a rule for an intermediary, with the exchanges that show it.
type duty struct {
	rule      string
	http1Only bool // HTTP/2 forbids the request
	exchanges []exchange
}

func must(rule string, exchanges ...exchange) duty { return duty{rule: rule, exchanges: exchanges} }

func mustOverHTTP1(rule string, exchanges ...exchange) duty {
	return duty{rule: rule, http1Only: true, exchanges: exchanges}
}

func lines(header ...string) []string { return header }

func responseHead(status int, header ...string) string {
	return fmt.Sprintf("HTTP/1.1 %d X\r\n%s\r\n\r\n", status, strings.Join(append(header, "Connection: close"), "\r\n"))
}

func response(status int, content string, header ...string) string {
	return responseHead(status, append(header, fmt.Sprint("Content-Length: ", len(content)))...) + content
}

func ok(header ...string) string { return response(http.StatusOK, "ok", header...) }

func forwardingDuties() []duty {
	const chunked = "Transfer-Encoding: chunked"
	return []duty{
		must("9110 5.1 unknown fields pass in both directions",
			exchange{header: lines("X-New: a  b"), response: ok("X-Newer: c"), atPod: lines("X-New: a  b"), atClient: lines("X-Newer: c")}),
		must("9110 5.3 repeated fields keep their order",
			exchange{
				header: lines("X-List: 2", "X-List: 1"), response: ok("X-List: b", "X-List: a"),
				atPod: lines("X-List: 2 | 1"), atClient: lines("X-List: b | a"),
			}),
		must("9110 5.3 Set-Cookie is never joined",
			exchange{response: ok("Set-Cookie: a=1", "Set-Cookie: b=2"), atClient: lines("Set-Cookie: a=1 | b=2")}),
		must("9110 5.5 bytes beyond ASCII are opaque",
			exchange{header: lines("X-Name: \xe4"), response: ok("X-Name: \xf6"), atPod: lines("X-Name: \xe4"), atClient: lines("X-Name: \xf6")}),
		must("9110 6.1 a response that is cut off does not look complete",
			exchange{response: responseHead(200, "Content-Length: 9") + "half", isCutOff: true},
			exchange{response: responseHead(200, chunked) + "4\r\nhalf\r\n", isCutOff: true}),
		must("9110 6.4 content passes with every framing",
			exchange{method: "POST", body: "sized", response: responseHead(200, chunked) + "1\r\na\r\n1;x=y\r\nb\r\n0\r\n\r\n", content: "ab"},
			exchange{method: "POST", body: "unsized", isChunked: true, response: responseHead(200) + "to the end", content: "to the end"}),
		must("9110 6.4.1 responses to HEAD, 204 and 304 have no content",
			exchange{method: "HEAD", response: responseHead(200, "Content-Length: 7"), atClient: lines("Content-Length: 7"), content: noContent},
			exchange{response: responseHead(204) + "stray", status: 204, content: noContent},
			exchange{response: responseHead(304, `ETag: "a"`) + "stray", status: 304, atClient: lines(`ETag: "a"`), content: noContent}),
		mustOverHTTP1("9110 7.6.1 the fields of the client's connection stay there",
			exchange{
				header:   lines("Keep-Alive: timeout=5", "Proxy-Connection: keep-alive", "TE: gzip", "Connection: keep-alive, TE"),
				response: ok(), atPod: lines("Keep-Alive:", "Proxy-Connection:", "TE:", "Connection:"),
			}),
		must("9110 7.6.1 and 9113 8.2.2 the fields of the pod's connection stay there",
			exchange{
				response: ok("Upgrade: h2,h2c", "Proxy-Connection: close", "Keep-Alive: timeout=5", "TE: trailers"), content: "ok",
				atClient: lines("Upgrade:", "Proxy-Connection:", "Keep-Alive:", "TE:"),
			},
			exchange{response: response(426, "no", "Upgrade: TLS/1.3"), status: 426, atClient: lines("Upgrade:")}),
		must("9110 7.7 the target is not changed",
			exchange{target: "/a%2Fb/%7e//c;d=1?x=%20+&&y=%2F&x", response: ok()}),
		must("9110 7.7 the fields that describe the content are not changed",
			exchange{
				response: ok("Content-Type: x/y; a=B", "Content-Language: de", "Content-Encoding: zstd", `ETag: "a"`), content: "ok",
				atClient: lines("Content-Type: x/y; a=B", "Content-Language: de", "Content-Encoding: zstd", `ETag: "a"`),
			},
			exchange{target: "/untyped", response: ok(), atClient: lines("Content-Type:")}),
		mustOverHTTP1("9110 7.8 a refused upgrade names the pod's protocols only in a 426",
			exchange{
				header: lines("Connection: upgrade", "Upgrade: one"), response: response(426, "no", "Upgrade: two"), status: 426,
				atPod: lines("Upgrade: one", "Connection: upgrade"), atClient: lines("Upgrade: two"),
			},
			exchange{header: lines("Connection: upgrade", "Upgrade: one"), response: ok("Upgrade: h2"), atClient: lines("Upgrade:")}),
		must("9110 9.1 unknown methods pass with their content",
			exchange{method: "PROPFIND", body: "<a/>", response: response(207, "<b/>"), status: 207},
			exchange{method: "BITS_POST", body: "x", response: ok()},
			exchange{method: "DELETE", body: "x", response: ok()},
			exchange{method: "OPTIONS", response: ok("Allow: GET"), atClient: lines("Allow: GET")}),
		must("9110 10.2.2 a redirect is neither followed nor rewritten",
			exchange{response: response(307, "", "Location: ../b?c"), status: 307, atClient: lines("Location: ../b?c")}),
		must("9110 11.6 credentials and challenges are not changed",
			exchange{
				header: lines("Authorization: Bearer a"), response: response(401, "", "WWW-Authenticate: A", "WWW-Authenticate: B"), status: 401,
				atPod: lines("Authorization: Bearer a"), atClient: lines("WWW-Authenticate: A | B"),
			}),
		must("9110 13.2.1 only the pod evaluates preconditions",
			exchange{method: "PUT", header: lines(`If-Match: "a"`), response: ok(`ETag: "b"`), atPod: lines(`If-Match: "a"`)},
			exchange{header: lines(`If-None-Match: "b"`), response: ok(`ETag: "b"`), atPod: lines(`If-None-Match: "b"`), content: "ok"}),
		must("9110 14 ranges pass",
			exchange{
				header: lines("Range: bytes=2-3", `If-Range: "a"`), response: response(206, "cd", "Content-Range: bytes 2-3/9"), status: 206,
				atPod: lines("Range: bytes=2-3", `If-Range: "a"`), atClient: lines("Content-Range: bytes 2-3/9"), content: "cd",
			}),
		must("9110 15 unknown statuses and the pod's errors pass",
			exchange{response: response(299, "a"), status: 299, content: "a"},
			exchange{response: response(599, "b"), status: 599, content: "b"},
			exchange{response: response(503, "c", "Retry-After: 9"), status: 503, atClient: lines("Retry-After: 9"), content: "c"}),
		must("9111 5.2 cache directives pass, also unknown ones",
			exchange{
				header: lines("Cache-Control: no-cache, x=1"), response: ok("Cache-Control: private, y", "Age: 3"),
				atPod: lines("Cache-Control: no-cache, x=1"), atClient: lines("Cache-Control: private, y", "Age: 3"),
			}),
		mustOverHTTP1("9113 3.1 there is no upgrade to h2c",
			exchange{
				header: lines("Connection: Upgrade, HTTP2-Settings", "Upgrade: h2c", "HTTP2-Settings: AAMAAABk"), response: ok(),
				atPod: lines("Upgrade:", "Connection:"),
			}),
		mustOverHTTP1("2817 3.1 an offer to upgrade to TLS is not passed on",
			exchange{header: lines("Connection: Upgrade", "Upgrade: TLS/1.2"), response: ok(), atPod: lines("Upgrade:", "Connection:")}),
		must("9113 8.2.3 cookies arrive in one field", // Go's HTTP/2 client sends a field for each cookie.
			exchange{header: lines("Cookie: a=1; b=2"), response: ok(), atPod: lines("Cookie: a=1; b=2")}),
	}
}

// These are deviations from the RFCs, which docs/applications/protocols.md lists.
func documentedLimits() []duty {
	return []duty{
		mustOverHTTP1("the fields that Connection names pass, so that a client cannot remove a proxy's",
			exchange{header: lines("Connection: X-Link", "X-Link: 7"), response: ok(), atPod: lines("X-Link: 7")}),
		must("Via and Max-Forwards are not changed",
			exchange{method: "OPTIONS", header: lines("Max-Forwards: 0"), response: ok(), atPod: lines("Via:", "Max-Forwards: 0")}),
	}
}

func compressionDuties() []duty {
	text := strings.Repeat("text ", 200)
	gzip := lines("Accept-Encoding: gzip")
	css := func(header ...string) string {
		return response(200, text, append(header, "Content-Type: text/css", `ETag: "a"`)...)
	}
	unchanged := lines("Content-Encoding:", `ETag: "a"`)
	return []duty{
		must("9110 8.8.3 and 12.5.5 a compressed response has a weak ETag, and varies",
			exchange{header: gzip, response: css(), atClient: lines("Content-Encoding: gzip", `ETag: W/"a"`, "Vary: Accept-Encoding")}),
		must("9110 12.5.3 only an acceptable coding is used",
			exchange{response: css(), atClient: unchanged, content: text},
			exchange{header: lines("Accept-Encoding: gzip;q=0"), response: css(), atClient: unchanged, content: text}),
		must("9110 7.7 a response with no-transform is not compressed",
			exchange{header: gzip, response: css("Cache-Control: private, No-Transform"), atPod: gzip, atClient: unchanged, content: text},
			exchange{header: gzip, response: css("Cache-Control: private", "Cache-Control: no-transform"), atClient: unchanged, content: text}),
		must("9111 5.2.1.6 a client can ask for no-transform",
			exchange{header: append(lines("Cache-Control: no-transform"), gzip...), response: css(), atClient: unchanged, content: text}),
		must("9110 14.4 a range is not compressed",
			exchange{
				header: gzip, response: response(206, text, "Content-Type: text/css", "Content-Range: bytes 0-999/2000"), status: 206,
				atClient: lines("Content-Encoding:"), content: text,
			}),
	}
}

func cacheDuties() []duty {
	const fresh = "Cache-Control: max-age=600"
	hit := exchange{content: "ok", atClient: lines("X-Cache-Status: HIT")}
	miss := exchange{response: response(200, "new"), content: "new"}
	isNotStored := func(rule string, first exchange) duty { return must(rule, first, miss) }
	text := strings.Repeat("text ", 200)
	gzip := lines("Accept-Encoding: gzip")
	return []duty{
		must("9111 4 a fresh response is reused, also for HEAD",
			exchange{response: ok(fresh)}, hit, exchange{method: "HEAD", content: noContent}),
		must("9111 2 the query is part of the key", exchange{target: "?a", response: ok(fresh)}, miss),
		isNotStored("9111 3 no-store", exchange{response: ok("Cache-Control: max-age=600, no-store")}),
		isNotStored("9111 3 private", exchange{response: ok("Cache-Control: max-age=600", "Cache-Control: private")}),
		isNotStored("9111 3 the response to a POST", exchange{method: "POST", response: ok(fresh)}),
		isNotStored("9111 3.3 an incomplete response", exchange{response: responseHead(200, fresh, "Content-Length: 9") + "a", isCutOff: true}),
		isNotStored("9111 3.5 the response to credentials", exchange{header: lines("Authorization: Bearer a"), response: ok(fresh)}),
		isNotStored("9111 4.1 Vary: *", exchange{response: ok(fresh, "Vary: *")}),
		isNotStored("9111 4.2.1 s-maxage overrides max-age", exchange{response: ok("Cache-Control: max-age=600, s-maxage=0")}),
		isNotStored("9111 4.2.3 Age counts", exchange{response: ok(fresh, "Age: 601")}),
		isNotStored("9111 5.3 an invalid Expires has passed", exchange{response: ok("Expires: 0")}),
		must("9111 3.1 the fields of the pod's connection are not served from the cache",
			exchange{response: ok(fresh, "Upgrade: h2", "Proxy-Connection: close", "X-Kept: 1")},
			exchange{atClient: lines("Upgrade:", "Proxy-Connection:", "X-Kept: 1")}),
		must("9111 4.1 Vary selects the response",
			exchange{header: lines("Accept-Language: de"), response: response(200, "de", fresh, "Vary: Accept-Language")},
			exchange{header: lines("Accept-Language: fr"), response: response(200, "fr", fresh, "Vary: Accept-Language"), content: "fr"},
			exchange{header: lines("Accept-Language: de"), content: "de"}),
		must("9111 4.3.2 the cache evaluates a client's validator",
			exchange{response: ok(fresh, `ETag: "a"`)}, exchange{header: lines(`If-None-Match: "a"`), status: 304, content: noContent}),
		must("9111 4.3.3 and 5.2.2.4 no-cache is revalidated",
			exchange{response: ok("Cache-Control: no-cache", `ETag: "a"`)},
			exchange{response: responseHead(304, `ETag: "a"`), atPod: lines(`If-None-Match: "a"`), content: "ok"}),
		must("9111 4.4 a write invalidates its target",
			exchange{response: ok(fresh)}, exchange{method: "BITS_POST", response: ok()}, miss),
		must("9111 4.4 a failed write does not",
			exchange{response: ok(fresh)}, exchange{method: "PUT", response: response(403, ""), status: 403}, hit),
		must("9111 5.2.2.2 must-revalidate forbids a stale response",
			exchange{response: ok("Cache-Control: max-age=0, must-revalidate, stale-if-error=600", `ETag: "a"`)},
			exchange{response: response(500, "down"), status: 500}),
		must("9111 5.2.2.6 a response with no-transform is stored, and served unchanged",
			exchange{header: gzip, response: response(200, text, fresh+", no-transform", "Content-Type: text/css", "Vary: Accept-Encoding")},
			exchange{header: gzip, atClient: lines("Content-Encoding:"), content: text}),
	}
}

func TestDutiesOfAGateway(t *testing.T) {
	// Some duties provoke failures, which must not take the pods out of rotation.
	both := func(policy string) map[string]options {
		const noEjection = `headgate.io/eject: "off"`
		return map[string]options{
			"Ingress":   {policy: policy, serviceAnnotations: noEjection},
			"HTTPRoute": {policy: policy, serviceAnnotations: noEjection, isRoute: true},
		}
	}
	check := func(duties ...[]duty) func(*testing.T, *site) {
		return func(t *testing.T, s *site) {
			for _, d := range slices.Concat(duties...) {
				t.Run(d.rule, func(t *testing.T) { d.check(t, s) })
			}
		}
	}
	onBothGateways(t, func(t *testing.T, g *gateway) {
		g.forEachSite(t, both(""), check(forwardingDuties(), documentedLimits()))
		g.forEachSite(t, both("cache: {}, compress: true"), check(cacheDuties()))
	})
	withDefaults.Get(t).forEachSite(t, both("compress: true"), check(forwardingDuties(), compressionDuties()))
	behindCDN.Get(t).forEachSite(t, both(""), check(compressionDuties()))
}

var dutyCount atomic.Int32

func (d duty) check(t *testing.T, s *site) {
	for name, protocol := range map[string]httpclient.Protocol{"HTTP/1.1": httpclient.HTTP1, "HTTP/2": httpclient.HTTP2} {
		if d.http1Only && protocol != httpclient.HTTP1 {
			continue
		}
		client := s.client(protocol)
		transport := client.Transport() // Bytes that one exchange leaves on the connection would break the next.
		t.Cleanup(transport.CloseIdleConnections)
		path := fmt.Sprint("/duty", dutyCount.Add(1))
		for i, e := range d.exchanges {
			pod := &backend.Backend{Handler: func(w http.ResponseWriter, _ *http.Request) { sendRaw(w, e.response) }}
			s.serve(pod.ServeHTTP)
			request := httpclient.Request{Method: e.method, URL: s.url(path + e.target), Header: e.header, Body: e.body, Via: transport}
			if e.isChunked {
				request.Via = httpclient.WithoutLength(transport)
			}
			got := client.Do(t.Context(), request)
			for _, fault := range append(e.faultsAtClient(got), e.faultsAtPod(pod, s.host, path)...) {
				t.Errorf("%s, exchange %d: %s", name, i+1, fault)
			}
		}
	}
}

func (e exchange) faultsAtClient(got httpclient.Response) []string {
	if (got.Err != nil) != e.isCutOff {
		return []string{fmt.Sprintf("the client has got %d %.40q with the error %v", got.Status, got.Body, got.Err)}
	}
	if e.isCutOff {
		return nil
	}
	faults := headerFaults("the client", got.Header, e.atClient)
	if want := cmp.Or(e.status, http.StatusOK); got.Status != want {
		faults = append(faults, fmt.Sprintf("status %d, want %d", got.Status, want))
	}
	if e.content != "" && cmp.Or(got.Body, noContent) != e.content {
		faults = append(faults, fmt.Sprintf("content %.40q, want %.40q", got.Body, e.content))
	}
	return faults
}

func (e exchange) faultsAtPod(pod *backend.Backend, host, path string) []string {
	wantCount := int64(min(len(e.response), 1))
	if pod.Count() != wantCount {
		return []string{fmt.Sprintf("the pods have got %d requests, want %d", pod.Count(), wantCount)}
	}
	got := pod.Last()
	if got == nil {
		return nil
	}
	faults := headerFaults("the pod", got.Header, e.atPod)
	if got.Method != cmp.Or(e.method, http.MethodGet) || got.URI != path+e.target || got.Host != host || string(got.Body) != e.body {
		faults = append(faults, fmt.Sprintf("the pod has got %s %s for %s with %q", got.Method, got.URI, got.Host, got.Body))
	}
	return faults
}

func headerFaults(recipient string, got http.Header, want []string) (faults []string) {
	for _, line := range want {
		name, value, _ := strings.Cut(line, ":")
		values := got.Values(name)
		if strings.Join(values, " | ") != strings.TrimPrefix(value, " ") || (value == "" && values != nil) {
			faults = append(faults, fmt.Sprintf("%s has got %s: %q, want %q", recipient, name, values, value))
		}
	}
	return faults
}

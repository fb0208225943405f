package policy_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// expectPage sends a request, and checks the response's status, body and one header, given as "Name: start of the value".
func (s *site) shows(r httpclient.Request, status, body, header string) {
	s.t.Helper()
	got := s.expect(r, status)
	if name, value, _ := strings.Cut(header, ": "); got.Body != body || !strings.HasPrefix(got.Header.Get(name), value) {
		s.t.Errorf("%s %q: got %q with %v; want %q with %s", r.URL, r.Header, got.Body, got.Header, body, header)
	}
}

// A policy's block "pages" replaces the bodies of error responses with files from a ConfigMap, such as 404.html or 5xx.json. That
// covers errors from both the backend and the gateway, and keeps headers such as Retry-After.
func TestPages(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	// The query selects the backend's status, as in /?404, and the body is always "own". /?hang never responds, and /?abort disconnects.
	s.backend("web", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var status int
		switch _, err := fmt.Sscan(r.URL.RawQuery, &status); {
		case r.URL.RawQuery == "hang":
			<-r.Context().Done()
		case err != nil:
			panic(http.ErrAbortHandler)
		default:
			w.Header().Set("Retry-After", "7")
			w.WriteHeader(status)
			fmt.Fprint(w, "own")
		}
	}))
	s.configMap("pages", "404.html", "gone", "401.html", "who", "429.html", "slow", "5xx.html", "error ${status}", "5xx.json", `{"status":${status}}`)
	s.secret("users", "auth", "ann:{PLAIN}secret")
	s.policy("pages", "pages: {configMap: pages}")
	s.policy("login", "authenticate: [{basic: {secret: users}}]")
	s.policy("closed", "maintenance: {retryAfter: 30m}")
	s.policy("once", "limits: [{requests: 1, per: month}]")
	s.ingress("web", "/", "pages")
	s.ingress("own", "/own", "pages", "custom-http-errors", "418", "disable-proxy-intercept-errors", "true")
	s.gateway("pages")
	deadline := func(path, time string) string {
		return "{matches: [{path: {value: " + path + "}}], timeouts: {request: " + time + "}, backendRefs: [{name: web, port: 80}]}"
	}
	s.route("web", "", rule("/"), rule("/login", "login"), rule("/closed", "closed"), rule("/once", "once"), deadline("/timed", "1h"), deadline("/short", "100ms"))
	routes := "http://" + s.routeHost
	s.await(get(routes+"/timed?200"), "200")

	const html = "Content-Type: text/html"
	for _, url := range []string{"/", routes + "/", routes + "/timed"} {
		s.shows(get(url+"?404"), "404", "gone", html)
		s.shows(httpclient.Request{Method: http.MethodPost, URL: url + "?503", Body: "a=b"}, "503", "error 503", "Retry-After: 7")
		s.shows(get(url+"?502", "Accept: application/json"), "502", `{"status":502}`, "Content-Type: application/json")
		s.shows(get(url+"?abort"), "502", "error 502", html)
		s.shows(get(url+"?403"), "403", "own", "Retry-After: 7")
	}
	s.shows(get(routes+"/short?hang"), "504", "error 504", html)
	s.shows(get("/own?500"), "500", "own", "Retry-After: 7")
	s.shows(get("/own?abort"), "502", "error 502", html)
	s.shows(get(routes+"/login"), "401", "who", "WWW-Authenticate: Basic")
	s.shows(get(routes+"/closed"), "503", "error 503", "Retry-After: 1800")
	s.expect(get(routes+"/once?200"), "200")
	s.shows(get(routes+"/once?200"), "429", "slow", "RateLimit-Remaining: 0")

	// After an invalid edit, the last good version of the policy stays in use.
	s.policy("pages", "pages: {configMap: 'no name'}")
	s.reports("pages", "is not the name of a ConfigMap")
	s.shows(get("/?404"), "404", "gone", html)
	s.policy("pages", "pages: {configMap: pages}")
	large := strings.Repeat("large ", 5000)
	s.configMap("pages", "404.html", large)
	s.shows(get("/?404"), "404", large, html)
	// Without the ConfigMap, the backend's own responses pass through.
	s.remove("configmap-pages")
	s.reports("pages", "it does not exist")
	s.shows(get("/?404"), "404", "own", "Retry-After: 7")
}

func TestPagesTogetherWithLimits(t *testing.T) {
	t.Parallel()
	s, key := newSite(t), strings.Repeat("key", 12)
	s.apply("policies", product.Read(t, "testdata/pages-and-limits.yaml"))
	s.secret("free-users", "ann", key)
	s.ingress("web", "/", "site, api")
	s.await(get("/"), "401")
	s.shows(get("/status/404", "X-Api-Key: "+key), "404", "<h1>No such page</h1>", "RateLimit-Limit: 50")
	s.shows(get("/status/503", "X-Api-Key: "+key, "Accept: application/json"), "503", `{"status": 503}`, "Content-Type: application/json")
}

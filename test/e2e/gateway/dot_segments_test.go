package gateway_test

import (
	"net/http"
	"testing"

	"headgate/test/kit/httpclient"
)

// A backend that resolves no dot segments would serve /admin/../open from /admin, whose rule was not asked.
func TestBackendsGetThePathThatWasMatched(t *testing.T) {
	s := newSite(t)
	s.gateway()
	tell := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { w.Header().Set("Target", r.RequestURI) })
	for name, protocol := range map[string]string{"http": "http", "h2c": "kubernetes.io/h2c"} {
		s.backend(name, tell, "appProtocol: "+protocol)
		to := "backendRefs: [{name: " + name + ", port: 80}]"
		s.apply(name, ruleRoute("HTTPRoute", name, name+".test", `{path: {value: /open}} -> `+name,
			`{matches: [{path: {value: /steps}}], retry: {}, `+to+`}`,
			`{matches: [{path: {value: /old}}], filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /new}}}], `+to+`}`))
		s.await(httpclient.Request{URL: "http://" + name + ".test/open"}, "200")
		for sent, want := range map[string]string{
			"/admin/../open?a=%2F":       "/open?a=%2F",
			"/admin/..%2Fopen":           "/open",
			"/admin%2f%2E%2e/steps":      "/steps",
			"/admin/../open/%0D%0A%3F":   "/open/%0D%0A%3F",
			"/admin/../open/%252e%252e/": "/open/%252e%252e/",
			"/admin/../old/a":            "/new/a",
			"/open//.a%2Fb..?/../":       "/open//.a%2Fb..?/../",
			"/old/..;/admin":             map[string]string{"http": "/new/..%3B/admin", "h2c": "/new/..%253B/admin"}[name],
		} {
			if got := s.expect(httpclient.Request{URL: "http://" + name + ".test" + sent}, "200").Header.Get("Target"); got != want {
				t.Errorf("%s over %s: the backend got %s, want %s", sent, name, got, want)
			}
		}
	}
}

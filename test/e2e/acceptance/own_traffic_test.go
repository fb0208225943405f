package acceptance

import (
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"headgate/test/kit/backend"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// Request metrics are off, because the log and the header must not depend on them.
func TestATeamFindsItsRequestsAndWhyTheyFailed(t *testing.T) {
	t.Parallel()
	logPath := filepath.Join(product.PublicDir(t), "access.log")
	g := startGateway(t, fmt.Sprintf(`accessLog: {path: %q, format: json}
metrics: {listen: %q, requests: false}
headers: {response: ["X-Why: $headgate_reason"]}
`, logPath, product.FreeAddress(t)))
	g.backends["moody"] = (&backend.Backend{Handler: func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/slow" {
			<-r.Context().Done()
		}
		w.WriteHeader(http.StatusInternalServerError)
	}}).Start(t)
	g.apply(join(g.service("web"), g.service("new"), g.service("moody"), product.Service{Name: "dead"}.At(product.FreeAddress(t)),
		ingress("web", "web.test", "/", "Prefix", "web", annotations("proxy-body-size", "1k")),
		canaryIngress("web", "new", "canary-by-header", "X"),
		ingress("dead", "dead.test", "/", "Prefix", "dead"),
		ingress("moody", "moody.test", "/", "Prefix", "moody", annotations("proxy-read-timeout", "1"))))

	type line struct{ Namespace, Route, Reason string }
	want := map[string]line{}
	for _, c := range []struct {
		request httpclient.Request
		status  int
		line
	}{
		{httpclient.Request{URL: "http://web.test/"}, 200, line{"default", "default/web", ""}},
		{httpclient.Request{URL: "http://web.test/", Header: []string{"X: always"}}, 200, line{"default", "default/web-new", ""}},
		{httpclient.Request{URL: "http://other.test/"}, 404, line{"", "", "unknown-host"}},
		{
			httpclient.Request{URL: "http://web.test/", Method: http.MethodPost, Body: strings.Repeat("x", 2000)},
			413, line{"default", "default/web", "body-too-large"},
		},
		{httpclient.Request{URL: "http://dead.test/"}, 502, line{"default", "default/dead", "connection-refused"}},
		{httpclient.Request{URL: "http://moody.test/"}, 500, line{"default", "default/moody", "application-5xx"}},
		{httpclient.Request{URL: "http://moody.test/slow"}, 504, line{"default", "default/moody", "endpoint-timeout"}},
	} {
		id := fmt.Sprint("case-", len(want))
		want[id] = c.line
		c.request.Header = append(c.request.Header, "X-Request-ID: "+id)
		if got := g.mustRequest(c.request); got.Status != c.status || got.Header.Get("X-Why") != c.Reason {
			t.Errorf("%s: got %d with the reason %q, want %d with %q", c.request.URL, got.Status, got.Header.Get("X-Why"), c.status, c.Reason)
		}
	}
	got := map[string]line{}
	g.await("the requests are logged", func() bool {
		for text := range strings.Lines(product.Read(t, logPath)) {
			var logged struct {
				line
				RequestID string
			}
			if json.Unmarshal([]byte(text), &logged) == nil && strings.HasPrefix(logged.RequestID, "case-") {
				got[logged.RequestID] = logged.line
			}
		}
		return len(got) == len(want)
	})
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("the access log (-want +got):\n%s", diff)
	}
}

package nginx_test

import (
	"fmt"
	"strings"
	"testing"

	"headgate/gateway/model"
	"headgate/internal/sorted"
)

// Query strings can contain secrets, so nginx's error log must omit them from the request line, the upstream URL and the referrer,
// while it keeps the other details. The log must also not warn about request bodies that are buffered in temporary files.
func TestErrorLogHoldsNoQueries(t *testing.T) {
	t.Parallel()
	dead := dpFreePort(t)
	p, a := dpServe(t, dpSettings(), dpHost("a.test", dpRoute(model.PathPrefix, "/dead", "d/dead/80"), dpRoute(model.PathPrefix, "/", "d/a/80")))
	p.model.Upstreams = sorted.Of(dpUpstream("d/a/80", a), dpBack("d/dead/80", dead))
	p.push()
	secret := map[string]string{"Referer": "http://a.test/from?token=s3cret"}
	for path, want := range map[string]int{"/dead/x?token=s3cret": 502, "/big?token=s3cret": 200} {
		got := p.do(dpRequest{host: "a.test", path: path, method: "POST", header: secret, body: strings.NewReader(strings.Repeat("x", 100_000))})
		if got.Status != want {
			t.Errorf("%s: %d %s", path, got.Status, got.Body)
		}
	}
	log := p.errorLog()
	if strings.Contains(log, "s3cret") || strings.Contains(log, "temporary file") {
		t.Errorf("the error log contains a query string or a warning about a temporary file:\n%s", log)
	}
	want := fmt.Sprintf(`request: "POST /dead/x HTTP/1.1", upstream: "http://%s/dead/x", host: "a.test", referrer: "http://a.test/from"`, dead)
	if !strings.Contains(log, "connect() failed") || !strings.Contains(log, want) {
		t.Errorf("the error log lacks %s:\n%s", want, log)
	}
}

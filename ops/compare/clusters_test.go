package compare

import (
	"cmp"
	"net/http"
	"testing"

	"headgate/gateway/model"
)

// Two clusters behind one gateway are compared by selecting each with a request header. Equal responses count as alike only if the
// header has an effect. Otherwise the request counts as unselected: /header-ignored always gets 200, and /down always gets 503.
func TestClustersAreAlikeOnlyIfTheHeaderSelectsThem(t *testing.T) {
	gateway := startGateway(t, func(w http.ResponseWriter, r *http.Request) {
		statuses := map[string]int{"/same blue": 200, "/same green": 200, "/differs blue": 200, "/differs green": 404}
		if r.URL.Path != "/header-ignored" {
			w.WriteHeader(cmp.Or(statuses[r.URL.Path+" "+r.Header.Get(model.ClusterHeader)], http.StatusServiceUnavailable))
		}
	})
	o := testOptions(gateway, gateway)
	o.OldCluster, o.NewCluster = "blue", "green"
	// The expected numbers of alike, different and unselected requests.
	for path, want := range map[string][3]int{"/same": {1, 0, 0}, "/differs": {0, 1, 0}, "/header-ignored": {0, 0, 1}, "/down": {0, 0, 1}} {
		req := get(schemeHTTP, path)
		req.object = "Ingress shop/web"
		report := runComparison(t, o, req)
		if len(report.Untested) != report.Unselected {
			t.Errorf("%s: the untested objects are %v, with %d unselected requests", path, report.Untested, report.Unselected)
		}
		if got := [3]int{report.Alike, report.Different, report.Unselected}; got != want {
			t.Errorf("%s: alike, different and unselected are %v, want %v", path, got, want)
		}
	}
}

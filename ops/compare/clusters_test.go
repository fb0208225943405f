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
		// The key is the path and the selected cluster. All other combinations get 503.
		statuses := map[string]int{"/same blue": 200, "/same green": 200, "/differs blue": 200, "/differs green": 404}
		if r.URL.Path != "/header-ignored" {
			w.WriteHeader(cmp.Or(statuses[r.URL.Path+" "+r.Header.Get(model.ClusterHeader)], http.StatusServiceUnavailable))
		}
	})
	o := testOptions(gateway, gateway) // the old and the new side have the same address
	o.OldCluster, o.NewCluster = "blue", "green"
	type requestCounts struct{ alike, different, unselected int }
	for path, want := range map[string]requestCounts{
		"/same": {alike: 1}, "/differs": {different: 1}, "/header-ignored": {unselected: 1}, "/down": {unselected: 1},
	} {
		req := get(schemeHTTP, path)
		req.object = "Ingress shop/web"
		report := runComparison(t, o, req)
		// An unselected request proves nothing, so its Ingress must be listed as untested.
		if len(report.Untested) != report.Unselected {
			t.Errorf("%s: the untested objects are %v, with %d unselected requests", path, report.Untested, report.Unselected)
		}
		got := requestCounts{alike: report.Alike, different: report.Different, unselected: report.Unselected}
		if got != want {
			t.Errorf("%s: alike, different and unselected are %v, want %v", path, got, want)
		}
	}
}

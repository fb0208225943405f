package compare

import (
	"cmp"
	"net/http"
	"testing"

	"headgate/gateway/model"
)

// To compare two clusters behind one gateway, each request is sent twice, with a header that selects one cluster or the other. Equal
// responses count as alike only if that header has an effect on the path. Otherwise, the request counts as "unselected". Here, that happens
// for /header-ignored, which always gets 200, and for /down, which always gets 503.
func TestClustersAreAlikeOnlyIfTheHeaderSelectsThem(t *testing.T) {
	gateway := startGateway(t, func(w http.ResponseWriter, r *http.Request) {
		// The key is the path and the selected cluster. All other combinations get 503.
		statuses := map[string]int{"/same blue": 200, "/same green": 200, "/differs blue": 200, "/differs green": 404}
		if r.URL.Path != "/header-ignored" { // that path gets the default status, 200
			w.WriteHeader(cmp.Or(statuses[r.URL.Path+" "+r.Header.Get(model.ClusterHeader)], http.StatusServiceUnavailable))
		}
	})
	options := testOptions(gateway, gateway) // the old and the new side have the same address
	options.OldCluster, options.NewCluster = "blue", "green"
	type requestCounts struct{ alike, different, unselected int }
	for path, want := range map[string]requestCounts{
		"/same": {alike: 1}, "/differs": {different: 1}, "/header-ignored": {unselected: 1}, "/down": {unselected: 1},
	} {
		req := get(schemeHTTP, path)
		req.object = "Ingress shop/web"
		report := runComparison(t, options, req)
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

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
	gateway := serve(t, func(w http.ResponseWriter, r *http.Request) {
		statuses := map[string]int{"/same blue": 200, "/same green": 200, "/differs blue": 200, "/differs green": 404}
		if r.URL.Path != "/header-ignored" {
			w.WriteHeader(cmp.Or(statuses[r.URL.Path+" "+r.Header.Get(model.ClusterHeader)], http.StatusServiceUnavailable))
		}
	})
	o := options(gateway, gateway)
	o.OldCluster, o.NewCluster = "blue", "green"
	// The expected numbers of alike, different and unselected requests.
	for path, want := range map[string][3]int{"/same": {1, 0, 0}, "/differs": {0, 1, 0}, "/header-ignored": {0, 0, 1}, "/down": {0, 0, 1}} {
		asked := get(plain, path)
		asked.object = "Ingress shop/web"
		r := compared(t, o, asked)
		if len(r.Untested) != r.Unselected {
			t.Errorf("%s: the untested objects are %v, with %d unselected requests", path, r.Untested, r.Unselected)
		}
		if got := [3]int{r.Alike, r.Different, r.Unselected}; got != want {
			t.Errorf("%s: alike, different and unselected are %v, want %v", path, got, want)
		}
	}
}

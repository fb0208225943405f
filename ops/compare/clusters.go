package compare

import (
	"context"
	"maps"
	"net/http"
	"slices"
)

// noSuchCluster cannot be the name of a cluster, because of its underscores.
const noSuchCluster = "no_such_cluster"

// selectsCluster reports whether the header decides which cluster answers a request that both sides have answered with status. It repeats
// the request for a cluster that does not exist, which a gateway that follows the header cannot serve. The response stays the same if the
// client may not use the header, or if it comes from the gateway itself, from its cache, or from a Service that stays in the home.
func (r *run) selectsCluster(ctx context.Context, q request, status int) bool {
	nowhere := *r.after
	nowhere.cluster = noSuchCluster
	control := r.ask(ctx, &nowhere, q)
	return control.status >= http.StatusInternalServerError && control.status != status
}

// untestedObjects lists the objects of which no request has reached the two clusters.
func untestedObjects(requests []request, verdicts []*verdict) []string {
	tested := map[string]bool{}
	for i, v := range verdicts {
		if object := requests[i].object; v != nil && object != "" {
			tested[object] = tested[object] || len(v.findings) > 0 || v.status != 0 && !v.unselected
		}
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(tested)), func(object string) bool { return tested[object] })
}

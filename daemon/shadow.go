package daemon

import (
	"slices"

	"headgate/gateway/compose"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/ingress"
)

// withoutShadowed returns the Ingresses whose status headgate should write, and the problems for which it should create Events.
// It omits "shadowed" objects, which headgate serves during a migration while another controller still owns them.
// Their problems only appear in `headgate status` and in the log.
func withoutShadowed(r *compose.Result) (ingresses []snapshot.Key, problems []problem.Problem) {
	if len(r.Shadowed) == 0 {
		return r.Served[ingress.Kind], r.Problems
	}
	ingresses = slices.DeleteFunc(slices.Clone(r.Served[ingress.Kind]), func(key snapshot.Key) bool {
		return r.IsShadowed(problem.Object{Kind: ingress.Kind, Namespace: key.Namespace, Name: key.Name})
	})
	return ingresses, slices.DeleteFunc(slices.Clone(r.Problems), func(p problem.Problem) bool { return r.IsShadowed(p.Object) })
}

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
func withoutShadowed(build *compose.Result) (ingresses []snapshot.Key, problems []problem.Problem) {
	if len(build.Shadowed) == 0 {
		return build.ServedObjects[ingress.Kind], build.Problems
	}
	ingresses = slices.DeleteFunc(slices.Clone(build.ServedObjects[ingress.Kind]), func(key snapshot.Key) bool {
		return build.IsShadowed(problem.Object{Kind: ingress.Kind, Namespace: key.Namespace, Name: key.Name})
	})
	problems = slices.DeleteFunc(slices.Clone(build.Problems), func(p problem.Problem) bool { return build.IsShadowed(p.Object) })
	return ingresses, problems
}

package closure

import (
	"maps"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// MissingPolicies returns the EdgePolicies that do not exist, and that after newly applies to the object of a closed route. Both builds
// must come from objects. A policy that cannot be read may well exist, so it is left out.
func MissingPolicies(before, after *compose.Result, objects *snapshot.Snapshot, closed []Route) []snapshot.Key {
	if slices.ContainsFunc(objects.UnreadableKinds, func(u snapshot.Unread) bool { return u.Kind == snapshot.KindEdgePolicy }) {
		return nil
	}
	hasClosedRoute := map[claim.Key]bool{}
	for _, r := range closed {
		hasClosedRoute[r.Object] = true
	}
	known := danglingReferences(before)
	missing := map[snapshot.Key]bool{}
	for ref := range danglingReferences(after) {
		if !known[ref] && hasClosedRoute[ref.object] {
			missing[ref.policy] = true
		}
	}
	for _, fault := range objects.Faults {
		if fault.Kind == snapshot.KindEdgePolicy {
			delete(missing, fault.Key)
		}
	}
	return slices.SortedFunc(maps.Keys(missing), snapshot.Key.Compare)
}

type reference struct {
	object claim.Key
	policy snapshot.Key
}

func danglingReferences(build *compose.Result) map[reference]bool {
	references := map[reference]bool{}
	for _, p := range build.Problems {
		if p.Reason == problem.PolicyNotFound && p.Missing.Kind == snapshot.KindEdgePolicy {
			references[reference{keyOf(p.Object.Kind, p.Object.Namespace, p.Object.Name), p.Missing.Key}] = true
		}
	}
	return references
}

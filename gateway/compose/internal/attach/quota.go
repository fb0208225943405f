package attach

import (
	"fmt"
	"maps"
	"slices"

	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/filter"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/units"
)

// RangeBytes is an upper bound on the encoded size of one IP range in an allow-list.
const RangeBytes = 96

// enforceMemoryQuota limits the proxy memory that the policies of a namespace use for keys, error pages and IP lists. Policies are
// admitted oldest first, and those above the quota fail closed. A value that several policies share counts once.
func (st *Stage) sharePolicies(namespace string) {
	list := st.Inputs.Last.EdgePolicies
	// The list is sorted by namespace. Appending NUL gives the first key after this namespace.
	first, _ := slices.BinarySearchFunc(list, snapshot.Key{Namespace: namespace}, (*snapshot.EdgePolicy).Compare)
	end, _ := slices.BinarySearchFunc(list, snapshot.Key{Namespace: namespace + "\x00"}, (*snapshot.EdgePolicy).Compare)
	list = slices.Clone(list[first:end])
	slices.SortStableFunc(list, func(x, y *snapshot.EdgePolicy) int { return x.Created.Compare(y.Created) })

	known := st.policies.sizes[namespace]
	sizes := map[string]int64{}
	var sum int64
	count := func(name string, measure func() int) {
		if _, counted := sizes[name]; !counted {
			sizes[name] = known[name]
			if sizes[name] == 0 {
				sizes[name] = int64(measure())
			}
			sum += sizes[name]
		}
	}
	var problems []problem.Problem
	for _, object := range list {
		p := st.policies.byKey[object.Key]
		for name, s := range p.shared {
			count(name, func() int { return len(filter.Encode(s.Value)) })
		}
		for id, clients := range p.clients {
			count(string(id), func() int { return RangeBytes * (len(clients.IPv4) + len(clients.IPv6)) })
		}
		var noRoom problem.Problem
		if sum > st.PolicyBytes && len(p.shared)+len(p.clients) > 0 {
			noRoom = problem.New(problem.ObjectOf(snapshot.KindEdgePolicy, &object.Meta), "spec", problem.TooManySettings, fmt.Sprintf(
				"the keys, pages and lists of the policies of namespace %s take more than %s, and the oldest are served; write fewer",
				namespace, units.Size(st.PolicyBytes))).Until(problem.PolicyClosed)
			problems = append(problems, noRoom)
		}
		if p.noRoom != noRoom {
			p.noRoom = noRoom
			// The outcome has changed, so re-evaluate the objects that use the policy, and update its status.
			maps.Copy(st.Inputs.Unsettled, st.policies.users[object.Key])
			collection.Store(&st.policies.stale, object.Key, struct{}{})
		}
	}
	collection.Store(&st.policies.sizes, namespace, sizes)
	if len(sizes) == 0 {
		delete(st.policies.sizes, namespace)
	}
	st.AllProblems.Set("policies", namespace, problems)
}

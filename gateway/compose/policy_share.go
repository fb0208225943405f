package compose

import (
	"fmt"
	"maps"
	"slices"

	"headgate/gateway/filter"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/gateway/units"
)

// maxPolicyBytes bounds the keys, pages and lists of all policies of a namespace. They are pushed once for all routes, so no route is
// charged for them.
const maxPolicyBytes = 64 << 20

// rangeBytes is an upper bound of one range in a list of clients.
const rangeBytes = 96

// sharePolicies closes the youngest policies of a namespace whose values do not fit. A value that several have counts once.
func (b *Builder) sharePolicies(namespace string) {
	list := b.inputs.last.EdgePolicies
	first, _ := slices.BinarySearchFunc(list, snapshot.Key{Namespace: namespace}, (*snapshot.EdgePolicy).Compare)
	end, _ := slices.BinarySearchFunc(list, snapshot.Key{Namespace: namespace + "\x00"}, (*snapshot.EdgePolicy).Compare)
	list = slices.Clone(list[first:end])
	slices.SortStableFunc(list, func(x, y *snapshot.EdgePolicy) int { return x.Created.Compare(y.Created) })

	known, sizes := b.policies.sizes[namespace], map[string]int64{}
	var sum int64
	count := func(name string, measure func() int) {
		if _, counted := sizes[name]; !counted {
			if sizes[name] = known[name]; sizes[name] == 0 {
				sizes[name] = int64(measure())
			}
			sum += sizes[name]
		}
	}
	var problems []problem.Problem
	for _, object := range list {
		p := b.policies.byKey[object.Key]
		for name, s := range p.shared {
			count(name, func() int { return len(filter.Encode(s.Value)) })
		}
		for id, clients := range p.clients {
			count(string(id), func() int { return rangeBytes * (len(clients.IPv4) + len(clients.IPv6)) })
		}
		var noRoom problem.Problem
		if sum > b.policyRoom && len(p.shared)+len(p.clients) > 0 {
			noRoom = problem.New(problem.ObjectOf(snapshot.KindEdgePolicy, &object.Meta), "spec", problem.TooManySettings, fmt.Sprintf(
				"the keys, pages and lists of the policies of namespace %s take more than %s, and the oldest are served; write fewer",
				namespace, units.Size(b.policyRoom))).Until(problem.PolicyClosed)
			problems = append(problems, noRoom)
		}
		if p.noRoom != noRoom {
			p.noRoom = noRoom
			maps.Copy(b.inputs.unsettled, b.policies.users[object.Key])
			store(&b.policies.stale, object.Key, struct{}{})
		}
	}
	if store(&b.policies.sizes, namespace, sizes); len(sizes) == 0 {
		delete(b.policies.sizes, namespace)
	}
	b.notes.set("policies", namespace, problems)
}

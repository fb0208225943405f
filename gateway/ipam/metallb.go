package ipam

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// WithMetalLB adds the IPAddressPools of one namespace to the configured pools. A configured pool replaces the one of the same name.
func WithMetalLB(configured []Pool, s *snapshot.Snapshot, namespace string) ([]Pool, []problem.Problem) {
	pools := slices.Clone(configured)
	var problems []problem.Problem
	byAge := func(a, b *snapshot.IPAddressPool) int { return a.Created.Compare(b.Created) }
	for _, in := range slices.SortedStableFunc(slices.Values(s.IPAddressPools), byAge) {
		if in.Namespace != namespace || slices.ContainsFunc(configured, func(p Pool) bool { return p.Name == in.Name }) {
			continue
		}
		pool, err := fromMetalLB(in, s.L2Advertisements)
		if at := slices.IndexFunc(pools, func(p Pool) bool { return p.Overlaps(&pool) }); at >= 0 {
			err = fmt.Errorf("it overlaps pool %s: write each address in one pool", pools[at].Name)
		}
		if err != nil {
			problems = append(problems, problem.Problem{
				Object: problem.ObjectOf("IPAddressPool", &in.Meta), Field: "spec", Reason: problem.InvalidPool, Message: "the pool is not used: " + err.Error(),
			})
			continue
		}
		pools = append(pools, pool)
	}
	return pools, problems
}

func fromMetalLB(in *snapshot.IPAddressPool, advertisements []*snapshot.L2Advertisement) (Pool, error) {
	pool := Pool{
		Name: in.Name, Manual: in.Manual, AvoidBuggyIPs: in.AvoidBuggyIPs, Priority: max(0, in.Priority),
		Namespaces: in.Namespaces, NamespaceSelectors: Selectors(in.NamespaceSelectors), Selectors: Selectors(in.ServiceSelectors),
	}
	if len(in.Addresses) == 0 {
		return Pool{}, errors.New("it has no addresses: write spec.addresses")
	}
	for _, text := range in.Addresses {
		r, err := ParseRange(text)
		if err != nil {
			return Pool{}, err
		}
		pool.Ranges = append(pool.Ranges, r)
	}
	var advertised []string // selectors of Services
	for _, a := range advertisements {
		named := len(a.Pools)+len(a.PoolSelectors) == 0 || slices.Contains(a.Pools, in.Name) || anyMatches(Selectors(a.PoolSelectors), in.Labels)
		if a.Namespace == in.Namespace && named {
			advertised = append(advertised, orAll(a.ServiceSelectors)...)
		}
	}
	if len(advertised) == 0 {
		return Pool{}, errors.New("no L2Advertisement selects it, and headgate does not speak BGP: add one if the addresses are in the edge hosts' network")
	}
	if !slices.Contains(advertised, "") { // a Service that MetalLB would not announce must not be opened
		pool.Selectors = nil
		for _, allowed := range orAll(in.ServiceSelectors) {
			for _, announced := range advertised {
				pool.Selectors = append(pool.Selectors, Selector(strings.TrimPrefix(allowed+","+announced, ",")))
			}
		}
	}
	return pool, nil
}

func orAll(selectors []string) []string {
	if len(selectors) == 0 {
		return []string{""}
	}
	return selectors
}

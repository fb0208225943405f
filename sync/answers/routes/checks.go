package routes

import (
	"cmp"
	"slices"

	"headgate/gateway/filter"
	"headgate/gateway/filter/all"
	"headgate/gateway/filter/snippet"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// Check is one test that the requests of a route must pass.
type Check struct {
	// Name is the block of a policy, or else that of a filter.
	Name string `json:"name"`
	// Kind and Object, "namespace/name", ask for it. An Ingress or route also stands for the defaults that the configuration gives it.
	Kind   string `json:"kind"`
	Object string `json:"object"`
	// Except names the requests that the policy lets through.
	Except string `json:"except,omitempty"`
}

// Checks lists the address list of a route, and then its other checks in the order of their filters.
func Checks(r *model.Route) (checks []Check) {
	if r.Clients != "" {
		checks = append(checks, Check{Name: sourceRange, Kind: r.Source.Kind, Object: objectOf(r)})
	}
	for _, kind := range all.Kinds() {
		at := slices.IndexFunc(r.Filters, func(f model.Filter) bool { return f.Kind() == kind.Name() })
		if at < 0 || kind.Access == filter.Open {
			continue
		}
		if rules, is := r.Filters[at].(snippet.Filter); is && !rules.Restricts {
			continue
		}
		origins := filter.Origins(r.Filters[at])
		for _, o := range origins {
			checks = append(checks, Check{Name: cmp.Or(kind.Policy.Name, kind.Name()), Kind: snapshot.KindEdgePolicy, Object: o.Policy, Except: o.Exceptions()})
		}
		if len(origins) == 0 && kind.Policy.Name == "" {
			checks = append(checks, Check{Name: kind.Name(), Kind: r.Source.Kind, Object: objectOf(r)})
		}
	}
	return checks
}

package luastate

import (
	"slices"

	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// A large check is "stored": it is sent to nginx once, and routes only reference it (filter.StoreIfLarge).

func hasStoredChecks(filters []model.Filter) bool {
	return slices.ContainsFunc(filters, func(f model.Filter) bool { return filter.HasStored(f) })
}

// WithChecksInlined returns copies of the routes in which each reference to a stored check is replaced by the check itself.
func WithChecksInlined(routes []*model.Route) []*model.Route {
	copies := make([]*model.Route, len(routes))
	for i, r := range routes {
		copies[i] = new(*r)
		copies[i].Filters = slices.Clone(r.Filters)
		for k, f := range r.Filters {
			if filter.HasStored(f) {
				copies[i].Filters[k] = filter.Inlined(f.(filter.Filter))
			}
		}
	}
	return copies
}

package compose

import (
	"cmp"
	"slices"

	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// readyFilters are those that need not be resolved.
func readyFilters(list []model.Filter) []model.Filter {
	resolves := func(f model.Filter) bool { _, is := f.(filter.Resolver); return is }
	if slices.ContainsFunc(list, resolves) {
		return slices.DeleteFunc(slices.Clone(list), resolves)
	}
	return slices.Clip(list) // routes share it
}

// addFilters gives a route the filters that depend on other objects. It returns why the route must be closed, or "".
func (h *hostBuild) addFilters(c *candidate, r *model.Route) string {
	for _, asked := range c.path.Filters.List {
		if resolver, is := asked.(filter.Resolver); is {
			f, err := resolver.Resolve(h.env(c, r))
			if err != nil {
				return cmp.Or(err.Error(), "a filter cannot be applied")
			}
			if f != nil {
				r.Filters = append(r.Filters, f)
			}
		}
	}
	h.completeSnippet(c, r)
	if why := h.addPolicies(c, r); why != "" {
		return why
	}
	if why := h.withholdIdentity(c, r); why != "" {
		return why
	}
	h.addDelivery(c, r)
	why := h.dialect.finish(c, r)
	r.Profile.Steps = len(r.Filters) > 0
	return why
}

// openTo notes the only clients of a route, once for each host.
func (h *hostBuild) openTo(c *model.Clients) model.ClientsID {
	if c == nil {
		return ""
	}
	if h.clients[c.ID] == nil {
		store(&h.clients, c.ID, c)
	}
	return c.ID
}

package routing

import (
	"cmp"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/filter"
	"headgate/gateway/filter/respond"
	"headgate/gateway/model"
)

// readyFilters returns the filters that can be used as they are, because they reference no other objects.
func readyFilters(list []model.Filter) []model.Filter {
	resolves := func(f model.Filter) bool { _, is := f.(filter.Resolver); return is }
	if slices.ContainsFunc(list, resolves) {
		return slices.DeleteFunc(slices.Clone(list), resolves)
	}
	return slices.Clip(list) // Routes share the list, so an append must copy it.
}

// addFilters gives a route the filters that depend on other objects, such as Secrets and policies. It returns a reason if the route
// must fail closed, and otherwise "".
func (h *Builder) addFilters(c *ClaimedPath, r *model.Route) string {
	for _, asked := range c.Path.Filters.List {
		if resolver, is := asked.(filter.Resolver); is {
			f, err := resolver.Resolve(h.Env(c, r))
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
	why := h.dialect.Finish(c, r)
	r.Profile.Steps = len(r.Filters) > 0 // Enable the nginx phases that run filters.
	return why
}

// UseAllowList adds an IP allow-list to the values that are sent to the proxy, and returns its ID. It returns "" for nil, which allows
// all.
func (h *Builder) OpenTo(c *model.Clients) model.ClientsID {
	if c == nil {
		return ""
	}
	if h.clients[c.ID] == nil {
		collection.Store(&h.clients, c.ID, c)
	}
	return c.ID
}

// hasFixedResponse reports whether a policy responds to the path's requests itself, so that no backend is needed.
func answeredByPolicy(p *claim.Path) bool {
	_, answers := model.FilterOf[respond.Filter](p.Filters.OfPolicies().Filters)
	return answers
}

// addPolicies gives a route the filters of its EdgePolicies. It returns a reason if the route must fail closed, and otherwise "".
func (h *Builder) addPolicies(c *ClaimedPath, r *model.Route) string {
	attached := c.Path.Filters.Attached
	if attached == nil || attached.Closed != "" {
		return c.Path.Filters.OfPolicies().Closed
	}
	r.Filters = slices.Concat(r.Filters, attached.Filters)
	// A Fitter adapts its filter to this route, or returns nil to remove it.
	for _, f := range attached.Filters {
		fitter, is := f.(filter.Fitter)
		if !is {
			continue
		}
		fitted, err := fitter.Fit(h.Env(c, r))
		if err != nil {
			return cmp.Or(err.Error(), "a policy cannot be applied")
		}
		if at := slices.IndexFunc(r.Filters, func(other model.Filter) bool { return other.Kind() == f.Kind() }); fitted != nil {
			r.Filters[at] = fitted
		} else {
			r.Filters = slices.Delete(r.Filters, at, at+1)
		}
	}
	if len(r.Filters) == 0 {
		r.Filters = nil
	}
	for _, key := range attached.Policies {
		values, lists := h.PolicyValues(key)
		for name, value := range values {
			collection.Store(&h.shared, name, value)
		}
		for _, clients := range lists {
			h.OpenTo(clients)
		}
	}
	return ""
}

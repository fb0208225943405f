package routes

import (
	"slices"

	"headgate/gateway/model"
	"headgate/sync/telemetry/traffic"
)

// addVariants fills in what may differ between the backends of a rule.
func (t Table) addVariants(out *Route, hit Hit) {
	served := false
	for _, r := range hit.variants {
		out.Filters, out.Problems = appendNew(out.Filters, appendFilters(nil, hit.host, r)), appendNew(out.Problems, t.problems(hit.host, r))
		out.Policies = appendNew(out.Policies, slices.Clone(r.Policies))
		var weight *uint32
		if r.Variant.Number > 0 {
			weight = &r.Variant.Weight
		}
		for _, b := range r.Backends {
			out.Backends = append(out.Backends, Backend{Upstream: b.Upstream, Peers: t.peers(b.Upstream), Weight: weight})
		}
		if why := t.unavailable(r); why == "" {
			served = true
		} else if out.Unavailable == "" {
			out.Unavailable = why
			out.Invalid = r.Invalid
		}
	}
	out.Partly = served && out.Unavailable != ""
}

// appendNew appends what the list did not have.
func appendNew[T comparable](list, more []T) []T {
	return append(list, slices.DeleteFunc(more, func(one T) bool { return slices.Contains(list, one) })...)
}

// figures are those of all backends. The proxy counts by host name, whatever the listener is.
func (t Table) figures(hit Hit) traffic.Figures {
	var sources []model.Source
	for _, r := range hit.variants {
		if !slices.Contains(sources, r.Source) {
			sources = append(sources, r.Source)
		}
	}
	return t.Traffic(hit.host.Name, sources...)
}

func (t Table) portOf(id model.ListenerID) *model.Port {
	if id == "" || t.Model.Gateways == nil {
		return nil
	}
	for _, port := range t.Model.Gateways.Ports {
		for _, listener := range port.Listeners {
			if listener == id {
				return port
			}
		}
	}
	return nil
}

package routing

import (
	"cmp"
	"slices"
	"time"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// grpcIdleTimeout is how long a gRPC call may be idle. It is long because streams are often idle, and GRPCRoute has no timeout field.
const grpcIdleTimeout = 24 * time.Hour

// RuleDefaults returns the settings of an HTTPRoute or GRPCRoute rule, completed with the defaults for Gateway API. For example,
// uploads are streamed to the backend instead of being buffered.
func (st *Stage) RuleDefaults(p *claim.Path) *claim.Settings {
	// Work on copies, so that the rule's own settings stay unchanged.
	settings := *p.Settings
	var proxying claim.Proxying
	if p.Settings.Proxying != nil {
		proxying = *p.Settings.Proxying
	}
	settings.Proxying = &proxying
	if p.GRPC {
		// Send and Read are nginx's idle timeouts for writing to and reading from the backend.
		proxying.Send = cmp.Or(proxying.Send, grpcIdleTimeout)
		proxying.Read = cmp.Or(proxying.Read, grpcIdleTimeout)
		proxying.MaxBody = new(int64) // 0 means no limit, because the body is the whole stream.
		if proxying.Protocol == model.ProtocolHTTPS || proxying.Protocol == model.ProtocolGRPCS {
			proxying.Protocol = model.ProtocolGRPCS
		} else {
			proxying.Protocol = model.ProtocolGRPC
		}
	}
	// Turn off request buffering, unless the protocol always streams (gRPC) or the rule needs the whole body.
	alwaysStreams := model.Profile{Protocol: proxying.Protocol}.StreamsRequestBody()
	if !alwaysStreams && !needsWholeBody(p) {
		proxying.RequestBuffering = new(false)
	}
	proxying.MaxBody = cmp.Or(proxying.MaxBody, &st.Options.HTTPRouteMaxBodyBytes)
	return &settings
}

// hasCustomReadTimeout reports whether the administrator has set upstreams.readTimeout. Any value other than the default counts, even if
// the flag ExplicitReadTimeout is not set.
func (st *Stage) hasCustomReadTimeout() bool {
	const defaultReadTimeout = time.Minute
	if st.Options.Defaults.ExplicitReadTimeout {
		return true
	}
	read := st.Options.Defaults.Timeouts.Read
	return read != 0 && read != defaultReadTimeout
}

// needsWholeBody reports whether a rule must buffer request bodies, because it retries requests or has a filter that reads the body.
func needsWholeBody(p *claim.Path) bool {
	if d := p.Settings.Delivery; d != nil && d.Retries != nil && d.Retries.Attempts > 0 {
		return true
	}
	readsBody := func(f model.Filter) bool {
		reader, isBodyReader := f.(filter.BodyReader)
		return isBodyReader && reader.ReadsBody()
	}
	return slices.ContainsFunc(p.Filters.List, readsBody) || slices.ContainsFunc(p.Filters.AttachedPolicies().Filters, readsBody)
}

// plainProfile returns the profile, which is the set of nginx proxy directives, of a rule without filters or settings. It finds the
// profile by building a dummy route in the same way as a real route. Only the field GRPC of m matters.
func (st *Stage) plainProfile(m claim.Match) model.Profile {
	r := &model.Route{Profile: st.DefaultProfile, Timeouts: st.Options.Defaults.Timeouts}
	plainPath := &claim.Path{Match: m, Filters: &claim.Filters{}, Settings: &claim.Settings{}}
	builder := &Builder{Stage: st}
	builder.applySettings(r, st.RuleDefaults(plainPath))
	return r.Profile
}

// httpRouteProfile returns the default profile of HTTPRoutes.
func (st *Stage) httpRouteProfile() model.Profile { return st.plainProfile(claim.Match{}) }

// grpcProfile returns the default profile of GRPCRoutes.
func (st *Stage) grpcProfile() model.Profile { return st.plainProfile(claim.Match{GRPC: true}) }

package compose

import (
	"cmp"
	"slices"
	"time"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// grpcSilence is how long a call of a GRPCRoute may send nothing: streams are often idle, and the route has no field for it.
const grpcSilence = 24 * time.Hour

// ruleDefaults lays what users of Gateway API expect under the settings of a rule.
func (b *Builder) ruleDefaults(p *claim.Path) *claim.Settings {
	settings, proxying := *p.Settings, *cmp.Or(p.Settings.Proxying, &claim.Proxying{})
	settings.Proxying = &proxying
	if p.GRPC {
		proxying.Send, proxying.Read = cmp.Or(proxying.Send, grpcSilence), cmp.Or(proxying.Read, grpcSilence)
		proxying.MaxBody = new(int64) // the body is the whole stream
		if proxying.Protocol == model.ProtocolHTTPS || proxying.Protocol == model.ProtocolGRPCS {
			proxying.Protocol = model.ProtocolGRPCS
		} else {
			proxying.Protocol = model.ProtocolGRPC
		}
	}
	if !(model.Profile{Protocol: proxying.Protocol}).Streams() && !needsWholeBody(p) {
		proxying.RequestBuffering = new(false)
	}
	proxying.MaxBody = cmp.Or(proxying.MaxBody, &b.options.RuleMaxBodyBytes)
	return &settings
}

// needsWholeBody reports whether a retry or a filter keeps a rule from passing uploads on as they come.
func needsWholeBody(p *claim.Path) bool {
	if d := p.Settings.Delivery; d != nil && d.Retries != nil && d.Retries.Attempts > 0 {
		return true
	}
	reads := func(f model.Filter) bool {
		reader, is := f.(filter.BodyReader)
		return is && reader.ReadsBody()
	}
	return slices.ContainsFunc(p.Filters.List, reads) || slices.ContainsFunc(p.Filters.OfPolicies().Filters, reads)
}

func (b *Builder) plainProfile(m claim.Match) model.Profile {
	r := &model.Route{Profile: b.profile, Timeouts: b.options.Defaults.Timeouts}
	(&hostBuild{Builder: b}).tune(r, b.ruleDefaults(&claim.Path{Match: m, Filters: &claim.Filters{}, Settings: &claim.Settings{}}))
	return r.Profile
}

// ruleProfile is the profile of an HTTPRoute that asks for nothing.
func (b *Builder) ruleProfile() model.Profile { return b.plainProfile(claim.Match{}) }

// grpcProfile is that of such a GRPCRoute.
func (b *Builder) grpcProfile() model.Profile { return b.plainProfile(claim.Match{GRPC: true}) }

func restrictionsOf(sources []claim.Source) claim.Restrictions {
	for _, source := range sources {
		if r, ok := source.(claim.Restricter); ok {
			return r.Restrictions()
		}
	}
	return claim.Restrictions{}
}

// restricted adds the administrator's access control to the filters of a rule.
func (b *Builder) restricted(own *claim.Filters) *claim.Filters {
	if len(b.restrictions.Checks) == 0 {
		return own
	}
	f := *own
	f.List = slices.Concat(b.restrictions.Checks, own.List)
	return &f
}

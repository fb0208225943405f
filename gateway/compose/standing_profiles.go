package compose

import (
	"headgate/gateway/filter/call"
	"headgate/gateway/filter/delivery"
	"headgate/gateway/model"
)

// wholeCallKiB holds what an HTTP/2 client may send before nginx reads it. A mirror can copy a gRPC call only from memory.
const wholeCallKiB = 65

// forFilters gives the twin of a profile that can run any filter of a rule.
func forFilters(p model.Profile) model.Profile {
	p.Steps, p.Filters, p.Tuning.Headers = true, true, true
	if p.Streams() {
		p.BodyBuffer = max(p.BodyBuffer, wholeCallKiB)
	}
	return p
}

// standingProfiles are in nginx.conf while there is a Gateway, so that no route or filter costs a reload.
func (b *Builder) standingProfiles() []model.Profile {
	h2c, buffered := b.ruleProfile(), b.ruleProfile()
	h2c.Protocol, h2c.RequestUnbuffered = model.ProtocolGRPC, false
	buffered.RequestUnbuffered, buffered.BodyMinutes = false, b.profile.BodyMinutes
	// Those of redirects, and of rules that need the whole body.
	all := append([]model.Profile{forFilters(b.profile), forFilters(buffered)}, supervisedTwins(forFilters(buffered))...)
	for _, p := range []model.Profile{b.ruleProfile(), h2c, b.grpcProfile()} {
		all = append(all, supervisedTwins(forFilters(p))...)
		if all = append(all, forFilters(p)); p != b.profile {
			all = append(all, p)
		}
	}
	return append(all, call.Profiles()...)
}

// modelProfiles gives the profiles of all routes, and the standing ones.
func (b *Builder) modelProfiles() []model.Profile {
	switch c, wanted := &b.profiles, b.gateways.model != nil; {
	case wanted && c.standing == nil:
		c.standing = b.standingProfiles()
		c.use(c.standing)
	case !wanted:
		c.unuse(c.standing)
		c.standing = nil
	}
	// Policies make calls over TLS without a Gateway, too.
	if wanted := len(model.SharedWith(delivery.TLSPrefix, b.sharedValues.sorted())) > 0; wanted && b.profiles.verified == nil {
		b.profiles.verified = []model.Profile{call.VerifiedProfile()}
		b.profiles.use(b.profiles.verified)
	} else if !wanted {
		b.profiles.unuse(b.profiles.verified)
		b.profiles.verified = nil
	}
	return b.profiles.sorted()
}

package routing

import (
	"cmp"
	"time"

	"headgate/gateway/filter/delivery"
	"headgate/gateway/model"
)

// longestSilence is as long as nginx's timers can be.
const longestSilence = 24 * 24 * time.Hour

// addDelivery gives a route its deadlines, retries, session and pushed TLS.
func (h *Builder) addDelivery(c *ClaimedPath, r *model.Route) {
	settings := c.Path.Settings
	d := settings.Delivery
	if d == nil && !settings.Patient || r.Elsewhere() {
		return
	}
	if settings.Patient {
		silence := longestSilence
		if d != nil {
			silence = min(silence, cmp.Or(d.Try, d.Request, silence)+time.Second) // the deadline comes first
		}
		r.Timeouts.Send = max(r.Timeouts.Send, silence)
		r.Timeouts.Read = max(r.Timeouts.Read, silence)
	}
	if d != nil {
		r.Filters = append(r.Filters, delivery.New(h.Env(c, r), d))
		r.Profile = supervised(r.Profile)
	}
}

// supervised returns the twin of a profile for routes with a Delivery. nginx itself must not retry answers there.
func supervised(p model.Profile) model.Profile {
	const unanswered = model.RetryError | model.RetryTimeout
	if p.RetryOn != 0 {
		p.RetryOn = usualAsZero(cmp.Or(p.RetryOn&(unanswered|model.RetryNever), model.RetryNever), unanswered)
	}
	p.Supervised = true
	return p
}

// supervisedTwins returns that twin of a profile in the clear, and the same over TLS.
func supervisedTwins(p model.Profile) []model.Profile {
	secured := p
	secured.Protocol = model.ProtocolHTTPS
	if p.Protocol == model.ProtocolGRPC {
		secured.Protocol = model.ProtocolGRPCS
	}
	return []model.Profile{supervised(p), supervised(secured)}
}

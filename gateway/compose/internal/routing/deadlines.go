package routing

import (
	"cmp"
	"time"

	"headgate/gateway/filter/delivery"
	"headgate/gateway/model"
)

// maxIdleTimeout is about the longest timeout that nginx's timers support.
const longestSilence = 24 * 24 * time.Hour

// addDelivery applies a model.Delivery to a route: the Gateway API settings for deadlines, retries, session persistence and backend TLS.
func (h *Builder) addDelivery(c *ClaimedPath, r *model.Route) {
	settings := c.Path.Settings
	d := settings.Delivery
	if d == nil && !settings.Patient || r.Elsewhere() { // There is nothing to apply, or the route only redirects.
		return
	}
	// Raise nginx's idle timeouts, so that they do not end a request before its deadline.
	if settings.Patient {
		silence := longestSilence
		if d != nil {
			silence = min(silence, cmp.Or(d.Try, d.Request, silence)+time.Second) // The extra second lets the deadline expire first.
		}
		r.Timeouts.Send = max(r.Timeouts.Send, silence)
		r.Timeouts.Read = max(r.Timeouts.Read, silence)
	}
	if d != nil {
		r.Filters = append(r.Filters, delivery.New(h.Env(c, r), d))
		r.Profile = supervised(r.Profile)
	}
}

// supervisedProfile returns the variant of an nginx profile for routes with a Delivery. The Delivery decides whether to retry a
// response, so nginx itself may retry only errors and timeouts.
func supervised(p model.Profile) model.Profile {
	const unanswered = model.RetryError | model.RetryTimeout
	if p.RetryOn != 0 {
		p.RetryOn = usualAsZero(cmp.Or(p.RetryOn&(unanswered|model.RetryNever), model.RetryNever), unanswered)
	}
	p.Supervised = true
	return p
}

// supervisedProfiles returns that variant twice: for cleartext backends, and for TLS backends.
func supervisedTwins(p model.Profile) []model.Profile {
	secured := p
	secured.Protocol = model.ProtocolHTTPS
	if p.Protocol == model.ProtocolGRPC {
		secured.Protocol = model.ProtocolGRPCS
	}
	return []model.Profile{supervised(p), supervised(secured)}
}

package routing

import (
	"cmp"
	"time"

	"headgate/gateway/filter/delivery"
	"headgate/gateway/model"
)

// maxIdleTimeout is about the longest timeout that nginx's timers support.
const maxIdleTimeout = 24 * 24 * time.Hour

// addDelivery applies a model.Delivery to a route: the Gateway API settings for deadlines, retries, session persistence and backend TLS.
func (h *Builder) addDelivery(c *ClaimedPath, r *model.Route) {
	settings := c.Path.Settings
	d := settings.Delivery
	// NoIdleTimeout is set if only the rule's own deadlines, if any, may limit the wait for the backend.
	if d == nil && !settings.NoIdleTimeout || r.RespondsItself() { // There is nothing to apply, or the route only redirects.
		return
	}
	// Raise nginx's idle timeouts, so that they do not end a request before its deadline: that of one try, or else of the whole request.
	if settings.NoIdleTimeout {
		idleTimeout := maxIdleTimeout
		if d != nil {
			idleTimeout = min(idleTimeout, cmp.Or(d.Try, d.Request, idleTimeout)+time.Second) // The extra second lets the deadline expire first.
		}
		r.Timeouts.Send = max(r.Timeouts.Send, idleTimeout)
		r.Timeouts.Read = max(r.Timeouts.Read, idleTimeout)
	}
	if d != nil {
		r.Filters = append(r.Filters, delivery.New(h.Env(c, r), d))
		r.Profile = supervisedProfile(r.Profile)
	}
}

// supervisedProfile returns the variant of an nginx profile for routes with a Delivery. The Delivery decides whether to retry a
// response, so nginx itself may retry only errors and timeouts.
func supervisedProfile(p model.Profile) model.Profile {
	const noResponse = model.RetryError | model.RetryTimeout
	if p.RetryOn != 0 { // RetryOn is a bit set. 0 stands for the default, which is noResponse.
		remaining := p.RetryOn & (noResponse | model.RetryNever)
		if remaining == 0 { // Only status codes were listed.
			remaining = model.RetryNever
		}
		p.RetryOn = zeroIfDefault(remaining, noResponse)
	}
	p.Supervised = true
	return p
}

// supervisedProfiles returns that variant twice: for cleartext backends, and for TLS backends.
func supervisedProfiles(p model.Profile) []model.Profile {
	secured := p
	secured.Protocol = model.ProtocolHTTPS
	if p.Protocol == model.ProtocolGRPC {
		secured.Protocol = model.ProtocolGRPCS
	}
	return []model.Profile{supervisedProfile(p), supervisedProfile(secured)}
}

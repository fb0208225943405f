package compose

import (
	"cmp"
	"time"

	"headgate/gateway/claim"
	"headgate/gateway/filter/delivery"
	"headgate/gateway/model"
)

// longestSilence is as long as nginx's timers can be.
const longestSilence = 24 * 24 * time.Hour

// addDelivery gives a route its deadlines, retries, session and pushed TLS.
func (h *hostBuild) addDelivery(c *candidate, r *model.Route) {
	settings := c.path.Settings
	d := settings.Delivery
	if d == nil && !settings.Patient || r.Elsewhere() {
		return
	}
	if settings.Patient {
		silence := longestSilence
		if d != nil {
			silence = min(silence, cmp.Or(d.Try, d.Request, silence)+time.Second) // the deadline comes first
		}
		r.Timeouts.Send, r.Timeouts.Read = max(r.Timeouts.Send, silence), max(r.Timeouts.Read, silence)
	}
	if d != nil {
		r.Filters, r.Profile = append(r.Filters, delivery.New(h.env(c, r), d)), supervised(r.Profile)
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
	if secured.Protocol = model.ProtocolHTTPS; p.Protocol == model.ProtocolGRPC {
		secured.Protocol = model.ProtocolGRPCS
	}
	return []model.Profile{supervised(p), supervised(secured)}
}

// deliveryBytes bounds what the Delivery filters of some paths take of the proxy's memory, and those of their TLS settings that are not
// in seen yet.
func deliveryBytes(paths []claim.Path, seen map[model.BackendTLSID]bool) (filters, tls int64) {
	const perFilter, perNames = 1024, 2048
	count := func(d *model.Delivery) {
		if d == nil {
			return
		}
		filters += perFilter
		if t := d.TLS; t != nil && !seen[t.ID] {
			seen[t.ID] = true
			tls += int64(perNames + len(t.CA) + len(t.Certificate) + len(t.Key))
		}
	}
	for i := range paths {
		p := &paths[i]
		count(p.Settings.Delivery)
		for _, to := range p.Filters.Callees {
			count(to.Settings.Delivery)
		}
	}
	return filters, tls
}

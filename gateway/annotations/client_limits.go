package annotations

import (
	"fmt"
	"net/netip"

	"headgate/gateway/claim"
	"headgate/gateway/model"
)

// ClientLimits holds the annotations that begin with "limit-".
type ClientLimits struct {
	model.ClientLimits
	Allow, Whitelist []netip.Prefix
}

func (v *Values) clientLimits() *ClientLimits {
	if v.ClientLimits == nil {
		v.ClientLimits = &ClientLimits{ClientLimits: model.ClientLimits{BurstMultiplier: 5}}
	}
	return v.ClientLimits
}

func (l *ClientLimits) counts() bool { return l.PerSecond+l.PerMinute+l.InFlight > 0 }

// Claim puts the annotations together. It returns nil if they limit nothing.
func (l *ClientLimits) Claim() *claim.ClientLimits {
	if l == nil || !l.counts() && l.BytesPerSecond == 0 {
		return nil
	}
	out := &claim.ClientLimits{ClientLimits: l.ClientLimits}
	if l.Allow != nil || l.Whitelist != nil {
		out.Allowlist = (&SourceRanges{Allow: l.Allow, Whitelist: l.Whitelist}).Clients()
	}
	return out
}

func clientLimit(name, doc, example string, set func(*ClientLimits, int)) Annotation {
	const most = 10_000_000
	return Annotation{
		Name: name, Doc: doc, Values: numberValues(0, most), Default: "0 (none)", Example: example, Risk: Low, Scope: Paths, lenient: true,
		parse: inNumbers(0, most, func(v *Values, n int) { set(v.clientLimits(), n) }),
	}
}

const countedTogether = " All paths of the Ingress and all workers of an edge host count together."

func limitRPS() Annotation {
	return clientLimit("limit-rps", "Requests per second from one client address; more get 503 (limitReqStatusCode)."+countedTogether, "10",
		func(l *ClientLimits, n int) { l.PerSecond = n })
}

func limitRPM() Annotation {
	return clientLimit("limit-rpm", "Requests per minute from one client address; more get 503 (limitReqStatusCode)."+countedTogether, "300",
		func(l *ClientLimits, n int) { l.PerMinute = n })
}

func limitConnections() Annotation {
	return clientLimit("limit-connections", "Requests in flight from one client address; more get 503 (limitConnStatusCode). Each HTTP/2 stream counts, "+
		"and an idle connection does not."+countedTogether, "20", func(l *ClientLimits, n int) { l.InFlight = n })
}

func limitBurstMultiplier() Annotation {
	a := clientLimit("limit-burst-multiplier", "A client may be ahead of limit-rps and limit-rpm by this many times the limit. These requests are not delayed.", "2",
		func(l *ClientLimits, n int) { l.BurstMultiplier = n })
	a.Default = "5"
	return a
}

func limitRate() Annotation {
	return clientLimit("limit-rate", `KiB per second at which each response is sent. As in ingress-nginx, it needs proxy-buffering: "on".`, "512",
		func(l *ClientLimits, n int) { l.BytesPerSecond = int64(n) << 10 })
}

func limitRateAfter() Annotation {
	a := clientLimit("limit-rate-after", "KiB of each response that are sent before limit-rate applies.", "1024",
		func(l *ClientLimits, n int) { l.AfterBytes = int64(n) << 10 })
	a.needs = "limit-rate"
	return a
}

func limitAllowlist() Annotation {
	return Annotation{
		Name: "limit-allowlist", Doc: "Client addresses to which limit-rps, limit-rpm and limit-connections do not apply.",
		Values:  fmt.Sprintf("networks and addresses with commas between them, at most %d", maxNetworks),
		Default: "none", Example: "10.0.0.0/8, 192.0.2.7", Risk: Low, Scope: Paths, lenient: true,
		parse: parsedBy(parseNetworks, func(v *Values, list []netip.Prefix) { v.clientLimits().Allow = list }),
		idle: func(v *Values) string {
			if v.ClientLimits != nil && !v.ClientLimits.counts() {
				return "there is no limit; add limit-rps, limit-rpm or limit-connections"
			}
			return ""
		},
	}
}

func limitWhitelist() Annotation {
	a := limitAllowlist()
	a.Name, a.Doc = "limit-whitelist", "The older name of limit-allowlist, which takes precedence."
	a.parse = parsedBy(parseNetworks, func(v *Values, list []netip.Prefix) { v.clientLimits().Whitelist = list })
	return a
}

package ratelimit

import (
	"fmt"
	"net/netip"

	"headgate/gateway/annotations"
	"headgate/gateway/filter"
)

// settings hold the annotations that begin with "limit-".
type settings struct {
	Filter
	annotations.SourceRanges
}

func (s *settings) counts() bool { return s.PerSecond+s.PerMinute+s.InFlight > 0 }

func fromIngress(in *filter.Ingress) {
	s := annotations.Get[settings](in.Values)
	if s.Allow != nil || s.Whitelist != nil {
		s.Allowlist = s.Clients()
		if s.Allowlist == nil { // the list covers every address, so no client is counted
			s.PerSecond, s.PerMinute, s.InFlight = 0, 0, 0
		}
	}
	if !s.counts() && s.BytesPerSecond == 0 {
		return
	}
	s.RateStatus = in.LimitRateStatus
	s.InFlightStatus = in.LimitInFlightStatus
	s.Group = in.LimitForGroup && s.PerSecond+s.PerMinute > 0
	in.Add(s.Filter)
}

func family() []annotations.Annotation {
	const together = " All paths of the Ingress and all workers of an edge host count together."
	const inGroup = together + " With limitScope: group, so do all hosts."
	burst := limit("limit-burst-multiplier", "A client may be ahead of limit-rps and limit-rpm by this many times the limit. These requests are not delayed.", "2",
		func(s *settings, n int) { s.BurstMultiplier = n })
	after := limit("limit-rate-after", "KiB of each response that are sent before limit-rate applies.", "1024",
		func(s *settings, n int) { s.AfterBytes = int64(n) << 10 })
	burst.Default = "5"
	after.Needs = "limit-rate"
	return annotations.Family(settings{Filter: Filter{BurstMultiplier: 5}}, []annotations.Of[settings]{
		limit("limit-rps", "Requests per second from one client address; more get 503 (limitReqStatusCode)."+inGroup, "10",
			func(s *settings, n int) { s.PerSecond = n }),
		limit("limit-rpm", "Requests per minute from one client address; more get 503 (limitReqStatusCode)."+inGroup, "300",
			func(s *settings, n int) { s.PerMinute = n }),
		limit("limit-connections", "Requests in flight from one client address; more get 503 (limitConnStatusCode). Each HTTP/2 stream counts, "+
			"and an idle connection does not."+together, "20", func(s *settings, n int) { s.InFlight = n }),
		limit("limit-rate", `KiB per second at which each response is sent. As in ingress-nginx, it needs proxy-buffering: "on".`, "512",
			func(s *settings, n int) { s.BytesPerSecond = int64(n) << 10 }),
		burst, after,
		exemption("limit-allowlist", "Client addresses to which limit-rps, limit-rpm and limit-connections do not apply.",
			func(s *settings, list []netip.Prefix) { s.Allow = list }),
		exemption("limit-whitelist", "The older name of limit-allowlist, which takes precedence.",
			func(s *settings, list []netip.Prefix) { s.Whitelist = list }),
	})
}

func limit(name, doc, example string, set func(*settings, int)) annotations.Of[settings] {
	const most = 10_000_000
	return annotations.Of[settings]{
		Name: name, Doc: doc, Values: annotations.NumberValues(0, most), Default: "0 (none)", Example: example, Risk: annotations.Low, Lenient: true,
		Parse: annotations.Number(0, most, set),
	}
}

func exemption(name, doc string, set func(*settings, []netip.Prefix)) annotations.Of[settings] {
	return annotations.Of[settings]{
		Name: name, Doc: doc, Values: fmt.Sprintf("networks and addresses with commas between them, at most %d", annotations.MaxNetworks),
		Default: "none", Example: "10.0.0.0/8, 192.0.2.7", Risk: annotations.Low, Lenient: true,
		Parse: annotations.ParsedBy(annotations.ParseNetworks, set),
		Idle:  annotations.IdleIf("there is no limit; add limit-rps, limit-rpm or limit-connections", func(s *settings) bool { return !s.counts() }),
	}
}

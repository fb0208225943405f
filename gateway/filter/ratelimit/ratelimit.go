// Package ratelimit implements the annotations that limit each client IP: its request rate, its concurrent requests and its
// bandwidth.
package ratelimit

import (
	"strconv"

	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// Kind describes the filter.
func Kind() filter.Kind {
	return filter.Kind{
		Zero: Filter{}, Access: filter.Restricts, Module: "ratelimit.handler", Skippable: true, Ignored: []string{"zone", "rateStatus", "inFlightStatus"},
		Annotations: family(), Ingress: fromIngress,
		Proofs: []filter.Proof{
			{Names: "limit-whitelist", Test: "TestGoldens"},
			{Names: "limit-connections", Test: "TestLimitConnections", Difference: "Counted for each edge host."},
			{Names: "limit-rate*", Test: "TestLimitRate"},
			{Names: "*", Test: "TestClientLimits", Difference: "Counted for each edge host, or for the group (limitScope)."},
		},
	}
}

// Filter holds the limits of a route. A limit of 0 is none.
type Filter struct {
	// Zone names the counters; routes with the same one count together. It has 16 hex digits.
	Zone      string `json:"zone" show:"plain"`
	PerSecond int    `json:"perSecond,omitzero"`
	PerMinute int    `json:"perMinute,omitzero"`
	// BurstMultiplier times a rate is how many requests beyond the first may come at once.
	BurstMultiplier int `json:"burst,omitzero"`
	InFlight        int `json:"inFlight,omitzero"`
	// Group has the hosts of the group count the rates together.
	Group bool `json:"group,omitzero"`
	// RateStatus and InFlightStatus answer requests over a limit; 0 means 503.
	RateStatus     int `json:"rateStatus,omitzero"`
	InFlightStatus int `json:"inFlightStatus,omitzero"`
	// BytesPerSecond slows each response down, once AfterBytes of it were sent. It needs Profile.Buffering.
	BytesPerSecond int64 `json:"bytesPerSecond,omitzero"`
	AfterBytes     int64 `json:"afterBytes,omitzero"`
	// Exempt names Allowlist, the clients that are not counted.
	Exempt    string         `json:"exempt,omitzero" show:"plain"`
	Allowlist *model.Clients `json:"-"`
}

func (Filter) Kind() string   { return "limits" }
func (Filter) Optional() bool { return true }

func (f Filter) Resolve(env *filter.Env) (filter.Filter, error) {
	const zoneDigits = 16
	f.Zone, f.Exempt = filter.Hash([]byte(env.Claim.Key().String()))[:zoneDigits], env.ShareClients(f.Allowlist)
	if f.BytesPerSecond > 0 && !env.Route.Profile.Buffering {
		setting := env.Claim.Object.Setting("limit-rate")
		env.Warn(setting, problem.UnusedAnnotation,
			setting.Title+` has no effect: nginx can only slow down a response that it buffers; set proxy-buffering to "on"`)
		f.BytesPerSecond, f.AfterBytes = 0, 0
	}
	return f, nil
}

func (f Filter) Describe() filter.Settings {
	kib := func(bytes int64) string { return strconv.FormatFloat(float64(bytes)/1024, 'f', -1, 64) }
	scope := "host"
	if f.Group {
		scope = "group"
	}
	return filter.Settings{}.
		Add("limit-rps", strconv.Itoa(f.PerSecond), "0").
		Add("limit-rpm", strconv.Itoa(f.PerMinute), "0").
		Add("limit-burst-multiplier", strconv.Itoa(f.BurstMultiplier), "5").
		Add("limit-connections", strconv.Itoa(f.InFlight), "0").
		Add("limitScope", scope, "host").
		Add("limitReqStatusCode", filter.Number(f.RateStatus, "503"), "503").
		Add("limitConnStatusCode", filter.Number(f.InFlightStatus, "503"), "503").
		Add("limit-rate", kib(f.BytesPerSecond), "0").
		Add("limit-rate-after", kib(f.AfterBytes), "0").
		Add("limit-allowlist", f.Exempt, "").
		Derived("counters of the limits", f.Zone)
}

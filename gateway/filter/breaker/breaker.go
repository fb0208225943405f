// Package breaker implements the EdgePolicy block "breaker", a circuit breaker. It stops sending requests to a backend while too many
// of them fail.
package breaker

import (
	"strconv"
	"strings"
	"time"

	"headgate/gateway/filter"
	"headgate/gateway/problem"
)

// Kind returns the filter's registration: its Go type, the Lua module that runs it, and the reader of its EdgePolicy block.
func Kind() filter.Kind {
	return filter.Kind{
		Prototype:            Filter{},
		Access:               filter.NeverRestricts,
		Module:               "breaker.handler",
		SkippableInAuthCalls: true,
		Policy:               filter.ReadsBlock("breaker", readBlock),
	}
}

// Spec is the block as users write it.
type Spec struct {
	Failures    string `json:"failures" setting:"breaker.failures" default:"50%" doc:"The share of failed requests that opens the breaker. A request fails with a status of 500 or more, a broken connection or a time-out."`
	Window      string `json:"window" syntax:"duration" setting:"breaker.window" default:"10s" doc:"The time window over which the share of failed requests is measured."`
	MinRequests int    `json:"minRequests" setting:"breaker.minRequests" default:"10" doc:"The minimum number of requests in the window before the breaker can open."`
	Pause       string `json:"pause" syntax:"duration" setting:"breaker.pause" default:"30s" doc:"How long an open breaker returns 503. After that, one trial request is let through. If it succeeds, the breaker closes. Otherwise another pause begins."`
}

func (Spec) Doc() string {
	return "A circuit breaker for each Service port of the routes. Each edge host decides for itself."
}

// Filter holds the settings of a route's breaker.
type Filter struct {
	filter.Origin
	Percent     int   `json:"percent"`
	WindowMs    int64 `json:"windowMs"`
	MinRequests int   `json:"minRequests"`
	PauseMs     int64 `json:"pauseMs"`
}

const (
	maxWindow      = 5 * time.Minute
	maxPause       = time.Hour
	maxMinRequests = 1_000_000
)

func readBlock(b *filter.Block, spec *Spec) {
	digits, isPercentage := strings.CutSuffix(spec.Failures, "%")
	percent, err := strconv.Atoi(digits)
	inRange := percent >= 1 && percent <= 100
	if !isPercentage || err != nil || !inRange {
		b.Refuse(".failures", "%s is not a share; write a whole number from 1%% to 100%%", problem.Quote(spec.Failures))
	}
	if spec.MinRequests < 1 || spec.MinRequests > maxMinRequests {
		b.Refuse(".minRequests", "%d is out of range; write from 1 to %d", spec.MinRequests, maxMinRequests)
	}
	b.Add(Filter{
		Origin: b.Origin, Percent: percent, MinRequests: spec.MinRequests,
		WindowMs: readMilliseconds(b, ".window", spec.Window, maxWindow), PauseMs: readMilliseconds(b, ".pause", spec.Pause, maxPause),
	})
}

func readMilliseconds(b *filter.Block, field, text string, maxDuration time.Duration) int64 {
	if text == "" { // b.Duration would accept "" and return 0
		b.Refuse(field, "it is empty; write a time such as 10s, or remove the field")
	}
	return b.Duration(field, text, time.Second, maxDuration).Milliseconds()
}

func (Filter) Kind() string { return "breaker" }

func (Filter) Optional() bool { return true }

func (f Filter) Describe() filter.Settings {
	written := Spec{
		Failures: strconv.Itoa(f.Percent) + "%", MinRequests: f.MinRequests,
		Window: filter.Milliseconds(f.WindowMs), Pause: filter.Milliseconds(f.PauseMs),
	}
	return append(filter.Settings{{Name: "breaker", Value: "of " + f.Policy}}, filter.DescribeFields(written)...)
}

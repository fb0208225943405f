package model

import "time"

// Tracing says which requests the proxy records for export as spans.
type Tracing struct {
	Enabled bool `json:"Enabled"`
	// AllRoutes traces every route, and TrustIncoming trusts the client's traceparent header. A RouteTrace can override both.
	AllRoutes     bool `json:"AllRoutes"`
	TrustIncoming bool `json:"TrustIncoming"`
	// ParentBased follows the sampled flag of a trusted traceparent.
	ParentBased bool `json:"ParentBased"`
	// PropagateUnsampled also gives a traceparent to requests that have none and are not sampled.
	PropagateUnsampled bool `json:"PropagateUnsampled"`
	// PerMillion is the sampling rate for requests that ParentBased does not decide.
	PerMillion int `json:"PerMillion"`
	// Errors also records failed requests, and Slow also records requests that take that long. A Slow of 0 disables the latter.
	Errors bool          `json:"Errors"`
	Slow   time.Duration `json:"Slow"`
	// MaxPerSecond limits the requests that are recorded beyond the sampling rate, per worker, namespace and reason.
	MaxPerSecond int `json:"MaxPerSecond"`
}

// RouteTrace overrides the Tracing settings for one route. It can turn on trust in the incoming traceparent, but not turn it off.
// The newtrace filter does that, because it must also work while tracing is disabled.
type RouteTrace struct {
	// At most one of On and Off is set.
	On, Off bool
	Trust   bool
	// Name is the name of the request's span, and may contain variables. "" means the default.
	Name string
}

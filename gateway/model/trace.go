package model

import "time"

// Tracing says which requests the proxy records for export as spans.
type Tracing struct {
	Enabled bool `json:"Enabled"`
	// AllRoutes and TrustIncoming hold where RouteTrace says nothing.
	AllRoutes     bool `json:"AllRoutes"`
	TrustIncoming bool `json:"TrustIncoming"`
	// ParentBased follows the sampled flag of a trusted traceparent.
	ParentBased bool `json:"ParentBased"`
	// PropagateUnsampled also gives a traceparent to requests that have none and are not sampled.
	PropagateUnsampled bool `json:"PropagateUnsampled"`
	// PerMillion is the share of the other requests that is sampled.
	PerMillion int `json:"PerMillion"`
	// Errors and Slow select requests at their end; a Slow of 0 selects none.
	Errors bool          `json:"Errors"`
	Slow   time.Duration `json:"Slow"`
	// MaxPerSecond bounds what is recorded beyond the share, for each worker, namespace and reason.
	MaxPerSecond int `json:"MaxPerSecond"`
}

// RouteTrace is where a route differs from Tracing. Distrust is the filter of package newtrace, which also works while tracing is off.
type RouteTrace struct {
	// At most one of On and Off is set.
	On, Off bool
	Trust   bool
	// Name is that of the request's span, and may hold variables; "" means the default.
	Name string
}

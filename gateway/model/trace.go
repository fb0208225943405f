package model

import "time"

// Tracing says which requests the proxy records for export as spans.
type Tracing struct {
	Enabled bool
	// AllRoutes and TrustIncoming hold where RouteTrace says nothing.
	AllRoutes, TrustIncoming bool
	// ParentBased follows the sampled flag of a trusted traceparent.
	ParentBased bool
	// PropagateUnsampled also gives a traceparent to requests that have none and are not sampled.
	PropagateUnsampled bool
	// PerMillion is the share of the other requests that is sampled.
	PerMillion int
	// Errors and Slow select requests at their end; a Slow of 0 selects none.
	Errors bool
	Slow   time.Duration
	// MaxPerSecond bounds what is recorded beyond the share, for each worker, namespace and reason.
	MaxPerSecond int
}

// RouteTrace is where a route differs from Tracing. Distrust is the filter of package newtrace, which also works while tracing is off.
type RouteTrace struct {
	// At most one of On and Off is set.
	On, Off bool
	Trust   bool
	// Name is that of the request's span, and may hold variables; "" means the default.
	Name string
}

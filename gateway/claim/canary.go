package claim

import "headgate/gateway/model"

// Canary marks a claim that serves no path itself. Its backends get some requests of the same paths of other claims in its namespace.
type Canary struct {
	model.CanaryRule
	// IgnoreSessions neither inherits the sticky cookie of the main path nor keeps clients on the canary.
	IgnoreSessions bool
	// Guarded is set if the object asks for access control, which only the main path can have.
	Guarded bool
	// Restricted is set if a snippet asks for it. The canary then gets no requests of a path that is open to all.
	Restricted bool
}

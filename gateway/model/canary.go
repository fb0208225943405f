package model

// Canaries is the step that sends some requests of a route to other upstreams. A sticky session decides first, then the header and
// the cookie of each canary in order, then the weights. A canary without peers is skipped.
type Canaries struct {
	List []Canary
	// Session is the name of the route's sticky cookie, or "". A value without a mark keeps the client on the route's own backend.
	Session string `json:",omitzero"`
}

// Kind implements Step.
func (Canaries) Kind() string { return "canary" }

// Canary is one alternative to the backend of a route.
type Canary struct {
	CanaryRule
	Upstream UpstreamID
	// Session is the name of the upstream's sticky cookie, and Mark its Cookie.Mark. Both are "" if sessions do not stay.
	Session, Mark string `json:",omitzero"`
	Source        Source
}

// CanaryRule says which requests a canary gets.
type CanaryRule struct {
	// Header selects the canary if it equals Value or matches Pattern, a PCRE. Without both it may say "always" or "never".
	Header, Value, Pattern string `json:",omitzero"`
	// Cookie may say "always" or "never".
	Cookie string `json:",omitzero"`
	// Weight out of Total is the share of the remaining requests. Shares that add up to more than 1 are scaled down.
	Weight, Total int
}

func (Canaries) optional() {}

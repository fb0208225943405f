package claim

// Canary marks a claim that serves no path itself. Its backends get some requests of the same paths of other claims in its namespace.
type Canary struct {
	CanaryRule
	// IgnoreSessions neither inherits the sticky cookie of the main path nor keeps clients on the canary.
	IgnoreSessions bool
	// Guarded is set if the object asks for access control, which only the main path can have.
	Guarded bool
	// Restricted is set if a snippet asks for it. The canary then gets no requests of a path that is open to all.
	Restricted bool
}

// CanaryRule says which requests a canary gets. It is pushed as a part of the filter of package canary.
type CanaryRule struct {
	// Header selects the canary if it equals Value or matches Pattern, a PCRE. Without both it may say "always" or "never".
	Header  string `json:"header,omitzero" show:"plain"`
	Value   string `json:"value,omitzero" show:"value"`
	Pattern string `json:"pattern,omitzero"`
	// Cookie may say "always" or "never".
	Cookie string `json:"cookie,omitzero" show:"plain"`
	// Weight out of Total is the share of the remaining requests. Shares that add up to more than 1 are scaled down.
	Weight int `json:"weight"`
	Total  int `json:"total"`
}

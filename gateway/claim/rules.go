package claim

import "headgate/gateway/model"

// Rules are what snippets became. gateway/compose adds the path of each route to the embedded step.
type Rules struct {
	model.Rules
	Tuning model.Tuning
	// Statuses have error pages, and Intercept says whether the errors of peers get them.
	Statuses  []int
	Intercept model.Toggle
	// HostWide names the field of a restriction that its author may expect to hold for the whole host, or is "".
	HostWide string
}

// Pattern is a regular expression outside of a path, which the proxy must accept before the claim is served.
type Pattern struct {
	Text, Field string
}

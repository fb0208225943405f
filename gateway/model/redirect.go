package model

// Redirect is the step that answers every request with a redirect. Its route needs no backend.
type Redirect struct {
	Status int
	// To is a URL or a path, and may contain Captures.
	To Template
	// Relative sends a path as it is, without the scheme and host of the request.
	Relative bool
	// Host is set instead of To where only the host of the URL changes.
	Host HostName
	// URL is set instead of both where any parts of the URL change.
	URL *URLChange `json:",omitzero"`
}

// Kind implements Step.
func (Redirect) Kind() string { return "redirect" }

// Captures lists the variables of a Template that stand for the groups of the route's regular expression.
func Captures() []string { return []string{"1", "2", "3", "4", "5", "6", "7", "8", "9"} }

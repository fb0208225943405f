package claim

// Mirror asks for a copy of each request.
type Mirror struct {
	URL    *URL
	Host   string // "" is the host of the URL
	NoBody bool
}

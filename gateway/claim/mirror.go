package claim

import "headgate/gateway/model"

// Mirror asks for a copy of each request.
type Mirror struct {
	URL    *URL
	Host   string // "" is the host of the URL
	NoBody bool
}

// Copy asks for copies of requests to a backend. gateway/compose adds To to the embedded settings.
type Copy struct {
	model.Copy
	Callee
}

// Callee is a backend that the proxy sends requests of its own to.
type Callee struct {
	Backend Backend
	// Settings give protocol and TLS. HTTP2 asks for that version whatever they say.
	Settings *Settings
	HTTP2    bool
}

package model

// Remote is a resolved URL to which the proxy sends its own requests, such as the URL of an authentication server.
type Remote struct {
	// Upstream is "" if the URL points back at this gateway. The request then goes directly to the backend of the matching route.
	Upstream UpstreamID
	// Class is the Ingress class in which that route is looked up. It is set if the URL's host resolves to the address of a specific class.
	// If it is nil, the class of the client's request is used.
	Class *ClassName
	TLS   bool
	// Host is the Host header and the TLS server name; "" is the host of the client's request.
	Host string
	// Target is the path and query.
	Target Template
}

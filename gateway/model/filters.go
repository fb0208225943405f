package model

// HeaderAction is what a HeaderEdit does.
type HeaderAction string

// The actions on a header.
const (
	SetHeader    HeaderAction = "set"
	AddHeader    HeaderAction = "add"
	RemoveHeader HeaderAction = "remove"
)

// HeaderEdit changes one header. The name is a token, and the value is literal text without control characters.
type HeaderEdit struct {
	Action      HeaderAction
	Name, Value string
}

// PathChange replaces the path of a request, or its beginning.
type PathChange struct {
	// To is percent-encoded.
	To string
	// KeepRest appends what follows Prefix in the request. Prefix is decoded; neither it nor To ends in a slash then.
	KeepRest bool   `json:",omitzero"`
	Prefix   string `json:",omitzero"`
}

// URLChange makes a URL of that of the request. A zero field keeps that part, and the query is always kept.
type URLChange struct {
	Scheme Scheme   `json:",omitzero"`
	Host   HostName `json:",omitzero"`
	// Port 0 is the usual port of Scheme, or without one the port of the listener.
	Port uint16      `json:",omitzero"`
	Path *PathChange `json:",omitzero"`
}

// Rewrite is the step that changes the path that the peer is asked for.
type Rewrite struct {
	Path PathChange
}

// Kind implements Step.
func (Rewrite) Kind() string { return "rewrite" }

// Callee is a backend that the proxy sends requests of its own to.
type Callee struct {
	Upstream UpstreamID
	HTTP2    bool         `json:",omitzero"`
	TLS      BackendTLSID `json:",omitzero"`
}

// Profile gives the profile through which nginx passes the requests on. HTTP/1.1 in the clear needs none.
func (c Callee) Profile() (p Profile, needed bool) {
	const headKiB = 32 // authentication servers answer with large cookies and tokens
	p = Profile{Calls: true, Protocol: ProtocolHTTPS, Supervised: c.TLS != "", RequestUnbuffered: true, BodyClass: BodyUnlimited, BufferSize: headKiB}
	switch {
	case c.HTTP2 && p.Supervised:
		p.Protocol = ProtocolGRPCS
	case c.HTTP2:
		p.Protocol = ProtocolGRPC
	}
	return p, c.HTTP2 || p.Supervised
}

// Stage says how far a request has been changed when a Callee gets to see it.
type Stage struct {
	// Edits is how many of RequestHeaders.Edits come first.
	Edits int `json:",omitzero"`
	// Path is nil for the path of the client.
	Path *PathChange `json:",omitzero"`
}

// Copy sends Numerator of Denominator requests to a backend, too.
type Copy struct {
	To Callee
	Stage
	Numerator, Denominator int32
}

// ExtAuthz is the step that asks servers about each request, in the protocols of Envoy's filter of that name. All must admit it.
type ExtAuthz struct {
	Checks []AuthzCheck
}

// Kind implements Step.
func (ExtAuthz) Kind() string { return "ext_authz" }

// AuthzCheck asks one server.
type AuthzCheck struct {
	To Callee
	Stage
	GRPC bool `json:",omitzero"`
	// Prefix goes before the path over HTTP. It is percent-encoded and does not end in a slash.
	Prefix string `json:",omitzero"`
	// Headers are sent to the server, and ResponseHeaders copied from its answer over HTTP. They are in lower case; none means all.
	Headers         []string `json:",omitzero"`
	ResponseHeaders []string `json:",omitzero"`
	// MaxBodyBytes is 0 if the body is not sent. Otherwise a larger one is refused.
	MaxBodyBytes int `json:",omitzero"`
}

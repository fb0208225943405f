package claim

import (
	"strconv"
	"strings"

	"headgate/gateway/model"
)

// Host holds the paths that one claim has for a host name.
type Host struct {
	model.HostKey
	Paths []Path
	// Fallback serves what no path of the host matches, in any claim; may be nil.
	Fallback *Path
	// Aliases are further names of the host. A claim has each name once, as a host or as an alias.
	Aliases []Alias
	// Policies are those of the Gateway of its listener.
	Policies []PolicyRef
}

// Alias is a name that serves the paths of all claims for a host, unless some claim has it as a host.
type Alias struct {
	Name model.HostName
	// Redirect sends clients to the host instead.
	Redirect bool
	// Withdrawn is as in Path.
	Withdrawn bool
}

// Path sends the requests that match through filters to a backend.
type Path struct {
	Position
	Match
	// Filters and Settings are never nil. Paths may share them.
	Filters  *Filters
	Settings *Settings
	Backend  Backend
	// Variant is set where a rule has several backends: each has a Path of its own, with the same Position and Match.
	Variant model.Variant
	// Broken says why a rule of Gateway API cannot be served as it is written. Its requests get 500.
	Broken string
	// Guards identifies the access control of a rule of Gateway API, whether it is valid or not.
	Guards string
	// Withdrawn is set by gateway/compose on the paths of a last good version that the newest one lacks.
	Withdrawn bool
	// Yields is set by gateway/compose, and becomes model.Route.Yields.
	Yields *model.Prefixes
}

// Position says where a path stands in its object. It orders the paths of one claim, and Object turns it into a field name.
type Position struct {
	Rule, Index int
}

// FallbackRule is the Position.Rule of Host.Fallback.
const FallbackRule = -1

// IsFallback reports whether the position is that of Host.Fallback.
func (p Position) IsFallback() bool { return p.Rule == FallbackRule }

// Match is the condition on the path of a request. By default Value is a prefix of whole path elements.
type Match struct {
	Value string
	// Unreadable says why the path cannot be compared. Value is then its beginning, and requests that begin with it get 503.
	Unreadable string
	Exact      bool
	Regex      bool // Value is a PCRE
	// GRPC marks the match of a GRPCRoute.
	GRPC bool
	// When is nil if the path is all.
	When *model.Conditions
}

// Plain reports whether Value is certain to compile as a regular expression, so that the proxy need not check it.
func (m *Match) Plain() bool {
	for i := range len(m.Value) {
		c := m.Value[i]
		letter := c|0x20 >= 'a' && c|0x20 <= 'z'
		if !letter && (c < '0' || c > '9') && strings.IndexByte("/.-_~%,:;@&=!", c) < 0 {
			return false
		}
	}
	return true
}

// Filters answer or change a request before it reaches the backend. The zero value does nothing.
type Filters struct {
	ToHTTPS           Redirect
	KeepTrailingSlash bool // in the redirect to https
	RedirectWithPort  bool // likewise
	// Rewrite applies to matches by regular expression only.
	Rewrite Rewrite
	// List has at most one filter of each kind. gateway/compose resolves those that depend on other objects.
	List []model.Filter
	// Checks are those of List that keep clients out of an Ingress.
	Checks []model.Filter
	// Policies are those that the rule or its backend names.
	Policies []PolicyRef
	// Attached are the resolved filters of all policies of the path. Only gateway/compose sets them.
	Attached *Attached
	// Callees are the backends that those of List send requests of their own to.
	Callees []Callee
	// Bytes is an upper bound of what List adds to a route in the memory of the proxy.
	Bytes int
	// Invalid says why a filter cannot be applied. The requests get 500.
	Invalid string
	// Unserved says why access control that the author asked for cannot be served. The requests get an error.
	Unserved string
}

// Callee is a backend that the proxy sends requests of its own to.
type Callee struct {
	Backend Backend
	// Settings give protocol and TLS. HTTP2 asks for that version whatever they say.
	Settings *Settings
	HTTP2    bool
}

// Redirect says when a request over http is redirected to https.
type Redirect uint8

// The conditions of a redirect.
const (
	RedirectNever   Redirect = iota
	RedirectWithTLS          // if TLS is configured for the host
	RedirectAlways
)

// Rewrite replaces the path of a request. The zero value leaves it as it is.
type Rewrite struct {
	Text string // as written
	// Origin is set for a URL, which clients are redirected to: "https://shop.example:8443". Parts are the rest of it.
	Origin string
	Parts  []model.RewritePart
}

// Backend is a port of a Service.
type Backend struct {
	Namespace  string // "" for that of the claim; the source has checked that it may be named
	Service    string
	PortName   string
	PortNumber uint16
	// Invalid says why there is no such backend; the path returns 503, that of an HTTPRoute 500.
	Invalid string
}

// Port gives the name or number of the port, as written.
func (b Backend) Port() string {
	if b.PortName != "" {
		return b.PortName
	}
	return strconv.Itoa(int(b.PortNumber))
}

// Regexes lists the regular expressions of the match of a rule. Only its first variant has any.
func (p *Path) Regexes() []string {
	if p.Variant.Follows() {
		return nil
	}
	var patterns []string
	if p.Regex {
		patterns = append(patterns, p.Value)
	}
	for _, v := range p.When.Values() {
		if v.Type == model.ValueRegex {
			patterns = append(patterns, v.Value)
		}
	}
	return patterns
}

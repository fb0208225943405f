package claim

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// Host holds the paths that one object, such as an Ingress or an HTTPRoute, requests (claims) for a hostname.
type Host struct {
	model.HostKey
	Paths []Path
	// Fallback serves the requests that match no path of any object on this host. It may be nil.
	Fallback *Path
	// Aliases are further names of the host. Within one object, each name appears only once, as a host or as an alias.
	Aliases []Alias
	// Policies are the EdgePolicies of the Gateway whose listener serves this host.
	Policies []PolicyRef
}

// Alias is an additional hostname that serves all paths of a host. It is ignored if some object uses that name as a regular host.
type Alias struct {
	Name model.HostName
	// Redirect is set if requests for the alias are redirected to the host's main name instead of being served.
	Redirect bool
	// Withdrawn is set if the alias exists only in the last good version of the object, and not in the newest version.
	Withdrawn bool
}

// Path is one routing rule of an object. The requests that satisfy Match pass through Filters, and are then sent to Backend.
type Path struct {
	Position
	Match
	// Filters and Settings are never nil. Paths may share them.
	Filters  *Filters
	Settings *Settings
	Backend  Backend
	// Variant is set if a rule splits its traffic between several backends by weight. Each backend then has its own Path, with the same
	// Position and Match, and Variant tells these Paths apart.
	Variant model.Variant
	// UnservableReason says why the whole rule cannot be served as it is written. The requests of a Gateway API rule then get 500. A mistake
	// in only one part of the rule is instead in Match.InvalidReason, Filters.Invalid or Backend.Invalid.
	UnservableReason string
	// AccessFingerprint is a text that changes whenever the access control of a Gateway API rule changes. It also covers invalid settings.
	AccessFingerprint string
	// Withdrawn is set by gateway/compose if the path exists only in the last good version of the object, and not in the newest version.
	Withdrawn bool
	// DelegatedPrefixes lists the prefixes below this path that belong to other namespaces, and that it therefore does not match. For example,
	// the path "/" skips /pay if a policy delegates /pay to the namespace payments. gateway/compose sets the field.
	DelegatedPrefixes *model.Prefixes
}

// Position locates a path within its object. In an Ingress, {Rule: 0, Index: 2} is spec.rules[0].http.paths[2].
type Position struct {
	Rule, Index int
}

// FallbackRule is the Position.Rule of Host.Fallback.
const FallbackRule = -1

func (p Position) IsFallback() bool { return p.Rule == FallbackRule }

// Match is the condition on the path of a request. By default Value is a prefix of whole path elements.
type Match struct {
	Value string
	// InvalidReason says why the path is invalid. Value then holds only the start of the invalid path, and all requests with that prefix get
	// 503.
	InvalidReason string
	Exact         bool
	Regex         bool // Value is a PCRE
	GRPC          bool
	Tier          model.Tier
	// When holds conditions on the method, headers and query. It is nil if only the path counts.
	When *model.Conditions
}

// HasOnlyPlainCharacters reports whether Value is certain to compile as a regular expression, so that the proxy need not check it.
func (m *Match) HasOnlyPlainCharacters() bool {
	for i := range len(m.Value) {
		c := m.Value[i]
		letter := (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z')
		digit := c >= '0' && c <= '9'
		harmlessPunctuation := strings.IndexByte("/.-_~%,:;@&=!", c) >= 0
		if !letter && !digit && !harmlessPunctuation {
			return false
		}
	}
	return true
}

// WhyLiteral returns a warning with its fix if a path that is matched as plain text looks like a pattern, and otherwise "". regexAdvice
// says how the object asks for a regular expression.
func (m *Match) WhyLiteral(regexAdvice string) string {
	// Plain paths have "$", "+" and parentheses too, such as those of OData.
	looksLikePattern := strings.ContainsAny(m.Value, `*|^\[{`) || strings.Contains(m.Value, ".+") || strings.HasSuffix(m.Value, "$")
	if m.Regex || !looksLikePattern {
		return ""
	}
	prefix := strings.TrimRight(m.Value[:strings.IndexAny(m.Value, `*|^\[{(+$`)], "./")
	return fmt.Sprintf(
		"the path %s is matched as plain text, not as a pattern; write the prefix %s, which also matches all paths below it, or %s",
		problem.Quote(m.Value), problem.Quote(cmp.Or(prefix, "/")), regexAdvice)
}

// Filters respond to a request, or change it, before it reaches the backend. The zero value does nothing.
type Filters struct {
	ToHTTPS           Redirect // when to redirect a request from HTTP to HTTPS
	KeepTrailingSlash bool     // keep a trailing slash in the redirect to HTTPS
	RedirectWithPort  bool     // include the port in the redirect to HTTPS
	// Rewrite is the annotation rewrite-target of an Ingress. It applies only to paths that are regular expressions.
	Rewrite Rewrite
	// List has at most one filter of each kind. gateway/compose resolves those that depend on other objects.
	List []model.Filter
	// Checks is the subset of List that restricts access, such as a login. It is filled only for Ingresses.
	Checks []model.Filter
	// Policies are the references to EdgePolicies in the rule or its backend.
	Policies []PolicyRef
	// Attached holds the filters of all policies that apply to the path, including those of the whole object and of its Gateway.
	// gateway/compose sets it when it resolves the references.
	Attached *Attached
	// Callees are the backends to which the filters in List send their own requests.
	Callees []Callee
	// Bytes is an upper bound for the proxy memory that List needs per route.
	Bytes int
	// Invalid says why a filter cannot be applied, for example because its kind is unknown. The requests get 500.
	Invalid string
	// UnenforceableReason says why headgate cannot enforce the access control that the object asks for. The path then fails closed.
	UnenforceableReason string
}

// Callee is a backend to which a filter sends its own requests, such as an authentication server.
type Callee struct {
	Backend Backend
	// Settings give the protocol and TLS settings. HTTP2 forces HTTP/2 regardless of Settings.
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
	Text string // as the user wrote it, such as "/v1/$2"
	// Origin is the scheme, host and port of Text if Text is a full URL, such as "https://shop.example:8443". Clients are then redirected.
	Origin string
	// Parts is the part of Text after Origin, split into literal texts and references to capture groups.
	Parts []model.RewritePart
}

// Backend is a port of a Service.
type Backend struct {
	Namespace  string // "" means the object's own namespace; a cross-namespace reference has already been authorized
	Service    string
	PortName   string
	PortNumber uint16
	// Invalid says why the backend is unusable. The path then returns 503 on an Ingress, and 500 on an HTTPRoute.
	Invalid string
	// Intended lists the Services that a Gateway API rule names, if Invalid is set. They are "namespace/name", separated by spaces.
	Intended string
}

func (b Backend) Port() string {
	if b.PortName != "" {
		return b.PortName
	}
	return strconv.Itoa(int(b.PortNumber))
}

// Regexes lists the regular expressions in the path's match. If a rule has several backends, only its first Path reports them.
func (p *Path) Regexes() []string {
	if p.Variant.ContinuesRule() {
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

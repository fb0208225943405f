// Package snippet translates the nginx configuration snippets in ingress-nginx's annotations into rules (model.Rules) and settings, so
// that no user text gets into nginx.conf. It also translates the "typed" annotations under headgate.io/, which replace common
// snippets.
//
// It reports the directives that it cannot translate, and decides whether the paths must then fail closed. It does no I/O, and
// gateway/translate/ingress calls it.
package snippet

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf8"

	"headgate/gateway/model"
	"headgate/gateway/snippet/nginxsyntax"
)

// The annotations that are translated, without their prefix.
const (
	Configuration = "configuration-snippet"
	Server        = "server-snippet"
	ModSecurity   = "modsecurity-snippet"
)

// Limits on one snippet, and on the findings for one Ingress.
const (
	maxBytes      = 64 << 10
	maxDirectives = 2000
	maxPatterns   = 200
	maxHeaders    = 300
	maxFindings   = 20
	maxSummary    = 60
)

// Ingress is the input of a translation.
type Ingress struct {
	Server, Configuration, ModSecurity string // the texts of the three snippet annotations
	// Annotations are all annotations of the Ingress. Only those listed by Typed are read.
	Annotations map[string]string
	// SnippetsDisabled turns the translation of the three snippets off. Typed annotations may then set only AllowedHeaders on responses.
	SnippetsDisabled bool
	AllowedHeaders   []string
	// Paths lists the paths of the Ingress, or is nil if any of them is a regular expression.
	Paths []string
	// These flags describe the other annotations: a gRPC backend, auth-url, an IP allow-list, custom error pages, proxy-ssl-secret and
	// enable-modsecurity.
	GRPC, HasAuthURL, HasAllowlist, ErrorPages, HasProxySSLSecret, Firewall bool
}

// Finding reports a part of a snippet that is not served as written.
type Finding struct {
	// Source names the snippet or the typed annotation. If Global is set, it is a key of ingress-nginx's ConfigMap.
	Source  string
	Global  bool
	Message string
	// Cause is Message without the part that says what is served meanwhile.
	Cause string
	// Closes means that the paths must respond with 503. Invalid means that the last good version of the Ingress should be served. Remark
	// means that this is only a warning.
	Closes, Invalid, Remark bool
}

// Setting is a directive that is equivalent to an annotation.
type Setting struct {
	Source, Directive string
	Global            bool
	Annotation, Value string
	// Summary is its line for model.Rules.Summary.
	Summary string
	// Required means that the paths must respond with 503 if the value is invalid.
	Required bool
}

// Result is the translation of the snippets of one Ingress.
type Result struct {
	// MaySelectClients is set if the Ingress's own rules may limit all paths to certain clients. It is not set for rules that only block
	// some locations, methods or user agents.
	MaySelectClients bool

	Rules    model.Rules
	Tuning   model.Tuning // proxy settings that have no equivalent annotation, such as compression
	Settings []Setting
	// Statuses lists the statuses that have an error_page. Intercept is proxy_intercept_errors: whether the backend's errors get these pages.
	Statuses  []int
	Intercept model.Toggle
	// AuthHeaders lists the headers of the auth-url response that auth_request_set reads.
	AuthHeaders []string
	// Patterns maps each regular expression to the name of its snippet, or to "" for a global snippet. They use PCRE syntax, so only
	// nginx can validate them.
	Patterns map[string]string
	// HostWide is set if server-snippet restricts access. In ingress-nginx, such a restriction applied to the whole hostname.
	HostWide bool
	// Engine is the SecRuleEngine in lower case, or "".
	Engine    string
	CoreRules bool // whether the OWASP Core Rule Set is enabled
	Findings  []Finding
}

// Global holds the administrator's snippets, which apply to every Ingress.
type Global struct {
	HTTP     string `json:"HTTP"`
	Server   string `json:"Server"`
	Location string `json:"Location"`
}

// Check reports the parts of the global snippets that cannot be translated.
func (g Global) Check() []Finding { return NewTranslator(g).translate(Ingress{}, nil).Findings }

// Patterns lists the regular expressions that every Ingress gets. Only the proxy can check them.
func (g Global) Patterns() []string {
	return slices.Sorted(maps.Keys(NewTranslator(g).translate(Ingress{}, nil).Patterns))
}

// StreamAdvice says what to write instead of a stream-snippet.
const StreamAdvice = "a snippet cannot open a port; write a Service of type LoadBalancer, or have the administrator list the port in " +
	"the ConfigMap of TCP or UDP services"

// Translator translates the snippets of Ingresses together with the global snippets. It is safe for concurrent use.
type Translator struct {
	global []source
}

// NewTranslator parses the snippets that all Ingresses share.
func NewTranslator(g Global) *Translator {
	return &Translator{slices.DeleteFunc([]source{
		parse("http-snippet", g.HTTP, inHTTP).asGlobal(),
		parse(Server, g.Server, inServer).asGlobal(),
		parse("location-snippet", g.Location, inPaths).asGlobal(),
	}, source.empty)}
}

// Translate translates one Ingress, and returns nil if there is nothing to translate. Findings in global snippets are included only if
// they make the paths fail closed.
func (t *Translator) Translate(in Ingress) *Result {
	own := typedSources(in)
	if len(own)+len(t.global)+len(in.Server)+len(in.Configuration)+len(in.ModSecurity) == 0 {
		return nil
	}
	own = append(own, parse(Server, in.Server, inServer), parse(Configuration, in.Configuration, inPaths))
	r := t.translate(in, slices.DeleteFunc(own, source.empty))
	r.Findings = slices.DeleteFunc(r.Findings, func(f Finding) bool { return f.Global && !f.Closes })
	return r
}

// source is one snippet or typed annotation.
type source struct {
	name          string
	global, typed bool  // global: written by the administrator; typed: a headgate.io annotation
	level         level // the nginx context: http, server, or the Ingress's paths
	list          []directive
	err           error // the syntax error, if any
	restricts     bool  // it may restrict access
}

type directive = nginxsyntax.Directive

func (s source) empty() bool { return s.list == nil && s.err == nil }

func (s source) asGlobal() source {
	s.global = true
	return s
}

func parse(name, text string, at level) source {
	s := source{name: name, level: at}
	s.list, s.err = parseBounded(text)
	// A snippet that cannot be parsed might contain anything, so assume that it restricts access.
	s.restricts = s.err != nil || slices.ContainsFunc(s.list, restricts)
	return s
}

func checkText(text string) error {
	if len(text) > maxBytes || !utf8.ValidString(text) || strings.Contains(text, "\x00") {
		return fmt.Errorf("the value is too long or not text; write at most %d bytes of UTF-8", maxBytes)
	}
	return nil
}

func parseBounded(text string) ([]directive, error) {
	if err := checkText(text); err != nil {
		return nil, err
	}
	list, err := nginxsyntax.Parse(text)
	n := 0
	nginxsyntax.Walk(list, func(directive) { n++ })
	if n > maxDirectives {
		return nil, fmt.Errorf("the snippet has %d directives; write at most %d", n, maxDirectives)
	}
	return list, err
}

// translation holds the state while one Ingress is translated.
type translation struct {
	Result
	definitions // the variables, maps and limit zones that the snippets define
	in          Ingress
	program     *model.Program // the output, which the proxy's Lua code interprets
	src         *source        // the source that is being translated
	failures    []failure      // the directives that could not be translated
	// currentDirective is the directive that is being translated.
	currentDirective directive
	// forgeable has a warning for each header that clients can forge and that an access rule may depend on.
	forgeable map[string]failure
	// The numbers of regular expressions and header rules so far.
	patternCount, headerCount int
}

func (t *Translator) translate(in Ingress, own []source) *Result {
	// With auth-url or custom error pages, the paths do not inherit the server's add_header or error_page, respectively.
	x := &translation{in: in, program: &model.Program{OwnAdd: in.HasAuthURL, OwnErrorPages: in.ErrorPages}, definitions: newDefinitions()}
	x.Rules.Program = x.program
	x.Patterns = map[string]string{}
	if in.SnippetsDisabled {
		own = slices.DeleteFunc(own, x.ignoreSnippet)
	}
	// Order the sources from the outermost nginx context inwards. Collect all definitions first, because a directive may use a
	// variable that a later snippet defines.
	sources := slices.Concat(own, t.global)
	slices.SortStableFunc(sources, func(a, b source) int { return cmp.Compare(a.level, b.level) })
	for _, s := range sources {
		x.declare(s.list)
	}
	for i := range sources {
		x.translateSource(&sources[i])
	}
	x.reportForgeable()
	x.reportFailures()
	x.readModSecurity()
	if more := len(x.Rules.Summary) - maxSummary; more > 0 {
		x.Rules.Summary = append(x.Rules.Summary[:maxSummary:maxSummary], fmt.Sprintf("and %d more", more))
	}
	return &x.Result
}

func (x *translation) translateSource(s *source) {
	x.src = s
	if s.err != nil {
		x.failures = append(x.failures, failure{src: s, err: s.err})
	}
	scopes := map[level]*model.Scope{inHTTP: &x.program.HTTP, inServer: &x.program.Server, inPaths: &x.program.Paths}
	block{translation: x, level: s.level, scope: scopes[s.level]}.translateAll(s.list)
	x.Rules.Restricts = x.Rules.Restricts || s.restricts
	// Does the Ingress itself restrict access outside of any location, and therefore on all of its paths?
	restrictsAllPaths := !s.global && slices.ContainsFunc(s.list, func(d directive) bool { return d.Name != "location" && restricts(d) })
	x.Rules.Everywhere = x.Rules.Everywhere || restrictsAllPaths
	// Among the typed annotations, only require-headers selects clients. The others block things such as methods or paths.
	x.MaySelectClients = x.MaySelectClients || restrictsAllPaths && (!s.typed || s.name == TypedPrefix+"require-headers")
	x.HostWide = x.HostWide || s.restricts && s.name == Server && !s.global
}

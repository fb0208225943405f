// Package snippet translates the snippets of ingress-nginx, and the headgate.io annotations of an Ingress, into model.Rules and
// settings. It reports what it cannot translate, and says when that must close the paths. It does no I/O: gateway/translate/ingress runs
// it.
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

// Ingress is what the translation needs to know about an Ingress.
type Ingress struct {
	Server, Configuration, ModSecurity string
	// Annotations are all annotations of the Ingress. Only those listed by Typed are read.
	Annotations map[string]string
	// Ignore turns the translation of the three snippets off. Typed annotations may then set only AllowedHeaders on responses.
	Ignore         bool
	AllowedHeaders []string
	// Paths are its own, or nil if they are not all literal.
	Paths []string
	// These say what its other annotations ask for.
	GRPC, AuthURL, Allowlist, ErrorPages, PeerSecret, Firewall bool
}

// Finding is something that is not served as it is written.
type Finding struct {
	// Source is a snippet, a typed annotation with its prefix, or with Global a key of ingress-nginx's ConfigMap.
	Source  string
	Global  bool
	Message string
	// Cause is Message without the part that says what is served meanwhile.
	Cause string
	// Closes: the paths must answer 503. Invalid: the last good version should be served. Remark: nothing was lost.
	Closes, Invalid, Remark bool
}

// Setting is a directive that is equivalent to an annotation.
type Setting struct {
	Source, Directive string
	Global            bool
	Annotation, Value string
	// Summary is its line for model.Rules.Summary.
	Summary string
	// Required: the paths must answer 503 if the value is refused.
	Required bool
}

// Result is the translation of the snippets of one Ingress.
type Result struct {
	// MaySelectClients is set if the object's own rules may keep strangers out of all paths. It is not set for rules that only ban some
	// locations, methods or user agents.
	MaySelectClients bool

	Rules    model.Rules
	Tuning   model.Tuning
	Settings []Setting
	// Statuses have an error page; Intercept says whether those of the backend get it.
	Statuses  []int
	Intercept model.Toggle
	// AuthHeaders are what Program.FromAuth reads of the answer of auth-url.
	AuthHeaders []string
	// Patterns holds the source of each regular expression, "" for a global one. Only the proxy can check them.
	Patterns map[string]string
	// HostWide is set if server-snippet restricts access, which in ingress-nginx it did for the whole host.
	HostWide bool
	// Engine is the SecRuleEngine in lower case, or "".
	Engine    string
	CoreRules bool
	Findings  []Finding
}

// Global holds the administrator's snippets.
type Global struct {
	HTTP     string `json:"HTTP"`
	Server   string `json:"Server"`
	Location string `json:"Location"`
}

// Check reports what cannot be translated.
func (g Global) Check() []Finding { return NewTranslator(g).translate(Ingress{}, nil).Findings }

// Patterns lists the regular expressions that every Ingress gets. Only the proxy can check them.
func (g Global) Patterns() []string {
	return slices.Sorted(maps.Keys(NewTranslator(g).translate(Ingress{}, nil).Patterns))
}

// StreamAdvice says what to write instead of a stream-snippet.
const StreamAdvice = "a snippet cannot open a port; write a Service of type LoadBalancer, or have the administrator list the port in the ConfigMap of TCP or UDP services"

// Translator is safe for concurrent use.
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

// Translate returns nil if there is nothing to translate. Of the findings in global snippets it keeps those that close the paths.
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
	global, typed bool
	level         level
	list          []directive
	err           error
	restricts     bool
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
	definitions
	in       Ingress
	program  *model.Program
	src      *source
	failures []failure
	// at is the directive that is being read.
	at directive
	// forgeable has a remark for each header that clients can forge and a ban may depend on.
	forgeable map[string]failure
	// How many were read so far.
	patterns, headers int
}

func (t *Translator) translate(in Ingress, own []source) *Result {
	x := &translation{in: in, program: &model.Program{OwnAdd: in.AuthURL, OwnErrorPages: in.ErrorPages}, definitions: newDefinitions()}
	x.Rules.Program = x.program
	x.Patterns = map[string]string{}
	if in.Ignore {
		own = slices.DeleteFunc(own, x.ignore)
	}
	sources := slices.Concat(own, t.global)
	slices.SortStableFunc(sources, func(a, b source) int { return cmp.Compare(a.level, b.level) })
	for _, s := range sources {
		x.declare(s.list)
	}
	for i := range sources {
		x.read(&sources[i])
	}
	x.reportForgeable()
	x.report()
	x.readModSecurity()
	if more := len(x.Rules.Summary) - maxSummary; more > 0 {
		x.Rules.Summary = append(x.Rules.Summary[:maxSummary:maxSummary], fmt.Sprintf("and %d more", more))
	}
	return &x.Result
}

func (x *translation) read(s *source) {
	x.src = s
	if s.err != nil {
		x.failures = append(x.failures, failure{src: s, err: s.err})
	}
	scopes := map[level]*model.Scope{inHTTP: &x.program.HTTP, inServer: &x.program.Server, inPaths: &x.program.Paths}
	block{translation: x, level: s.level, scope: scopes[s.level]}.read(s.list)
	x.Rules.Restricts = x.Rules.Restricts || s.restricts
	everywhere := !s.global && slices.ContainsFunc(s.list, func(d directive) bool { return d.Name != "location" && restricts(d) })
	x.Rules.Everywhere = x.Rules.Everywhere || everywhere
	x.MaySelectClients = x.MaySelectClients || everywhere && (!s.typed || s.name == TypedPrefix+"require-headers")
	x.HostWide = x.HostWide || s.restricts && s.name == Server && !s.global
}

package compare

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"headgate/internal/ordered"
)

// Plan collects the requests to send to both gateways. Set its fields, call AddObjects with the Ingresses and routes, and then call
// FromObjects or FromLog.
type Plan struct {
	Methods []string
	// Hosts limits the requests to these names; nil means all.
	Hosts []string
	// Classes limits the objects to these IngressClasses and GatewayClasses, where "-" stands for none; nil means all.
	Classes []string
	// AnnotationPrefix is the prefix of ingress-nginx's annotations, without the slash.
	AnnotationPrefix string
	// MaxFromLog limits the requests that FromLog adds; 0 means no limit.
	MaxFromLog int

	rules      []*rule
	byHost     map[string][]*rule // the same rules by their host, which may be a wildcard, or "" for any host
	byUpstream map[string][]*rule // the same rules by their backend's name in an access log, such as "shop-web-80"
	requests   ordered.Set[string, request]
	logged     ordered.Set[string, struct{}] // the descriptions of the requests that came from an access log
	notes      ordered.Set[string, string]
}

// request is sent to both gateways. Its target and header may hold secrets.
type request struct {
	method, scheme, host string
	target               string // path and query, as they go on the wire
	header               http.Header
	object               string // the Ingress or route that probably serves it, or ""
}

// String describes the request for the report, without the values of its query and headers.
func (r request) String() string {
	text := r.method + " " + r.scheme + "://" + r.host + hideQuery(r.target)
	if len(r.header) > 0 {
		text += " with " + strings.Join(slices.Sorted(maps.Keys(r.header)), ", ")
	}
	return text
}

// probeLabel fills in for a wildcard label in a hostname, and for a path element below a prefix. It also shows readers of an access
// log where the request came from.
const probeLabel = "headgate-compare"

func (p *Plan) Len() int { return len(p.requests.Values()) }

func (p *Plan) Notes() []string { return p.notes.Values() }

func (p *Plan) Note(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	p.notes.Add(text, text)
}

// FromObjects adds requests for each path of each host, for a path below each prefix, and for the root of each host.
func (p *Plan) FromObjects() {
	for _, r := range p.rules {
		hosts := p.namesFor(r.host)
		if len(hosts) == 0 {
			continue
		}
		targets := r.targets()
		methods := p.methodsFor(r)
		if len(targets) == 0 {
			p.Note("%s: no sample path could be generated for %q; use --access-log to compare it", r.object, r.path)
		}
		for _, host := range hosts {
			for _, target := range targets {
				for _, method := range methods {
					p.add(request{method: method, host: host, target: target, header: r.header, object: r.object})
				}
			}
		}
	}
	ruleWithoutMethod := &rule{}
	hasRoot := map[string]bool{}
	for _, r := range p.rules {
		for _, host := range p.namesFor(r.host) {
			if hasRoot[host] {
				continue
			}
			hasRoot[host] = true
			for _, method := range p.methodsFor(ruleWithoutMethod) {
				p.add(request{method: method, host: host, target: "/", object: cmp.Or(p.objectFor(host, "/"), r.object)})
			}
		}
	}
}

func (p *Plan) namesFor(ruleHost string) []string {
	if len(p.Hosts) > 0 {
		return slices.DeleteFunc(slices.Clone(p.Hosts), func(name string) bool { return p.matchingRuleHost(name) != ruleHost })
	}
	name := strings.Replace(cmp.Or(ruleHost, "*.invalid"), "*", probeLabel, 1)
	if !hostNamePattern.MatchString(name) {
		p.Note("%q is not a valid hostname, so it is not compared", ruleHost)
		return nil
	}
	return []string{name}
}

// matchingRuleHost returns the host whose rules apply to a hostname: the name itself, the longest matching wildcard, or "".
func (p *Plan) matchingRuleHost(name string) string {
	for candidate := name; ; {
		if len(p.byHost[candidate]) > 0 {
			return candidate
		}
		_, parent, found := strings.Cut(strings.TrimPrefix(candidate, "*."), ".")
		if !found {
			return ""
		}
		candidate = "*." + parent
	}
}

func (p *Plan) methodsFor(r *rule) []string {
	switch {
	case r.method == "":
		// Skip HEAD if GET is sent anyway, because it would double the time and show little more.
		return slices.DeleteFunc(slices.Clone(p.Methods), func(m string) bool {
			return m == http.MethodHead && slices.Contains(p.Methods, http.MethodGet)
		})
	case slices.Contains(p.Methods, r.method):
		return []string{r.method}
	}
	p.Note("%s: its matches for the method %s are not compared; add that method to --methods to compare them", r.object, r.method)
	return nil
}

func (r *rule) targets() []string {
	paths := []string{r.path}
	if r.isRegex {
		paths = samples(r.path)
	} else if !r.exact {
		paths = append(paths, strings.TrimSuffix(r.path, "/")+"/"+probeLabel)
	}
	var targets []string
	for _, path := range paths {
		// url.URL expects the decoded path in Path, and the encoded path in RawPath. Setting both prevents the double encoding of a path that
		// already has percent escapes.
		u := url.URL{Path: cmp.Or(path, "/"), RawPath: path, RawQuery: r.query.Encode()}
		if decoded, err := url.PathUnescape(u.Path); err == nil {
			u.Path = decoded
		}
		if strings.HasPrefix(u.Path, "/") {
			targets = append(targets, u.RequestURI())
		}
	}
	return targets
}

// The result is a guess, because gateways differ in their precedence.
func (p *Plan) objectFor(host, path string) string {
	best := &rule{}
	for _, r := range p.byHost[p.matchingRuleHost(host)] {
		hasFurtherConditions := len(r.header) > 0 || len(r.query) > 0
		if len(r.path) > len(best.path) && !hasFurtherConditions && r.matches(path) {
			best = r
		}
	}
	return best.object
}

func (p *Plan) add(r request) {
	if r.scheme == "" {
		for _, scheme := range []string{schemeHTTP, schemeHTTPS} {
			r.scheme = scheme
			p.add(r)
		}
		return
	}
	p.requests.Add(fmt.Sprint(r.method, r.scheme, "://", r.host, r.target, r.header), r)
}

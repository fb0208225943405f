package nginxinc

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/framework"
)

// server is one host with the routes of all objects that serve it.
type server struct {
	*converter
	// root is the Ingress, master or VirtualServer that has the host.
	root  *framework.Object
	parts []part
	// redirect is the status of the redirect to https, or 0.
	redirect int
	// httpsPort is the port of that redirect, or 0 for the usual one.
	httpsPort int
}

// site is a host on one Gateway.
type site struct{ gateway, host string }

func (c *converter) ownerOf(o *framework.Object, host string) *framework.Object {
	return c.owners[site{c.gatewayOf(o), host}]
}

// rejected reports whether the status of a custom resource says that the controller does not serve it.
func rejected(o *framework.Object) bool {
	state := o.Get("status.state")
	if state.Peek() == "Invalid" {
		o.Get("spec").Differs("the controller has rejected it, so it is not converted; correct what its status says, or delete it")
	}
	return state.Peek() == "Invalid"
}

type part struct {
	route     *framework.Route
	locations []*location
}

// settleHosts gives each host to its oldest Ingress or VirtualServer. The controller serves no other for it, so those must not open.
func (c *converter) settleHosts() {
	objects := slices.DeleteFunc(slices.Concat(c.Ingresses(), c.Objects(kindServer)), rejected)
	slices.SortStableFunc(objects, func(a, b *framework.Object) int { return a.Created.Compare(b.Created) })
	c.owners = map[site]*framework.Object{}
	for _, o := range objects {
		for _, field := range hostsOf(o) {
			if at := (site{c.gatewayOf(o), field.Text()}); mergeableType(o) != "minion" {
				c.owners[at] = cmp.Or(c.owners[at], o)
			}
		}
	}
}

func hostsOf(o *framework.Object) (hosts []framework.Field) {
	if o.Kind == kindServer {
		return []framework.Field{o.Get("spec.host")}
	}
	for _, rule := range o.Get("spec.rules").Items() {
		hosts = append(hosts, rule.Get("host"))
	}
	return hosts
}

const lostHost = "%s has the same host, and the controller serves only the oldest of them; merge the two, or remove one"

// closeUnlessOwner closes the route of an object that has lost its host.
func (c *converter) closeUnlessOwner(r *framework.Route) {
	for _, field := range hostsOf(r.Source) {
		if owner := c.ownerOf(r.Source, field.Text()); owner != r.Source && slices.Contains(r.Hostnames, field.Text()) {
			field.Close(lostHost, owner)
			for _, rule := range r.Rules {
				rule.From = append(rule.From, field)
			}
		}
	}
}

// finish does what depends on all locations of the host.
func (s *server) finish() {
	var all, regexes []*location
	var verifying *location
	for _, p := range s.parts {
		for _, l := range p.locations {
			if l.verifies.Exists() {
				verifying = l
			}
			all = append(all, l)
			if l.finish(); l.pattern != "" {
				regexes = append(regexes, l)
			}
		}
	}
	separateSlashes(all)
	shieldPrefixes(all)
	keepOrder(regexes)
	for _, p := range s.parts {
		p.route.Rules, p.route.From = nil, append(p.route.From, s.globalCode(s.root)...)
		for _, l := range p.locations {
			p.route.Rules = append(p.route.Rules, l.Rule)
		}
		s.secure(p.route, verifying)
	}
}

// secure redirects to https. verifying is a location of the host that asks for client certificates, or nil.
func (s *server) secure(r *framework.Route, verifying *location) {
	status := s.redirect
	hasTLS := slices.ContainsFunc(r.On, framework.Listener.IsHTTPS)
	gateway := s.gatewayOf(s.root)
	if verifying != nil {
		if r.From = append(r.From, verifying.verifies); !hasTLS {
			verifying.verifies.Close("it asks for client certificates, and host %s has no TLS; give it a certificate", strings.Join(r.Hostnames, ""))
		}
		gateway = s.VerifyingGateway(gateway, verifying.authority, verifying.mode)
		status = cmp.Or(status, movedPermanently) // http would get around the check
	}
	for i := range r.On {
		r.On[i].Gateway = gateway
	}
	if status == 0 || !hasTLS {
		return
	}
	for _, rule := range s.RedirectToHTTPS(r, status).Rules {
		if s.httpsPort != 0 {
			rule.Filters[0].RequestRedirect.Port = new(gatewayv1.PortNumber(s.httpsPort))
		}
	}
}

// separateSlashes leaves /a only itself beside /a/. As prefixes of Gateway API, the two would be the same.
func separateSlashes(all []*location) {
	for _, l := range all {
		if l.StringPrefix == "" || !slices.ContainsFunc(all, func(other *location) bool { return other.StringPrefix == l.StringPrefix+"/" }) {
			continue
		}
		l.Matches[0].Path = framework.Exact(l.StringPrefix).Path
		if l.Has(gatewayv1.HTTPRouteFilterURLRewrite) && l.Rewrite().Path != nil && l.Rewrite().Path.ReplacePrefixMatch != nil {
			l.replacePrefix(*l.Rewrite().Path.ReplacePrefixMatch)
		}
	}
}

// shieldPrefixes keeps regular expressions from the prefixes that go before them in nginx: those with ^~, and those that were made of
// an earlier expression.
func shieldPrefixes(all []*location) {
	for i, l := range all {
		guard := regexp.QuoteMeta(l.beforeRegexes)
		rivals := all
		for _, p := range all { // ^~ counts only for the longest prefix
			if rest, longer := strings.CutPrefix(p.StringPrefix, l.beforeRegexes); longer && rest != "" && !l.wasRegex {
				guard += "(?!" + regexp.QuoteMeta(rest) + ")"
			}
		}
		if l.wasRegex {
			rivals = all[i+1:]
		}
		for _, rival := range rivals {
			if l.beforeRegexes != "" && rival.pattern != "" && mayOverlap(rival.start(), strings.ToLower(l.beforeRegexes)) {
				rival.Matches[0].Path = framework.Regex("(?!" + guard + ")" + *rival.Matches[0].Path.Value).Path
			}
		}
	}
}

// literalStart finds what the paths of a pattern begin with, and perhaps one character more.
var literalStart = regexp.MustCompile(`^\^/[\w/-]*`)

// start is what all paths of a regular expression begin with, in lower case.
func (l *location) start() string {
	text := strings.ToLower(literalStart.FindString(l.pattern))
	if strings.Contains(withoutGroups(l.pattern), "|") {
		return ""
	}
	return strings.TrimPrefix(text[:max(0, len(text)-1)], "^")
}

func mayOverlap(a, b string) bool { return strings.HasPrefix(a, b) || strings.HasPrefix(b, a) }

// keepOrder lengthens regular expressions with a comment. nginx takes the first that matches, and headgate the longest.
func keepOrder(regexes []*location) {
	for i, l := range slices.Backward(regexes) {
		own := l.Matches[0].Path.Value
		for _, later := range regexes[i+1:] {
			overlaps := later.pattern != l.pattern && mayOverlap(l.start(), later.start())
			if lacking := len(*later.Matches[0].Path.Value) + 1 - len(*own); overlaps && lacking > 0 {
				const comment = "(?#goes first"
				own = new(*own + comment + strings.Repeat(".", max(0, lacking-len(comment))) + ")")
			}
		}
		l.Matches[0].Path = framework.Regex(*own).Path
	}
}

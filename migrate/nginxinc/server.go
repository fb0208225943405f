package nginxinc

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/migrate/framework"
)

// server corresponds to an nginx server block: one hostname, with the routes of all objects that serve it. It adjusts the converted
// rules so that headgate chooses the same rule for a request as nginx did.
type server struct {
	*converter
	// root is the Ingress, master Ingress or VirtualServer that defines the host.
	root  *framework.Object
	parts []part
	// redirectCode is the status code of the redirect to HTTPS, or 0 for no redirect.
	redirect int
	// httpsPort is the port to redirect to, or 0 for the default port.
	httpsPort int
}

// site is a host on one Gateway.
type site struct{ gateway, host string }

// ownerOf returns the object that owns a host on the Gateway of the given object, or nil.
func (c *converter) ownerOf(o *framework.Object, host string) *framework.Object {
	return c.owners[site{c.gatewayOf(o), host}]
}

// rejected reports whether the controller has marked a custom resource as invalid. If so, it adds a finding to the migration report.
func rejected(o *framework.Object) bool {
	state := o.Get("status.state")
	if state.Peek() == "Invalid" {
		o.Get("spec").Differs("the controller has rejected it, so it is not converted; correct what its status says, or delete it")
	}
	return state.Peek() == "Invalid"
}

// serverRoute is one of a server's routes, with the locations that become its rules.
type part struct {
	route     *framework.Route
	locations []*location
}

// assignHostOwners makes the oldest Ingress or VirtualServer of each host its owner. The controller ignores newer objects for the same
// host, so the migration must not expose them. A minion Ingress only adds paths to its master's host, and never owns one.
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

// closeUnlessOwner makes a route reject all requests if another object owns its host.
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

// finish resolves the precedence among the host's locations, stores their rules in the routes, and applies the TLS settings.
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

// applyTLS chooses the route's Gateway and adds the redirect to HTTPS, if any. mtlsLocation is a location of the host that asks for
// client certificates, or nil.
func (s *server) secure(r *framework.Route, verifying *location) {
	status := s.redirect
	hasTLS := slices.ContainsFunc(r.On, framework.Listener.IsHTTPS)
	gateway := s.gatewayOf(s.root)
	if verifying != nil {
		if r.From = append(r.From, verifying.verifies); !hasTLS {
			verifying.verifies.Close("it asks for client certificates, and host %s has no TLS; give it a certificate", strings.Join(r.Hostnames, ""))
		}
		gateway = s.VerifyingGateway(gateway, verifying.authority, verifying.mode)
		status = cmp.Or(status, movedPermanently) // Always redirect, because plain HTTP would bypass the certificate check.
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

// separateTrailingSlashes turns the prefix /a into an exact match if the host also has the prefix /a/. Gateway API ignores a trailing
// slash, so the two prefixes would otherwise be identical.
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

// excludePriorityPrefixes stops regular expressions from matching paths that nginx would give to a prefix location. It does so with a
// negative lookahead: next to "^~ /static", the pattern `.*\.png` becomes `(?!/static).*\.png`.
// A ^~ prefix beats all regular expressions. A prefix that was converted from a regular expression beats only the later ones.
func shieldPrefixes(all []*location) {
	for i, l := range all {
		guard := regexp.QuoteMeta(l.beforeRegexes)
		rivals := all
		for _, p := range all { // nginx honors ^~ only on the longest matching prefix, so make an exception for longer prefixes.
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

// literalStart matches the literal text at the start of an anchored pattern. Its last character may be optional, as in "^/apps?".
var literalStart = regexp.MustCompile(`^\^/[\w/-]*`)

// literalPrefix returns a lowercase prefix that all paths matching the location's regular expression share. It may be "".
func (l *location) start() string {
	text := strings.ToLower(literalStart.FindString(l.pattern))
	if strings.Contains(withoutGroups(l.pattern), "|") {
		return ""
	}
	return strings.TrimPrefix(text[:max(0, len(text)-1)], "^")
}

func mayOverlap(a, b string) bool { return strings.HasPrefix(a, b) || strings.HasPrefix(b, a) }

// preserveRegexOrder keeps the precedence of overlapping regular expressions. nginx uses the first one that matches, but headgate uses
// the longest. So each pattern is padded with a regex comment until it is longer than the overlapping patterns after it.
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

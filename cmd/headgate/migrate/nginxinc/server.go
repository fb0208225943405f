package nginxinc

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"headgate/cmd/headgate/migrate/frame"
)

// server is one host with the routes of all objects that serve it.
type server struct {
	*converter
	parts []part
	// redirect is the status of the redirect to https, or 0.
	redirect int
}

type part struct {
	route     *frame.Route
	locations []*location
	// paths are the prefixes of the locations as they were written, and "" for other matches.
	paths []string
}

// settleHosts gives each host to its oldest Ingress or VirtualServer. The controller serves no other for it, so those must not open.
func (c *converter) settleHosts() {
	objects := slices.Concat(c.Ingresses(), c.Objects(kindServer))
	slices.SortStableFunc(objects, func(a, b *frame.Object) int { return a.Created.Compare(b.Created) })
	c.owners = map[string]*frame.Object{}
	for _, o := range objects {
		for _, field := range hostsOf(o) {
			if name := field.Text(); mergeableType(o) != "minion" {
				c.owners[name] = cmp.Or(c.owners[name], o)
			}
		}
	}
}

func hostsOf(o *frame.Object) (hosts []frame.Field) {
	if o.Kind == kindServer {
		return []frame.Field{o.Get("spec.host")}
	}
	for _, rule := range o.Get("spec.rules").Items() {
		hosts = append(hosts, rule.Get("host"))
	}
	return hosts
}

const lostHost = "%s has the same host, and the controller serves only the oldest of them; merge the two, or remove one"

// closeUnlessOwner closes the route of an object that has lost its host.
func (c *converter) closeUnlessOwner(r *frame.Route) {
	for _, field := range hostsOf(r.Source) {
		if owner := c.owners[field.Text()]; owner != r.Source && slices.Contains(r.Hostnames, field.Text()) {
			field.Close(lostHost, owner)
			for _, rule := range r.Rules {
				rule.From = append(rule.From, field)
			}
		}
	}
}

// finish does what depends on all locations of the host.
func (s *server) finish() {
	var prefixes []frame.StringPrefix
	var regexes []*location
	var verifying *location
	asPrefix := func(l *location, path string) frame.StringPrefix {
		return frame.StringPrefix{Path: path, Namespace: l.of.Namespace, Checks: l.checks, Conditional: len(l.Matches[0].Headers)+len(l.Matches[0].QueryParams) > 0}
	}
	for _, p := range s.parts {
		for i, l := range p.locations {
			if l.gateway != "" {
				verifying = l
			}
			if l.finish(); p.paths[i] != "" {
				prefixes = append(prefixes, asPrefix(l, p.paths[i]))
			} else if l.pattern != "" {
				regexes = append(regexes, l)
			}
		}
	}
	keepOrder(regexes)
	for _, p := range s.parts {
		p.route.Rules, p.route.From = nil, append(p.route.From, s.globalCode()...)
		for i, l := range p.locations {
			if p.paths[i] == "" {
				p.route.Rules = append(p.route.Rules, l.Rule)
			} else {
				p.route.Rules = append(p.route.Rules, s.WithContinuation(l.Rule, asPrefix(l, p.paths[i]), prefixes)...)
			}
		}
		s.secure(p.route, verifying)
	}
}

// secure redirects to https. verifying is a location of the host that asks for client certificates, or nil.
func (s *server) secure(r *frame.Route, verifying *location) {
	status, hasTLS := s.redirect, slices.ContainsFunc(r.On, frame.Listener.IsHTTPS)
	if verifying != nil {
		if r.From = append(r.From, verifying.verifies); !hasTLS {
			verifying.verifies.Close("it asks for client certificates, and host %s has no TLS; give it a certificate", strings.Join(r.Hostnames, ""))
		}
		for i := range r.On {
			r.On[i].Gateway = verifying.gateway
		}
		status = cmp.Or(status, movedPermanently) // http would get around the check
	}
	if status != 0 && hasTLS {
		s.RedirectToHTTPS(r, status)
	}
}

// literalStart finds what the paths of a pattern begin with, and perhaps one character more.
var literalStart = regexp.MustCompile(`^\^/[\w/-]*`)

// keepOrder lengthens regular expressions with a comment. nginx takes the first that matches, and headgate the longest.
func keepOrder(regexes []*location) {
	start := func(l *location) string {
		text := strings.ToLower(literalStart.FindString(l.pattern))
		if strings.Contains(withoutGroups(l.pattern), "|") {
			return ""
		}
		return text[:max(0, len(text)-1)]
	}
	for i, l := range slices.Backward(regexes) {
		own := l.Matches[0].Path.Value
		for _, later := range regexes[i+1:] {
			overlaps := later.pattern != l.pattern && (strings.HasPrefix(start(l), start(later)) || strings.HasPrefix(start(later), start(l)))
			if lacking := len(*later.Matches[0].Path.Value) + 1 - len(*own); overlaps && lacking > 0 {
				const comment = "(?#goes first"
				own = new(*own + comment + strings.Repeat(".", max(0, lacking-len(comment))) + ")")
			}
		}
		l.Matches[0].Path = frame.Regex(*own).Path
	}
}

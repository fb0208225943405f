package compose

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/filter/snippet"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// ingressBuild is the work on one host of Ingresses. As in ingress-nginx, each of them can change the paths of the others.
type ingressBuild struct {
	hostBuild
	entries   []*entry       // the oldest first
	alias     model.HostName // the name under which the host is served, if that is another
	withdrawn bool           // only a last good version asks for that name
	losses    []loss
	regex     bool      // some paths are regexes
	elders    bool      // and some are older ones that stay as they are
	tls       influence // of those that configure TLS
	order     *claim.Order
	handshake handshake
	canaries  map[canaryKey][]candidate // the oldest first
}

func (b *Builder) newIngressBuild(name model.HostName, shares map[upstreamRef]shared) *ingressBuild {
	h := &ingressBuild{entries: b.inputs.byHost[name]}
	h.hostBuild = hostBuild{Builder: b, dialect: h, name: name, shares: shares}
	return h
}

// buildIngressHosts builds the marked hosts and their aliases.
func (b *Builder) buildIngressHosts(shares map[upstreamRef]shared) {
	b.markBorrowers()
	b.inputs.dirtyAliases()
	copies := aliasRoutes{}
	for name := range b.inputs.dirtyHosts {
		h := b.newIngressBuild(name, shares)
		switch alias := b.chooseAlias(name, h.entries); {
		case alias != nil:
			h.matchCanaries(nil) // an alias has only those of its host
			of := b.newIngressBuild(alias.of, shares)
			b.replaceHost(name, new(of.buildAlias(alias, copies)))
			h.problems = append(of.problems, h.problems...)
		case len(h.entries) > 0:
			b.replaceHost(name, new(h.build()))
		default:
			h.matchCanaries(nil)
			b.replaceHost(name, nil)
		}
		b.notes.set("host", string(name), h.problems)
	}
}

// replaceHost puts a host in the place of its predecessor, whose pointer stays when nothing changed.
func (b *Builder) replaceHost(name model.HostName, next *hostOutput) {
	key := model.HostKey{Name: name}
	if next != nil {
		next.host.HSTS = next.host.HSTS || b.strictTransport(next.host)
	}
	b.servers.set(name, next)
	b.orders.set(name, next)
	b.notePassthrough(name, next)
	b.noteSolvers(name)
	mark(b.gaps.suspects, key, next != nil && (next.lost != nil || slices.ContainsFunc(next.host.Routes, func(r *model.Route) bool { return r.Withdrawn })))
	last := b.hosts[name]
	if next != nil {
		if last != nil && reflect.DeepEqual(last.host, next.host) {
			next.host = last.host
		}
		if last != nil && reflect.DeepEqual(last.lost, next.lost) {
			next.lost = last.lost
		}
		b.hosts[name] = next
		b.use(unit{host: name}, next)
	} else {
		delete(b.hosts, name)
	}
	if last != nil {
		b.unuse(unit{host: name}, last, next)
	}
	switch {
	case next == nil:
		b.changedHosts[key] = nil
	case last == nil || last.host != next.host:
		b.changedHosts[key] = next.host
	}
}

func (h *ingressBuild) build() hostOutput {
	candidates := h.assignPaths()
	candidates = h.withRoot(h.arrange(candidates))
	host := &model.Host{Name: h.name, Regex: h.regex}
	beforeCertificate := len(h.problems)
	host.Certificate, host.TLS = h.chooseCertificate()
	afterCertificate := len(h.problems)
	host.HSTS = host.TLS && !slices.ContainsFunc(candidates, func(c candidate) bool { return !h.tls.reaches(c.entry) })
	h.chooseHandshake()
	h.matchCanaries(candidates)
	host.Routes = make([]*model.Route, 0, len(candidates))
	for i := range candidates {
		c := &candidates[i]
		r := h.route(c, model.Match{Path: h.match(c)}, h.inline(c))
		r.Withdrawn = r.Withdrawn || h.withdrawn
		host.Routes = append(host.Routes, r)
	}
	passed := h.choosePassthrough(candidates, host.Routes)
	if passed != nil { // clients see the backend's certificate
		h.order = nil
		host.Passthrough, h.problems = true, slices.Delete(h.problems, beforeCertificate, afterCertificate)
	}
	h.shareHost(host, candidates)
	host.Rest = h.restOf(host, candidates)
	out := h.output(host)
	out.order = h.order
	out.server, out.passthrough, out.lost = h.handshake.wish, passed, h.lostPaths(candidates)
	out.protected = slices.ContainsFunc(host.Routes, func(r *model.Route) bool { return r.Checks != "" && r.Checks != h.commonChecks })
	return out
}

func (h *ingressBuild) servedName() model.HostName { return cmp.Or(h.alias, h.name) }

func (h *ingressBuild) hasName(name model.HostName) bool { return name == h.servedName() }

// finish adds what depends on the other objects of the host.
func (h *ingressBuild) finish(c *candidate, r *model.Route) string {
	h.warnOfHostWideSnippet(c, r)
	if why := h.requireCertificate(c, r); why != "" {
		return why
	}
	h.addCanaries(c, r)
	return ""
}

func (h *ingressBuild) warnOfHostWideSnippet(c *candidate, r *model.Route) {
	f, _ := model.FilterOf[snippet.Filter](r.Filters)
	if f.HostWide != "" && len(h.entries) > 1 {
		warning := c.version.Warning(f.HostWide, problem.HostConflict, fmt.Sprintf(
			"the restrictions of this snippet hold only for the paths of this %s, and others serve host %q too; check that each has those that it needs",
			c.version.Kind, h.name))
		if !slices.Contains(h.problems, warning) {
			h.problems = append(h.problems, warning)
		}
	}
}

func (h *ingressBuild) inline(c *candidate) []model.Inline {
	var filters []model.Inline
	asked := c.path.Filters
	target := &asked.Rewrite
	rewrites := c.matching == byPattern && c.entry.closed == "" && target.Text != ""
	if rewrites && target.Origin != "" {
		return []model.Inline{model.RewritePath{Origin: target.Origin, Parts: target.Parts}} // at once, as in ingress-nginx
	}
	if asked.ToHTTPS == claim.RedirectAlways || (asked.ToHTTPS == claim.RedirectWithTLS && h.tls.reaches(c.entry)) {
		filters = append(filters, model.RedirectHTTPS{Status: h.options.redirectStatus(), KeepTrailingSlash: asked.KeepTrailingSlash, WithPort: asked.RedirectWithPort})
	}
	if rewrites {
		filters = append(filters, model.RewritePath{Parts: target.Parts})
	}
	return filters
}

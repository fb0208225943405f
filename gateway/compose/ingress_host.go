package compose

import (
	"reflect"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/model"
)

// replaceHost puts a host in the place of its predecessor, whose pointer stays when nothing changed.
func (b *Builder) replaceHost(name model.HostName, next *hostOutput) {
	key := model.HostKey{Name: name}
	b.servers.set(name, next)
	b.notePassthrough(name, next)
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

func (h *hostBuild) build() hostOutput {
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
		host.Routes = append(host.Routes, h.route(&candidates[i]))
	}
	passed := h.choosePassthrough(candidates, host.Routes)
	if passed != nil { // clients see the backend's certificate
		host.Passthrough, h.problems = true, slices.Delete(h.problems, beforeCertificate, afterCertificate)
	}
	h.shareHost(host, candidates)
	out := h.output(host)
	out.passthrough, out.lost = passed, h.lostPaths(candidates)
	out.protected = slices.ContainsFunc(host.Routes, func(r *model.Route) bool { return r.Checks != "" && r.Checks != h.commonChecks })
	return out
}

func (h *hostBuild) inline(c *candidate) []model.Inline {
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

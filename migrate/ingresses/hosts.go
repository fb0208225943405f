package ingresses

import (
	"cmp"
	"maps"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/filter/redirect"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// host combines the paths and settings that all Ingresses define for one hostname.
type host struct {
	name     model.HostName
	paths    []path // the oldest Ingress first
	leftOut  []path // the paths that have the same match as an older entry in paths
	canaries []path // the paths of canary Ingresses, which take a share of the requests of an entry in paths
	// tlsIngress is the Ingress that enables TLS, or nil. secret is its certificate; an empty name means the default certificate.
	tlsIngress *claim.Claim
	secret     snapshot.Key
	// failClosedReason is the reason why all converted rules of the host must fail closed, or "".
	failClosedReason string
	// passthrough is the path whose backend gets the host's TLS connections (ssl-passthrough), or nil.
	passthrough *path
}

// path is one path together with its parsed Ingress.
type path struct {
	*claim.Path
	ingress *claim.Claim
}

func (t *translation) collectHosts(claims []*claim.Claim) []*host {
	hostsByName := map[model.HostName]*host{}
	eachHost := func(visit func(*claim.Claim, *claim.Host, *host)) {
		for _, c := range claims {
			for i := range c.Hosts {
				name := c.Hosts[i].Name
				if hostsByName[name] == nil {
					hostsByName[name] = &host{name: name}
				}
				visit(c, &c.Hosts[i], hostsByName[name])
			}
		}
	}
	eachHost(func(c *claim.Claim, ingressHost *claim.Host, h *host) {
		h.readTLS(c)
		if c.IngressTLS.ClientCertificates != nil {
			h.failClosedReason = "its host asks for client certificates"
		}
		t.addPath(h, path{Path: c.AppRootRedirect, ingress: c})
		for i := range ingressHost.Paths {
			t.addPath(h, path{Path: &ingressHost.Paths[i], ingress: c})
		}
	})
	// Default backends come last, because they lose to any explicit path.
	eachHost(func(c *claim.Claim, ingressHost *claim.Host, h *host) {
		t.addPath(h, path{Path: ingressHost.Fallback, ingress: c})
	})
	for _, h := range hostsByName {
		t.applyRegexMode(h)
		t.applyHostWideSettings(h)
	}
	// Add the aliases last, because they copy finished hosts. A real host of the same name wins.
	eachHost(func(c *claim.Claim, ingressHost *claim.Host, h *host) {
		for _, a := range ingressHost.Aliases {
			if hostsByName[a.Name] == nil {
				hostsByName[a.Name] = h.aliasHost(c, a)
			}
		}
	})
	sorted := slices.SortedFunc(maps.Values(hostsByName), func(a, b *host) int { return cmp.Compare(a.name, b.name) })
	return slices.DeleteFunc(sorted, func(h *host) bool { return len(h.paths) == 0 })
}

func (t *translation) addPath(h *host, p path) {
	if p.Path == nil {
		return
	}
	if p.ingress.Canary != nil {
		h.canaries = append(h.canaries, p)
		return
	}
	duplicateIndex := slices.IndexFunc(h.paths, p.sameMatch)
	if duplicateIndex < 0 {
		h.paths = append(h.paths, p)
		return
	}
	if p.IsFallback() {
		return
	}
	h.leftOut = append(h.leftOut, p)
	winner := h.paths[duplicateIndex].ingress
	addFinding(&t.Notes, p.ingress, "path %s%s is left out: %s has the same path and takes precedence", string(h.name), p.Value, winner.Key())
	// Manifest files rarely have creation times. If the times are equal, it is unknown which of the two Ingresses wins in the cluster. It may
	// be the one whose path was left out, so fail closed if that path restricts access.
	sameAge := p.ingress.Meta.Created.Equal(winner.Meta.Created)
	// Within one namespace, the daemon closes the winner rather than serve the path without the other's access control.
	closesWinner := p.ingress.Meta.Namespace == winner.Meta.Namespace && !t.haveSameAccess(p.ingress, winner)
	if (sameAge || closesWinner) && whyRestricted(p.ingress, p.Path) != "" {
		h.failClosedReason = "two Ingresses have the same host and path, and one of them restricts access"
	}
}

func (p path) sameMatch(other path) bool {
	if p.Exact != other.Exact {
		return false
	}
	if p.Exact {
		return p.Value == other.Value
	}
	return trimTrailingSlashes(p.Value) == trimTrailingSlashes(other.Value)
}

func (h *host) readTLS(c *claim.Claim) {
	entry := c.IngressTLS.TLSForHost(h.name)
	for i, s := range c.IngressTLS.TLS {
		coversHost := slices.ContainsFunc(s.Hosts, func(n model.HostName) bool { return n.Covers(string(h.name)) })
		appliesToHost := len(s.Hosts) == 0 || coversHost
		if entry == nil && appliesToHost {
			entry = &c.IngressTLS.TLS[i]
		}
	}
	if entry != nil && h.secret.Name == "" {
		h.tlsIngress = c
		h.secret = snapshot.Key{Namespace: c.Meta.Namespace, Name: entry.Secret}
	}
}

func (t *translation) applyHostWideSettings(h *host) {
	for _, p := range h.paths {
		if snippetOf(p.Path).HostWideRestrictionField != "" { // a snippet such as "deny all", which ingress-nginx applies to the whole host
			h.failClosedReason = "a server-snippet restricts its host"
		}
		// For the following two settings, the oldest Ingress wins.
		asksForPassthrough := p.ingress.IngressTLS.Passthrough && p.Value == "/" && h.name != model.AnyHost
		if asksForPassthrough && h.passthrough == nil {
			h.passthrough = &p
		}
		if p.Filters.ToHTTPS == claim.RedirectAlways && h.tlsIngress == nil {
			h.tlsIngress = p.ingress // force-ssl-redirect needs an HTTPS listener even without spec.tls
		}
		if h.name == model.AnyHost || h.name.Wildcard() {
			addFinding(&t.Notes, p.ingress,
				"the rules for host %q now also match deeper subdomains, and requests for a more specific hostname that match none of its "+
					"own rules", string(h.name))
		}
	}
	for _, canaryPath := range h.canaries {
		if !slices.ContainsFunc(h.paths, canaryPath.isCanaryOf) {
			addFinding(&t.Lost, canaryPath.ingress, "canary %s%s is not translated, because it has its own access control, "+
				"or no main Ingress has this path", string(h.name), canaryPath.Value)
		}
	}
}

func (h *host) aliasHost(c *claim.Claim, a claim.Alias) *host {
	alias := *h
	alias.name = a.Name
	alias.secret.Name = "" // Otherwise readTLS, below, would keep the original host's certificate.
	alias.passthrough = nil
	alias.readTLS(c)
	if alias.secret.Name == "" {
		alias.secret = h.secret
	}
	if a.Redirect {
		to := redirect.Filter{Status: permanentRedirect, To: model.Template("${scheme}://" + h.name + requestURI)}
		redirectAll := &claim.Path{Match: claim.Match{Value: "/"}, Filters: &claim.Filters{List: []model.Filter{to}}, Settings: &claim.Settings{}}
		alias.paths = []path{{Path: redirectAll, ingress: c}}
	}
	return &alias
}

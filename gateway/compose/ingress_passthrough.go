package compose

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/filter/inspection"
	"headgate/gateway/filter/mirror"
	"headgate/gateway/filter/ratelimit"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// acmeChallenges are fetched over plain HTTP. The Ingresses that cert-manager adds for them must not disturb passthrough.
const acmeChallenges = "/.well-known/acme-challenge/"

// passthrough is where the TLS connections of a host go.
type passthrough struct {
	entry  *entry
	stream claim.Stream
}

// choosePassthrough returns nil if TLS ends at the gateway. routes are those of the candidates.
func (h *ingressBuild) choosePassthrough(candidates []candidate, routes []*model.Route) *passthrough {
	var chosen *passthrough
	for _, e := range h.entries {
		v := e.served
		if !v.Listener.Passthrough {
			continue
		}
		root := slices.IndexFunc(candidates, func(c candidate) bool { return c.entry == e && c.value == "/" && c.path != v.Root })
		reason, why := problem.HostConflict, h.mayNotPassThrough(e)
		switch {
		case why != "":
		case !slices.ContainsFunc(h.options.Listeners, func(l model.Listener) bool { return l.Scheme == model.HTTPS }):
			reason, why = problem.UnusedAnnotation, "the gateway has no https listener; ask the administrator to set listeners.https"
		case chosen != nil || root < 0 || routes[root].Elsewhere():
			reason, why = problem.UnusedAnnotation, fmt.Sprintf(
				"connections go to the backend of the path / of host %q, and this %s does not serve that path; add it, or remove the annotation", h.name, v.Kind)
		default:
			reason, why = problem.Unsupported, h.bypassed(e, candidates)
		}
		if why != "" {
			h.problems = append(h.problems, v.Problem(v.Object.Setting("ssl-passthrough").Field, reason, why).Until(problem.SettingIgnored))
			continue
		}
		c := &candidates[root]
		chosen = &passthrough{e, claim.Stream{
			Field: c.fields().Service, On: claim.OnHTTPS, Transport: model.TCP, ServerName: h.servedName(),
			Backend: c.path.Backend, Options: claim.StreamOptions{Retry: true},
		}}
		backend := &chosen.stream.Backend
		backend.Invalid = cmp.Or(backend.Invalid, h.foreignGuard(c, snapshot.Key{Namespace: v.Meta.Namespace, Name: backend.Service}))
		h.warnOfUnseenRequests(c, candidates)
	}
	return chosen
}

// mayNotPassThrough says whom e would take the host from, or "".
func (h *ingressBuild) mayNotPassThrough(e *entry) string {
	for _, older := range h.entries[:slices.Index(h.entries, e)] {
		if h.name != model.AnyHost && older.served.Meta.Namespace != e.served.Meta.Namespace {
			return fmt.Sprintf("the older %s serves host %q, and would get no more TLS connections; write another host, or remove one of the two", older.served.Key(), h.name)
		}
	}
	return h.mayNotChange(e.served)
}

// bypassed says which access control the passthrough of e would skip, or "". Other namespaces have no say: they have other
// backends, and could else turn it off.
func (h *ingressBuild) bypassed(e *entry, candidates []candidate) string {
	for _, c := range candidates {
		switch other := c.entry; {
		case c.version.Meta.Namespace != e.served.Meta.Namespace || strings.HasPrefix(c.path.Value, acmeChallenges):
		case c.version.hasGuards() || other != e && other.parsed.Withheld != "":
			return fmt.Sprintf("%s controls access to host %q by what requests contain, and the gateway cannot see requests that it passes through; "+
				"write backend-protocol: HTTPS instead, or let everybody in by removing that access control (for the global one, write enable-global-auth: \"false\")", c.version.Key(), h.name)
		case other.clients != nil && (e.clients == nil || e.clients.Within(other.clients).ID != e.clients.ID):
			return fmt.Sprintf("%s has narrower source ranges for host %q, and the gateway cannot see the paths of requests that it passes through; "+
				"write the same ranges here", c.version.Key(), h.name)
		}
	}
	return ""
}

// warnOfUnseenRequests tells the authors of what needs to see requests that it applies to plain HTTP only.
func (h *ingressBuild) warnOfUnseenRequests(root *candidate, candidates []candidate) {
	v := root.version
	unseen := func(f model.Filter) bool {
		return slices.Contains([]string{ratelimit.Filter{}.Kind(), inspection.Filter{}.Kind(), mirror.Filter{}.Kind()}, f.Kind())
	}
	if slices.ContainsFunc(root.path.Filters.List, unseen) || len(h.canaries) > 0 {
		h.problems = append(h.problems, v.Warning(v.Object.Setting("ssl-passthrough").Field, problem.UnusedAnnotation,
			"rate limits, ModSecurity, mirrors and canaries do not apply to TLS that is passed through, so all connections reach the backend; write backend-protocol: HTTPS instead"))
	}
	told := map[*entry]bool{}
	for _, c := range candidates {
		sameBackend := c.version.Meta.Namespace == v.Meta.Namespace && c.path.Backend == root.path.Backend
		if told[c.entry] || sameBackend || c.path == c.version.Root || strings.HasPrefix(c.path.Value, acmeChallenges) {
			continue
		}
		told[c.entry] = true
		h.problems = append(h.problems, c.version.Warning(c.fields().Whole, problem.HostConflict, fmt.Sprintf(
			"TLS for host %q is passed through to the path / of %s, so other paths get plain HTTP only; write another host", h.name, v.Key())))
	}
}

// notePassthrough keeps the list of passthrough hosts, from which streams are composed. next is nil for a host that is gone.
func (b *Builder) notePassthrough(name model.HostName, next *hostOutput) {
	if _, had := b.passthroughs[name]; had {
		delete(b.passthroughs, name)
		b.inputs.dirtyStreams = true
	}
	if next != nil && next.passthrough != nil {
		b.passthroughs[name], b.inputs.dirtyStreams = next.passthrough, true
	}
}

// composePassthrough adds the streams of the passthrough hosts, those of the oldest objects first.
func (s *streamBuild) composePassthrough() {
	all := slices.SortedFunc(maps.Values(s.passthroughs), func(a, b *passthrough) int {
		return cmp.Or(compareAge(a.entry, b.entry), cmp.Compare(a.stream.ServerName, b.stream.ServerName))
	})
	var sources []netip.Prefix
	for i, p := range all {
		if i == 0 || p.entry != all[i-1].entry {
			sources = p.entry.clients.Within(s.unblocked()).Prefixes()
		}
		s.compose(p.entry, &p.stream, sources)
	}
}

// unblocked are the clients that the administrator lets use the proxy; nil means all.
func (s *streamBuild) unblocked() *model.Clients {
	if rules := s.options.Settings.Rules; rules != nil {
		return rules.Clients
	}
	return nil
}

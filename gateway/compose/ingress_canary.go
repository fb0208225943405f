package compose

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"

	"headgate/gateway/claim"
	"headgate/gateway/compose/protection"
	"headgate/gateway/filter/canary"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

const (
	// maxCanaries bounds the canaries of one path: each request is compared with all of them.
	maxCanaries = 100
	// defaultCookieName is what an empty model.Cookie.Name means.
	defaultCookieName = "INGRESSCOOKIE"
	markDigits        = 8
)

// canaryKey is what a canary and its main path have in common.
type canaryKey struct {
	namespace, path string
	exact, fallback bool
}

func (c *candidate) canaryKey() canaryKey {
	key := canaryKey{c.version.Meta.Namespace, c.path.Value, c.path.Exact, c.path.IsFallback()}
	if !key.exact {
		key.path = withoutSlash(key.path)
	}
	return key
}

// admitsStrangers reports whether the Ingress of a path has no check, or only limits and deny-lists.
func (c *candidate) admitsStrangers() bool {
	hasAllowList := c.entry.clients != nil && !c.version.OnlyDenyList
	return c.version.Guards == "" && !hasAllowList && protection.StrengthOf(c.version.policyGuards) < claim.Selects
}

// indexOf returns the index by host that a served entry belongs in.
func (in *inputs) indexOf(e *entry) map[model.HostName][]*entry {
	if e.served.Canary != nil {
		return in.canariesByHost
	}
	return in.byHost
}

// matchCanaries indexes the canaries of the host by their paths, and reports those that have none of the served ones.
func (h *ingressBuild) matchCanaries(served []candidate) {
	entries := h.inputs.canariesByHost[h.name]
	if len(entries) == 0 {
		return
	}
	h.canaries = map[canaryKey][]candidate{}
	for _, e := range entries {
		if e.closed != "" || !h.accepted(e.served) {
			continue
		}
		host := e.served.Host(model.HostKey{Name: h.name})
		for i := range host.Paths {
			h.listCanary(h.candidate(e, &host.Paths[i]))
		}
		if host.Fallback != nil {
			h.listCanary(h.candidate(e, host.Fallback))
		}
	}
	h.reportLoneCanaries(served)
}

func (h *ingressBuild) listCanary(c candidate) {
	key := c.canaryKey()
	switch list := h.canaries[key]; {
	case len(list) > 0 && list[len(list)-1].entry == c.entry: // it names the path twice
	case len(list) == maxCanaries:
		h.problems = append(h.problems, c.version.Problem(c.fields().Whole, problem.TooManyPaths,
			fmt.Sprintf("the path has %d older canaries, so this one gets no requests; remove some", maxCanaries)).WithEffect(problem.LeftOut))
	default:
		h.canaries[key] = append(list, c)
	}
}

// reportLoneCanaries reports the canaries that belong to none of the paths that are served.
func (h *ingressBuild) reportLoneCanaries(served []candidate) {
	mains := map[canaryKey]bool{}
	for i := range served {
		mains[served[i].canaryKey()] = true
	}
	var lone []problem.Problem
	for key, list := range h.canaries {
		if mains[key] {
			continue
		}
		for _, c := range list {
			lone = append(lone, c.version.Problem(c.fields().Match, problem.CanaryUnmatched, fmt.Sprintf(
				"no other %s in namespace %s serves path %s (%s) of host %q, so this canary gets no requests; "+
					"write the host, path and path type of the main %[1]s, and put the canary into its namespace",
				c.version.Kind, key.namespace, problem.Quote(c.path.Value), typeName(c.path), h.name)))
		}
	}
	slices.SortFunc(lone, problem.Compare)
	h.problems = append(h.problems, lone...)
}

// addCanaries never closes the route: a canary that cannot be used is left out.
func (h *ingressBuild) addCanaries(main *candidate, r *model.Route) {
	if len(h.canaries) == 0 || r.Elsewhere() {
		return
	}
	f := canary.Filter{Session: sessionName(main.path.Settings.Balancing)}
	const all = 1 + 1e-9 // allows for rounding
	shares := 0.0
	for _, c := range h.canaries[main.canaryKey()] {
		one, usable := h.canaryOf(&c, main, r)
		if !usable {
			continue
		}
		f.List = append(f.List, one)
		if shares += float64(one.Weight) / float64(one.Total); shares > all && one.Weight > 0 {
			h.problems = append(h.problems, c.version.Warning(c.fields().Whole, problem.PathConflict,
				"the weights of the canaries of this path add up to more than 100 %, so they share all requests in proportion; lower them"))
		}
		if c.version.Canary.Guarded && main.admitsStrangers() {
			h.problems = append(h.problems, c.version.Warning(c.fields().Whole, problem.UnusedAnnotation, fmt.Sprintf(
				"access control on a canary has no effect, and %s has none; move these annotations there", main.version.Key())))
		}
	}
	if len(f.List) > 0 {
		r.Filters = append(r.Filters, f)
	}
}

func (h *ingressBuild) canaryOf(c, main *candidate, r *model.Route) (canary.Canary, bool) {
	if c.version.Canary.Restricted && main.admitsStrangers() {
		h.problems = append(h.problems, c.version.Problem(c.fields().Whole, problem.Unsupported, fmt.Sprintf(
			"a canary cannot restrict access, and %s does not; move the snippet or annotation there",
			main.version.Key())).Until(problem.CanaryUnused))
		return canary.Canary{}, false
	}
	if !protection.Includes(main.version.policyGuards, c.version.policyGuards) {
		h.problems = append(h.problems, c.version.Problem(c.fields().Whole, problem.ClosedForProtection, fmt.Sprintf(
			"a canary gets only the policies of %s, which lacks one that this one names; name it there, too",
			main.version.Key())).Until(problem.CanaryUnused))
		return canary.Canary{}, false
	}
	service, port := h.canaryService(c)
	if service == nil || h.withhold(c, r, h.forgeriesFor(r, service.Key)) != "" {
		return canary.Canary{}, false
	}
	balancing := withWrittenPort(canaryBalancing(c, main), c.path.Backend, port)
	choice := h.choosePolicy(balancing, service)
	if choice.cookie && main.matching != byPattern {
		r.CookiePath = cookiePath(main.value)
	}
	ref := upstreamRef{service: service.Key, port: port, policy: choice.policy}
	h.usedUpstreams = append(h.usedUpstreams, ref)
	one := canary.Canary{CanaryRule: c.version.Canary.CanaryRule, Upstream: ref.id()}
	one.From = [5]string{c.version.Kind, c.version.Meta.Namespace, c.version.Meta.Name, service.Name, strconv.Itoa(int(port))}
	if name := sessionName(balancing); name != "" && !c.version.Canary.IgnoreSessions {
		one.Session, one.Mark = name, balancing.Cookie.Mark
	}
	return one, true
}

// canaryService finds the backend of a canary, or reports why there is none and returns nil.
func (h *ingressBuild) canaryService(c *candidate) (*snapshot.Service, uint16) {
	if c.path.Backend.Invalid != "" {
		return nil, 0
	}
	key := snapshot.Key{Namespace: c.version.Meta.Namespace, Name: c.path.Backend.Service}
	h.seenServices = append(h.seenServices, key)
	service := h.inputs.services[key]
	if service == nil {
		p := c.version.Problem(c.fields().Service, problem.BackendNotFound,
			fmt.Sprintf("there is no Service %s; create it or write the name of one that exists", key))
		h.problems = append(h.problems, p.WaitsFor("Service", key).Until(problem.CanaryUnused))
		return nil, 0
	}
	port, why := findPort(service, c.path.Backend)
	if why != "" {
		h.problems = append(h.problems, c.version.Problem(c.fields().Port, problem.PortNotFound, why).Until(problem.CanaryUnused))
		return nil, 0
	}
	if h.foreignGuard(c, key) != "" {
		return nil, 0
	}
	return service, port
}

// canaryBalancing adds the sticky cookie of the main path to the canary's own settings, and marks its values.
func canaryBalancing(c, main *candidate) *claim.Balancing {
	b := *cmp.Or(c.path.Settings.Balancing, &claim.Balancing{})
	if inherited := main.path.Settings.Balancing; sessionName(inherited) != "" && !c.version.Canary.IgnoreSessions {
		b.Affinity, b.Cookie = true, inherited.Cookie
	}
	if b.Affinity {
		b.Cookie.Mark = hashOfTexts(c.version.Key().String())[:markDigits]
	}
	return &b
}

// sessionName is the name of the sticky cookie, or "" if there is none.
func sessionName(b *claim.Balancing) string {
	if b == nil || !b.Affinity {
		return ""
	}
	return cmp.Or(b.Cookie.Name, defaultCookieName)
}

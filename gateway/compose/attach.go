package compose

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose/protection"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/filter"
	"headgate/gateway/filter/respond"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// attaching gives the paths and streams of one version their policies (docs/design/0030-policies.md).
type attaching struct {
	*Builder
	v *version
	// defaults are those of the configuration.
	defaults []claim.PolicyRef
	// What is shared before stays shared. Lists are known by their first elements.
	lists   map[[2]any][]claim.Path
	filters map[[2]any]*claim.Filters

	keys     []snapshot.Key
	problems []problem.Problem
	// guards and closed are those of any path that has some.
	guards, closed string
	// These are for the version.
	confiners []*edgepolicy.Policy
	noSolvers []model.HostKey
}

// attachPolicies replaces the served version of an entry, and the newest one, by copies whose paths have their policies.
func (b *Builder) attachPolicies(e *entry) (problems []problem.Problem) {
	var keys []snapshot.Key
	same := e.served == e.newest
	if served := b.attach(e.served); served != nil {
		e.served, keys, problems = served.v, served.keys, served.problems
		if !e.served.Derived { // all paths of an Ingress have the same policies
			e.closed = cmp.Or(e.closed, served.closed)
		}
	}
	if same {
		e.newest = e.served
	} else if newest := b.attach(e.newest); newest != nil {
		e.newest, keys = newest.v, append(keys, newest.keys...)
	}
	if keys != nil {
		b.policies.setUser(e, sortedUnique(keys, snapshot.Key.Compare))
	}
	return problems
}

// attach returns nil for a version without policies.
func (b *Builder) attach(written *version) *attaching {
	v := b.withTargetingPolicies(written)
	var defaults []claim.PolicyRef
	if len(v.Hosts) > 0 || slices.ContainsFunc(v.Streams, func(s claim.Stream) bool { return s.On == claim.OnGateway }) {
		defaults = edgepolicy.Defaults(b.options.Policies, v.Meta.Namespace)
	}
	if defaults == nil && !v.NamesPolicies() {
		return nil
	}
	a := &attaching{Builder: b, v: v, defaults: defaults, lists: map[[2]any][]claim.Path{}, filters: map[[2]any]*claim.Filters{}}
	c := *v.Claim
	c.Hosts, c.Streams = slices.Clone(v.Hosts), slices.Clone(v.Streams)
	for i := range c.Hosts {
		host := &c.Hosts[i]
		if host.Paths = a.paths(host.Paths, host.Policies); host.Fallback != nil {
			host.Fallback = &a.paths([]claim.Path{*host.Fallback}, host.Policies)[0]
		}
		if host.Listener != "" {
			a.confineRules(host)
		}
	}
	if !v.hasRules() {
		c.Hosts = a.confineIngress(c.Hosts)
	}
	for i := range c.Streams {
		a.stream(&c.Streams[i])
	}
	if len(v.Hosts)+len(v.Streams) == 0 { // a Gateway gets the problems of its own references
		a.combine(v.Policies)
	}
	a.v = &version{
		Claim: &c, patterns: v.patterns, lookalikes: v.lookalikes,
		written: written, policyGuards: a.guards, confiners: a.confiners, noSolvers: a.noSolvers,
	}
	slices.SortFunc(a.problems, problem.Compare)
	a.problems = slices.Compact(a.problems)
	return a
}

// firstOf identifies a list among those of a claim.
func firstOf[T any](list []T) *T {
	if len(list) == 0 {
		return nil
	}
	return &list[0]
}

func (a *attaching) paths(written []claim.Path, ofGateway []claim.PolicyRef) []claim.Path {
	key := [2]any{firstOf(written), firstOf(ofGateway)}
	if known, found := a.lists[key]; found {
		return known
	}
	paths := slices.Clone(written)
	for i := range paths {
		p := &paths[i]
		p.Filters = a.withPolicies(p.Filters, ofGateway)
		if isSolver(*p) {
			a.warnOfCheckedChallenge(p)
		}
	}
	a.lists[key] = paths
	return paths
}

func (a *attaching) withPolicies(written *claim.Filters, ofGateway []claim.PolicyRef) *claim.Filters {
	key := [2]any{written, firstOf(ofGateway)}
	if a.filters[key] != nil {
		return a.filters[key]
	}
	f := written
	if refs := slices.Concat(a.defaults, ofGateway, a.v.Policies, written.Policies); len(refs) > 0 {
		f = new(*written)
		f.Attached = a.combine(refs)
		for _, one := range f.Attached.Filters {
			f.Bytes += filter.Size(one.(filter.Filter))
		}
	}
	a.filters[key] = f
	return f
}

// combine looks up policies, the outermost first. The checks of one that is named twice run once.
func (a *attaching) combine(refs []claim.PolicyRef) *claim.Attached {
	out := &claim.Attached{}
	var blocks edgepolicy.Combination
	for _, ref := range refs {
		p, why := a.lookUp(ref)
		out.Mentions = append(out.Mentions, ref.String())
		first := !slices.Contains(out.Policies, ref.Key)
		if first && (p == nil || p.status.Served.Checks()) {
			out.Guards += protection.Entry(ref.String(), p.strength())
		}
		if first && ref.Invalid == "" {
			out.Policies = append(out.Policies, ref.Key)
			out.Names = append(out.Names, ref.String())
		}
		if out.Closed = cmp.Or(out.Closed, why); p != nil {
			attached := edgepolicy.AttachedBy(ref, p.blocks)
			blocks = blocks.Add(slices.DeleteFunc(attached, func(b edgepolicy.Block) bool { return b.Check && !first }))
		}
	}
	if out.Closed == "" {
		out.Filters = blocks.Filters()
	}
	a.guards, a.closed = cmp.Or(a.guards, out.Guards), cmp.Or(a.closed, out.Closed)
	return out
}

// lookUp returns a policy that can be served, or reports why there is none.
func (a *attaching) lookUp(ref claim.PolicyRef) (_ *resolvedPolicy, why string) {
	if ref.Invalid != "" {
		a.report(ref, problem.InvalidPolicy, ref.Invalid)
		return nil, "the name of one of its policies cannot be read"
	}
	a.keys = appendChanged(a.keys, ref.Key)
	p, name := a.policies.byKey[ref.Key], snapshot.KindEdgePolicy+" "+ref.String()
	reason, advice := problem.PolicyNotFound, "create it, or correct the name"
	switch {
	case p == nil && a.policies.unread != "":
		why, advice = "there is no "+name, "create it; those of the cluster are not read: "+a.policies.unread
	case p == nil:
		why = "there is no " + name
	case ref.By.Kind != "" && !cmp.Or(p.status.Served, p.newest).SharedWith(ref.By.Namespace):
		reason, why, advice = problem.PolicyNotShared, name+" is not shared with namespace "+ref.By.Namespace, "have that added to its shareWith"
	case p.status.Served == nil || p.noRoom.Reason != "":
		reason, why, advice = problem.PolicyNotReady, name+" cannot be served", "fix what its status and its Events report"
	default:
		return p, ""
	}
	a.report(ref, reason, why+"; "+advice)
	return nil, why
}

// report says who has named a policy, if that is not the object itself.
func (a *attaching) report(ref claim.PolicyRef, reason problem.Reason, message string) {
	field := ref.Field
	switch {
	case ref.By.Kind == "":
		field, message = a.v.Object.RulesField(), "the gateway's configuration names a policy: "+message
	case ref.By.Kind == snapshot.KindEdgePolicy:
		field = a.v.Object.RulesField()
		message = "a policy targets this object, its Gateway or its backend, and targets are not supported: " + message
	case ref.By != a.v.Key():
		field, message = "spec.parentRefs", ref.By.String()+" names a policy: "+message
	}
	p := a.v.Problem(field, reason, message).Until(a.outcome())
	if reason == problem.PolicyNotFound {
		p = p.WaitsFor(snapshot.KindEdgePolicy, ref.Key)
	}
	a.problems = append(a.problems, p)
}

// outcome is what happens to the traffic of the object while one of its policies cannot be served.
func (a *attaching) outcome() problem.Outcome {
	switch {
	case a.v.Canary != nil:
		return problem.CanaryUnused
	case len(a.v.Streams) > 0:
		return problem.ConnectionsRefused
	case a.v.Derived && !strings.HasSuffix(a.v.Kind, "Route"):
		return problem.RoutesClosed
	case a.v.Derived:
		return problem.RequestsFail
	}
	return problem.PathsClosed
}

// stream refuses the connections of a TCPRoute, UDPRoute or TLSRoute under a policy with checks, which need to see requests.
func (a *attaching) stream(s *claim.Stream) {
	why := a.confineStream(s)
	for _, ref := range slices.Concat(a.defaults, s.Policies, a.v.Policies) {
		p, closed := a.lookUp(ref)
		if p != nil && p.status.Served.Checks() {
			closed = fmt.Sprintf("EdgePolicy %s checks requests, and the gateway sees none of a %s", ref.Key, a.v.Kind)
			a.report(ref, problem.ClosedForProtection, closed+"; write an HTTPRoute, or use a Gateway and a namespace without that policy")
		}
		why = cmp.Or(why, closed)
	}
	if why != "" {
		s.Backends = slices.Clone(s.Backends)
		for i := range s.Backends {
			s.Backends[i].Invalid = why
		}
	}
}

// warnOfCheckedChallenge tells why a certificate is not being issued. Only its own except lifts a policy.
func (a *attaching) warnOfCheckedChallenge(path *claim.Path) {
	for _, key := range path.Filters.OfPolicies().Policies {
		if p := a.policies.byKey[key]; p != nil && p.status.Served != nil && p.status.Served.Checks() && !p.status.Served.Exempts(path.Value) {
			a.problems = append(a.problems, a.v.Warning(a.v.Object.PathFields(path.Position).Whole, problem.DoubtfulInput, fmt.Sprintf(
				"EdgePolicy %s also checks this ACME challenge, so the certificate may not be issued; add {path: %s} to its except", key, strings.TrimSuffix(acmeChallenges, "/"))))
		}
	}
}

// answeredByPolicy reports whether a policy takes the place of the backend of a path.
func answeredByPolicy(p *claim.Path) bool {
	_, answers := model.FilterOf[respond.Filter](p.Filters.OfPolicies().Filters)
	return answers
}

// addPolicies gives a route the filters of its policies. It returns why the route must be closed, or "".
func (h *hostBuild) addPolicies(c *candidate, r *model.Route) string {
	attached := c.path.Filters.Attached
	if attached == nil || attached.Closed != "" {
		return c.path.Filters.OfPolicies().Closed
	}
	r.Filters = slices.Concat(r.Filters, attached.Filters)
	for _, f := range attached.Filters {
		fitter, is := f.(filter.Fitter)
		if !is {
			continue
		}
		fitted, err := fitter.Fit(h.env(c, r))
		if err != nil {
			return cmp.Or(err.Error(), "a policy cannot be applied")
		}
		if at := slices.IndexFunc(r.Filters, func(other model.Filter) bool { return other.Kind() == f.Kind() }); fitted != nil {
			r.Filters[at] = fitted
		} else {
			r.Filters = slices.Delete(r.Filters, at, at+1)
		}
	}
	if len(r.Filters) == 0 {
		r.Filters = nil
	}
	for _, key := range attached.Policies {
		for name, value := range h.policies.byKey[key].shared {
			store(&h.shared, name, value)
		}
		for _, clients := range h.policies.byKey[key].clients {
			h.openTo(clients)
		}
	}
	return ""
}

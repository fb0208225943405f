package attach

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/protection"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// attacher gives the paths and streams of one version their policies (docs/design/0030-policies.md).
type attacher struct {
	*Stage
	v *versions.Version
	// defaults are those of the configuration.
	defaults []claim.PolicyRef
	// ofBackends are those that the configuration attaches to Services.
	ofBackends map[snapshot.Key][]claim.PolicyRef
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

// Attach replaces the served version of an entry, and the newest one, by copies whose paths have their policies.
func (st *Stage) Attach(e *core.Entry) (problems []problem.Problem) {
	var keys []snapshot.Key
	same := e.Served == e.Newest
	if served := st.attach(e.Served); served != nil {
		e.Served = served.v
		keys = served.keys
		problems = served.problems
		if !e.Served.Derived { // all paths of an Ingress have the same policies
			e.Closed = cmp.Or(e.Closed, served.closed)
		}
	}
	if same {
		e.Newest = e.Served
	} else if newest := st.attach(e.Newest); newest != nil {
		e.Newest = newest.v
		keys = append(keys, newest.keys...)
	}
	if keys != nil {
		st.SetUser(e, collection.SortedUnique(keys, snapshot.Key.Compare))
	}
	return problems
}

// attach returns nil for a version without policies.
func (st *Stage) attach(written *versions.Version) *attacher {
	v := st.withTargetingPolicies(written)
	var defaults []claim.PolicyRef
	if len(v.Hosts) > 0 || slices.ContainsFunc(v.Streams, func(s claim.Stream) bool { return s.On == claim.OnGateway }) {
		defaults = edgepolicy.Defaults(st.Options.PoliciesOf(v.ListedClass), v.Meta.Namespace)
		defaults = append(defaults, st.edits.Closing(v.Claim)...)
	}
	ofBackends := st.policiesOfBackends(v)
	if defaults == nil && ofBackends == nil && !v.NamesPolicies() {
		return nil
	}
	a := &attacher{Stage: st, v: v, defaults: defaults, lists: map[[2]any][]claim.Path{}, filters: map[[2]any]*claim.Filters{}}
	a.ofBackends = ofBackends
	c := *v.Claim
	c.Hosts = slices.Clone(v.Hosts)
	c.Streams = slices.Clone(v.Streams)
	for i := range c.Hosts {
		host := &c.Hosts[i]
		host.Paths = a.paths(host.Paths, host.Policies)
		if host.Fallback != nil {
			host.Fallback = &a.paths([]claim.Path{*host.Fallback}, host.Policies)[0]
		}
		a.warnOfLoginLoop(host)
		if host.Listener != "" {
			a.confineRules(host)
		}
	}
	if !v.HasRules() {
		c.Hosts = a.confineIngress(c.Hosts)
	}
	for i := range c.Streams {
		a.stream(&c.Streams[i])
	}
	if len(v.Hosts)+len(v.Streams) == 0 { // a Gateway gets the problems of its own references
		a.combine(v.Policies)
	}
	a.v = &versions.Version{
		Claim: &c, Regexes: v.Regexes, Lookalikes: v.Lookalikes,
		Written: written, PolicyGuards: a.guards, Delegators: a.confiners, NoSolvers: a.noSolvers,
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

func (a *attacher) paths(written []claim.Path, ofGateway []claim.PolicyRef) []claim.Path {
	key := [2]any{firstOf(written), firstOf(ofGateway)}
	if known, found := a.lists[key]; found {
		return known
	}
	paths := slices.Clone(written)
	for i := range paths {
		p := &paths[i]
		p.Filters = a.withPolicies(a.withBackendPolicies(p), ofGateway)
		if urlmatch.IsSolver(*p) {
			a.warnOfCheckedChallenge(p)
		}
	}
	a.lists[key] = paths
	return paths
}

func (a *attacher) withPolicies(written *claim.Filters, ofGateway []claim.PolicyRef) *claim.Filters {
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
func (a *attacher) combine(refs []claim.PolicyRef) *claim.Attached {
	out := &claim.Attached{}
	var blocks edgepolicy.Combination
	for _, ref := range refs {
		if a.needsNoPolicy(ref) {
			continue
		}
		p, why := a.lookUp(ref)
		out.Mentions = append(out.Mentions, ref.String())
		first := !slices.Contains(out.Policies, ref.Key)
		if first && (p == nil || p.status.Served.Checks()) {
			out.Guards += protection.Entry(ref.String(), p.strength())
		}
		if first && ref.Invalid == "" && ref.Name != "" {
			out.Policies = append(out.Policies, ref.Key)
			out.Names = append(out.Names, ref.String())
		}
		out.Closed = cmp.Or(out.Closed, why)
		if p != nil {
			attached := edgepolicy.AttachedBy(ref, p.blocks)
			blocks = blocks.Add(slices.DeleteFunc(attached, func(b edgepolicy.Block) bool { return b.Check && !first }))
		}
	}
	if out.Closed == "" {
		out.Filters = blocks.Filters()
	}
	a.guards = cmp.Or(a.guards, out.Guards)
	a.closed = cmp.Or(a.closed, out.Closed)
	return out
}

// lookUp returns a policy that can be served, or reports why there is none.
func (a *attacher) lookUp(ref claim.PolicyRef) (_ *resolvedPolicy, why string) {
	if ref.Invalid != "" {
		a.report(ref, problem.InvalidPolicy, ref.Invalid)
		return nil, "the name of one of its policies cannot be read"
	}
	if ref.Name != "" {
		a.keys = collection.AppendChanged(a.keys, ref.Key)
	}
	if mismatch := a.mismatch(ref); mismatch != "" {
		unconfirmed := a.v.Problem(a.v.Object.RulesField(), problem.MappingNotConfirmed, mismatch).Until(a.outcome())
		if ref.By.Kind != "" { // the original of a copy is missing
			unconfirmed = unconfirmed.WaitsFor(ref.By.Kind, ref.By.Key)
		}
		a.problems = append(a.problems, unconfirmed)
		return nil, "access control of another product has changed or cannot be read, and its replacement is not confirmed"
	}
	p := a.policies.byKey[ref.Key]
	name := snapshot.KindEdgePolicy + " " + ref.String()
	reason := problem.PolicyNotFound
	advice := "create it, or correct the name"
	switch {
	case p == nil && a.policies.unread != "":
		why = "there is no " + name
		advice = "apply the output of 'headgate crd' and 'headgate rbac', because policies cannot be read: " + a.policies.unread
	case p == nil:
		why = "there is no " + name
	case ref.By.Kind != "" && !cmp.Or(p.status.Served, p.newest).SharedWith(ref.By.Namespace):
		reason = problem.PolicyNotShared
		why = name + " is not shared with namespace " + ref.By.Namespace
		advice = "have that added to its shareWith"
	case p.status.Served == nil || p.noRoom.Reason != "":
		reason = problem.PolicyNotReady
		why = name + " cannot be served"
		advice = "fix what its status and its Events report"
	case a.v.LosesClientIP && p.status.Served.ChecksClientIP():
		reason = problem.ClosedForProtection
		why = name + " cannot be applied"
		advice = a.v.WhyNoClientIP()
	default:
		return p, ""
	}
	a.report(ref, reason, why+"; "+advice)
	return nil, why
}

// report says who has named a policy, if that is not the object itself.
func (a *attacher) report(ref claim.PolicyRef, reason problem.Reason, message string) {
	field := ref.Field
	switch {
	case ref.By.Kind == "":
		field = a.v.Object.RulesField()
		message = "the gateway's configuration names a policy: " + message
	case ref.By.Kind == snapshot.KindEdgePolicy:
		field = a.v.Object.RulesField()
		message = "a policy targets this object, its Gateway or its backend, and targets are not supported: " + message
	case ref.By != a.v.Key():
		field = "spec.parentRefs"
		message = ref.By.String() + " names a policy: " + message
	}
	p := a.v.Problem(field, reason, message).Until(a.outcome())
	if reason == problem.PolicyNotFound {
		p = p.WaitsFor(snapshot.KindEdgePolicy, ref.Key)
	}
	a.problems = append(a.problems, p)
}

// outcome is what happens to the traffic of the object while one of its policies cannot be served.
func (a *attacher) outcome() problem.Outcome {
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
func (a *attacher) stream(s *claim.Stream) {
	why := a.confineStream(s)
	for _, ref := range slices.Concat(a.defaults, s.Policies, a.v.Policies, a.policiesOfStream(s)) {
		if a.needsNoPolicy(ref) {
			continue
		}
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
func (a *attacher) warnOfCheckedChallenge(path *claim.Path) {
	for _, key := range path.Filters.OfPolicies().Policies {
		if p := a.policies.byKey[key]; p != nil && p.status.Served != nil && p.status.Served.Checks() && !p.status.Served.Exempts(path.Value) {
			a.problems = append(a.problems, a.v.Warning(a.v.Object.PathFields(path.Position).Whole, problem.DoubtfulInput, fmt.Sprintf(
				"EdgePolicy %s also checks this ACME challenge, so the certificate may not be issued; add {path: %s} to its except",
				key, strings.TrimSuffix(urlmatch.ACMEChallenges, "/"))))
		}
	}
}

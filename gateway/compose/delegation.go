package compose

import (
	"cmp"
	"fmt"
	"regexp/syntax"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// This file keeps objects within the paths that the field delegate of a policy gives their namespace (docs/design/0030-policies.md).

// delegation is an entry of a policy that an object must keep to.
type delegation struct {
	*edgepolicy.Delegation
	policy snapshot.Key
}

// delegators lists the policies that confine the namespace of the object. One that cannot be served closes its paths anyway.
func (a *attaching) delegators(ofGateway []claim.PolicyRef) (policies []*edgepolicy.Policy) {
	for _, ref := range slices.Concat(a.defaults, ofGateway, a.v.Policies) {
		if p := a.policies.byKey[ref.Key]; p != nil && p.status.Served != nil && len(p.status.Served.Delegate) > 0 && ref.Namespace != a.v.Meta.Namespace {
			policies = append(policies, p.status.Served)
		}
	}
	return policies
}

func delegationsOn(policies []*edgepolicy.Policy, host model.HostName) (all []delegation) {
	for _, p := range policies {
		for _, d := range p.Delegations(host) {
			all = append(all, delegation{d, p.Key})
		}
	}
	return all
}

// withheld returns the first entry that keeps a part of an extent from a namespace, and a path in that part. The path is "" if none does.
func withheld(all []delegation, namespace string, e edgepolicy.Extent) (by delegation, path string) {
	for _, d := range all {
		if path := d.Withholds(namespace, e); path != "" {
			return d, path
		}
	}
	return delegation{}, ""
}

func (d delegation) refusal(namespace, path string) string {
	return fmt.Sprintf("EdgePolicy %s does not delegate %s of host %q to namespace %s", d.policy, problem.Quote(path), d.Host, namespace)
}

// confineRules closes the matches of a route that leave its paths. Like any match that cannot be read, they then take no requests from
// other namespaces, and still keep those that they protect from the more open rules of their own.
func (a *attaching) confineRules(host *claim.Host) {
	all, namespace := delegationsOn(a.delegators(host.Policies), host.Name), a.v.Meta.Namespace
	_, challenges := withheld(all, namespace, edgepolicy.Extent{Path: acmeChallenges})
	if challenges != "" || slices.ContainsFunc(slices.Concat(a.defaults, host.Policies), a.isUnknown) {
		a.noSolvers = append(a.noSolvers, host.HostKey)
	}
	if all == nil {
		return
	}
	var entries strings.Builder
	for _, d := range all {
		entries.WriteString(d.policy.String() + " " + d.Host + " ")
	}
	key := [2]any{firstOf(host.Paths), entries.String()}
	if a.lists[key] == nil {
		paths := slices.Clone(host.Paths)
		for i := range paths {
			if by, path := withheld(all, namespace, extentOf(&paths[i].Match)); path != "" {
				a.refuseMatch(&paths[i], by, path, host.Name)
			} else {
				a.yieldInnerPaths(&paths[i], all)
			}
		}
		a.lists[key] = paths
	}
	host.Paths = a.lists[key]
}

// maxYieldsBytes keeps a rule with its model.Route.Yields within one record of the proxy.
const maxYieldsBytes = 128 << 10

// yieldInnerPaths notes the paths of other namespaces that a prefix encloses. Gateway API ranks host names above paths, so without
// this the owner of "/" on shop.example.com would take the requests for /pay from a route for *.example.com.
func (a *attaching) yieldInnerPaths(p *claim.Path, all []delegation) {
	if p.Exact || p.Regex {
		return
	}
	var inner model.Prefixes
	for _, d := range all {
		inner = append(inner, d.WithheldBelow(a.v.Meta.Namespace, p.Value)...)
	}
	inner = sortedUnique(inner, strings.Compare)
	switch {
	case inner.Size() > maxYieldsBytes:
		p.Unreadable = cmp.Or(p.Unreadable, "the prefix encloses too many paths that are delegated to other namespaces")
		tooWide := a.v.Problem(a.v.Object.PathFields(p.Position).Match, problem.PathNotDelegated,
			p.Unreadable+"; write a longer prefix, or an exact host name")
		a.problems = append(a.problems, tooWide.Until(problem.RequestsFail))
	case len(inner) > 0:
		p.Yields = &inner
	}
}

// isUnknown reports whether nobody can say what a policy delegates.
func (a *attaching) isUnknown(ref claim.PolicyRef) bool {
	p := a.policies.byKey[ref.Key]
	return p == nil || p.status.Served == nil && p.newest.Invalid
}

func (a *attaching) refuseMatch(p *claim.Path, by delegation, path string, host model.HostName) {
	why, advice := by.refusal(a.v.Meta.Namespace, path), ""
	switch own := by.PathsOf(a.v.Meta.Namespace); {
	case len(own) > 0:
		const most = 8
		advice = "write a path below " + strings.Join(own[:min(len(own), most)], " or ")
		if p.Regex {
			advice += ", as a prefix or as a regular expression in RE2 syntax that begins with it and a slash"
		}
	case host == model.AnyHost || host.Wildcard():
		advice = "write the host names of the route"
	default:
		advice = "take the host out of the route"
	}
	p.Unreadable = cmp.Or(p.Unreadable, why)
	a.problems = append(a.problems, a.v.Problem(a.v.Object.PathFields(p.Position).Match, problem.PathNotDelegated,
		why+"; "+advice+", or have the namespace added to spec.delegate of the policy; until then the match is not served"))
}

// extentOf says which requests a match may take. Conditions only decide among matches of the same path.
func extentOf(m *claim.Match) edgepolicy.Extent {
	if !m.Regex {
		return edgepolicy.Extent{Path: m.Value, Exact: m.Exact, Yields: !m.Exact}
	}
	beginning := provenBeginning(m.Value)
	return edgepolicy.Extent{Path: beginning[:strings.LastIndexByte(beginning, '/')+1]}
}

// provenBeginning is what every path begins with that a pattern matches. certainBeginning alone is a guess that an author can mislead,
// as with "/a/[(]|/b". So a parser must agree, which accepts only what PCRE and RE2 have in common.
func provenBeginning(pattern string) string {
	re, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return "/"
	}
	parts := []*syntax.Regexp{re}
	if re.Op == syntax.OpConcat {
		parts = re.Sub
	}
	if parts[0].Op == syntax.OpBeginText && len(parts) > 1 {
		parts = parts[1:]
	}
	parsed, guessed := string(parts[0].Rune), certainBeginning(pattern)
	switch {
	case parts[0].Op != syntax.OpLiteral || parts[0].Flags&syntax.FoldCase != 0:
	case strings.HasPrefix(parsed, guessed):
		return guessed
	case strings.HasPrefix(guessed, parsed):
		return parsed
	}
	return "/"
}

// confineIngress takes from an Ingress the host names and aliases of which its namespace may not serve every path. An Ingress takes a
// whole host from routes, and changes the paths of the other Ingresses there.
func (a *attaching) confineIngress(hosts []claim.Host) []claim.Host {
	if a.confiners = a.delegators(nil); a.confiners == nil {
		return hosts
	}
	refused := func(name model.HostName) bool {
		why := hostWithheld(a.confiners, a.v.Meta.Namespace, name)
		if why != "" {
			a.problems = append(a.problems, needsWholeHost(a.v, why, name))
		}
		return why != ""
	}
	for i := range hosts {
		hosts[i].Aliases = slices.DeleteFunc(slices.Clone(hosts[i].Aliases), func(alias claim.Alias) bool { return refused(alias.Name) })
	}
	return slices.DeleteFunc(hosts, func(host claim.Host) bool { return refused(host.Name) })
}

func needsWholeHost(ingress *version, why string, name model.HostName) problem.Problem {
	return ingress.Problem(ingress.Object.RulesField(), problem.PathNotDelegated, fmt.Sprintf(
		"%s, and an Ingress needs the whole host; write an HTTPRoute for the delegated paths; until then the Ingress is not served on %s", why, name))
}

// withheldFrom says why an Ingress, which may be nil, loses a host to a route whatever its age, or returns "". Only the Gateways of
// headgate's own namespace count, or anybody could take any host. The last valid version of a policy holds while it is being corrected.
func (b *Builder) withheldFrom(ingress, route *version, host model.HostKey) string {
	if ingress == nil {
		return ""
	}
	var refs []claim.PolicyRef
	if at, found := claim.FindHost(route.Hosts, host); found {
		refs = route.Hosts[at].Policies
	} else if at := slices.IndexFunc(route.Streams, func(s claim.Stream) bool { return s.Listener == host.Listener }); at >= 0 {
		refs = route.Streams[at].Policies
	}
	var policies []*edgepolicy.Policy
	for _, ref := range refs {
		if p := b.memory.policies[ref.Key]; p != nil && ref.By.Namespace == b.options.OwnNamespace && ref.Namespace != ingress.Meta.Namespace {
			policies = append(policies, p)
		}
	}
	return hostWithheld(policies, ingress.Meta.Namespace, host.Name)
}

// hostWithheld says why a namespace may not have a whole host, or returns "". What has no host name gets only the names that nobody has.
func hostWithheld(policies []*edgepolicy.Policy, namespace string, name model.HostName) string {
	if name == model.AnyHost {
		return ""
	}
	by, path := withheld(delegationsOn(policies, name), namespace, edgepolicy.WholeHost())
	if path == "" {
		return ""
	}
	return by.refusal(namespace, path)
}

// confineStream says why the connections of a TLSRoute are refused, or returns "". The gateway sees none of their paths.
func (a *attaching) confineStream(s *claim.Stream) string {
	policies := a.delegators(s.Policies)
	for _, name := range s.ServerNames {
		if by, path := withheld(delegationsOn(policies, hostOfServerName(name)), a.v.Meta.Namespace, edgepolicy.WholeHost()); path != "" {
			why := by.refusal(a.v.Meta.Namespace, path)
			a.problems = append(a.problems, a.v.Problem(filter.Either(name == model.AnyServerName, "spec", "spec.hostnames"), problem.PathNotDelegated, fmt.Sprintf(
				"%s, and a %s needs the whole host; write an HTTPRoute, or another host name; until then connections are refused", why, a.v.Kind)))
			return why
		}
	}
	return ""
}

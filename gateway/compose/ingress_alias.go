package compose

import (
	"fmt"
	"reflect"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/filter/redirect"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// aliasAllowance is how much of the proxy's memory an alias may take for the paths that other objects have on its host: about a hundred.
// The object that asks for the alias is charged for it.
const aliasAllowance = 64 << 10

// aliasClaim is an object's request for a further name of one of its hosts.
type aliasClaim struct {
	claim.Alias
	entry *entry
	of    model.HostName
}

func (in *inputs) linkAliases(e *entry, host *claim.Host) {
	for _, alias := range host.Aliases {
		list := in.byAlias[alias.Name]
		at, _ := slices.BinarySearchFunc(list, e, func(a aliasClaim, e *entry) int { return compareAge(a.entry, e) })
		in.byAlias[alias.Name] = slices.Insert(list, at, aliasClaim{alias, e, host.Name})
		in.dirtyHosts[alias.Name] = struct{}{}
	}
}

func (in *inputs) unlinkAliases(e *entry, host *claim.Host) {
	for _, alias := range host.Aliases {
		in.byAlias[alias.Name] = slices.DeleteFunc(in.byAlias[alias.Name], func(a aliasClaim) bool { return a.entry == e })
		if len(in.byAlias[alias.Name]) == 0 {
			delete(in.byAlias, alias.Name)
		}
		in.dirtyHosts[alias.Name] = struct{}{}
	}
}

// dirtyAliases marks the aliases of all hosts that are to be built again.
func (in *inputs) dirtyAliases() {
	if len(in.byAlias) == 0 {
		return
	}
	var names []model.HostName
	for name := range in.dirtyHosts {
		for _, e := range in.byHost[name] {
			for _, alias := range e.served.Host(model.HostKey{Name: name}).Aliases {
				names = append(names, alias.Name)
			}
		}
	}
	for _, name := range names {
		in.dirtyHosts[name] = struct{}{}
	}
}

// chooseAlias returns the oldest claim that may have a name as an alias, or nil, and reports the others. rules are the objects that
// have the name as a host.
func (b *Builder) chooseAlias(name model.HostName, rules []*entry) *aliasClaim {
	var winner *aliasClaim
	var problems []problem.Problem
	var rivals []rivalry
	for _, a := range b.inputs.byAlias[name] {
		why := ""
		switch {
		case a.entry.closed == noRoomInState:
		case name == b.options.Dashboard.Host && b.options.Dashboard.excludes(a.entry.served):
			why = "it is reserved for the dashboard of the gateway; write another name"
		case len(rules) > 0:
			why = fmt.Sprintf("%s has a rule for it; remove one of the two", rules[0].served.Key())
		case winner == nil:
			if why = b.refuseAlias(a); why == "" {
				winner = &a
			}
		case winner.of != a.of || winner.Redirect != a.Redirect:
			why = fmt.Sprintf("the older %s uses it for host %q; remove one of the two", winner.entry.served.Key(), winner.of)
		}
		if why != "" {
			problems = append(problems, a.conflict(why))
		}
		if why != "" && !a.Redirect && !a.Withdrawn && a.entry.checks != "" {
			rivals = append(rivals, rivalry{winner: model.HostKey{Name: name}, loser: model.HostKey{Name: a.of}, by: a.entry.served.Key()})
		}
	}
	b.gaps.setRivals(noteKey{"alias", string(name)}, rivals)
	b.notes.set("alias", string(name), problems)
	return winner
}

func (a aliasClaim) conflict(why string) problem.Problem {
	name := "server-alias"
	if a.Redirect {
		name = "from-to-www-redirect"
	}
	setting := a.entry.served.Object.Setting(name)
	return a.entry.served.Warning(setting.Field, problem.HostConflict, fmt.Sprintf("%s: the name %q is not used: %s", setting.Title, a.Name, why))
}

// refuseAlias says why an object may not copy its host, or returns "".
func (b *Builder) refuseAlias(a aliasClaim) string {
	if a.Redirect {
		return ""
	}
	entries := b.inputs.byHost[a.of]
	if owner := entries[0].served; owner.Meta.Namespace != a.entry.served.Meta.Namespace {
		return fmt.Sprintf("host %q belongs to the older %s of another namespace; write a rule for the name instead", a.of, owner.Key())
	}
	var others int64
	for _, e := range entries {
		if e != a.entry {
			others += hostSize(e.served, e.served.Host(model.HostKey{Name: a.of})).served - hostBytes
		}
	}
	if others > aliasAllowance {
		return fmt.Sprintf("other objects have too many paths on host %q; write rules for the name instead", a.of)
	}
	return ""
}

// aliasRoutes holds the routes of one alias of each host.
type aliasRoutes map[model.HostName][]*model.Route

// share replaces each route that another alias of the host has, too. Most routes do not depend on the name.
func (c aliasRoutes) share(of model.HostName, routes []*model.Route) []*model.Route {
	other := c[of]
	for i := range min(len(routes), len(other)) {
		if reflect.DeepEqual(routes[i], other[i]) {
			routes[i] = other[i]
		}
	}
	if !slices.Equal(routes, other) {
		c[of] = routes
		return routes
	}
	return other
}

// buildAlias builds the host of h under another name.
func (h *ingressBuild) buildAlias(a *aliasClaim, copies aliasRoutes) hostOutput {
	var out hostOutput
	if a.Redirect {
		out = h.buildRedirectHost(a.entry.served)
	} else {
		h.alias, h.withdrawn = a.Name, a.Withdrawn
		out = h.build()
		out.host.Routes = copies.share(h.name, out.host.Routes)
	}
	out.host.Name = a.Name
	namespace := a.entry.served.Meta.Namespace
	own := h.newIngressBuild(a.Name, nil)
	own.entries = slices.DeleteFunc(slices.Clone(h.entries), func(e *entry) bool { return e.served.Meta.Namespace != namespace })
	if certificate, _ := own.chooseCertificate(); certificate != "" {
		out.host.Certificate, out.host.TLS, out.host.HSTS = certificate, true, true
	}
	out.order = own.order
	h.problems = append(h.problems, own.problems...)
	out.secrets = sortedUnique(append(own.seenSecrets, out.secrets...), snapshot.Key.Compare)
	return out
}

// buildRedirectHost makes a host that redirects everything to the host of h.
func (h *ingressBuild) buildRedirectHost(by *version) hostOutput {
	route := &model.Route{
		Match:    model.Match{Path: model.PathMatch{Type: model.PathPrefix, Value: "/"}},
		Filters:  []model.Filter{redirect.Filter{Status: h.options.redirectStatus(), Host: h.name}},
		Timeouts: h.options.Defaults.Timeouts, Retry: h.options.Defaults.Retry, MaxBodyBytes: h.options.DefaultMaxBodyBytes,
		Profile: h.profile,
		Source:  model.Source{Kind: by.Kind, Namespace: by.Meta.Namespace, Name: by.Meta.Name},
	}
	route.Profile.Steps = true
	return hostOutput{host: &model.Host{Routes: []*model.Route{route}}, profiles: []model.Profile{route.Profile}}
}

package compose

import (
	"cmp"
	"fmt"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/protection"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// This file reads what is protected from the newest version of each object, whichever version is served. Its protected paths take
// part in routing, closed if they cannot be served. gaps.go then compares that with what each host is about to serve.
// docs/design/0025-protection.md has the rule.

// protect follows the choice of the version that is served.
func (b *Builder) protect(e *entry) []problem.Problem {
	newest := e.newest
	e.checks = cmp.Or(b.checksOf(newest), b.checksOf(e.served))
	if e.served == newest {
		if !newest.Derived && (newest.hasGuards() || newest.Withheld != "") {
			e.served = b.stillClosing(newest)
		}
		return nil
	}
	var closed []claim.Path
	if e.served.standsInFor(newest) {
		e.clients = e.clients.Within(newest.Clients)
		e.served, closed = e.served.covering(newest)
	} else {
		// The newest version is a draft, and may have lost paths to its mistake.
		e.served, e.closed, e.clients = newest.withPathsOf(e.served, anyPath), unservedVersion, newest.Clients
		return []problem.Problem{closedByMistake(e.parsed, "its paths")}
	}
	if closed == nil {
		return nil
	}
	what := "path " + problem.Quote(closed[0].Value)
	if len(closed) > 1 {
		what += fmt.Sprintf(" and %d more", len(closed)-1)
	}
	return []problem.Problem{closedByMistake(e.parsed, what)}
}

// unservedVersion is why a path is closed that only a broken version protects.
const unservedVersion = "the newest version of its object restricts access to it, and has a mistake"

func closedByMistake(v *version, what string) problem.Problem {
	return v.Problem(v.Object.RulesField(), problem.ClosedForProtection, fmt.Sprintf(
		"the newest version of the %s restricts access, and cannot be served; fix its other problems; until then requests for %s fail", v.Kind, what))
}

// checksOf identifies the checks that hold for all paths of a version, and is "" without any.
func (b *Builder) checksOf(v *version) string {
	checks := identifyChecks(v.Guards, v.Withheld, v.Clients)
	if checks == "" || checks == b.commonChecks {
		return checks
	}
	checks = v.Meta.Namespace + "/" + checks // the names of Secrets are those of a namespace
	if v.OnlyDenyList && v.Withheld == "" && (v.Guards == "" || v.Guards == b.restrictions.Guards) {
		return protection.Entry(checks, claim.Bans)
	}
	return checks
}

func identifyChecks(guards, withheld string, clients *model.Clients) string {
	if guards+withheld == "" && clients == nil {
		return ""
	}
	return hashOfTexts(guards, withheld, string(cmp.Or(clients, &model.Clients{}).ID))
}

// checks is model.Route.Checks of a path. The names of policies mean the same in every namespace, and for every kind.
func (b *Builder) checks(e *entry, p *claim.Path) string {
	return p.Filters.OfPolicies().Guards + b.ownChecks(e, p)
}

func (b *Builder) ownChecks(e *entry, p *claim.Path) string {
	own := p.Guards + p.Filters.Unserved
	switch {
	case !e.served.Derived && (p.Broken != "" || e.served.ProtectsItself(p) || e.clients != nil):
		return e.checks
	case !e.served.Derived:
		return ""
	case own == "":
		return b.commonChecks
	}
	return e.served.Meta.Namespace + "/" + own
}

// standsInFor reports whether v, for the clients of both, admits nobody on its paths whom the newer version refuses. Guards can replace
// a list of clients (satisfy: any), so a list that comes in their place counts as a change.
func (v *version) standsInFor(newer *version) bool {
	switch {
	case newer.Withheld != "", newer.Redirects && !v.Redirects, v.Canary != nil && newer.Canary == nil:
		return false
	}
	return v.namedGuards() == newer.namedGuards() || newer.namedGuards() == "" && newer.Clients == nil
}

// covering returns v with a closed path for each that the newest version protects and v does not, and those paths. It marks what the
// newest version has withdrawn.
func (v *version) covering(newest *version) (*version, []claim.Path) {
	if v.Canary != nil { // it gets the checks of its main paths
		return v, nil
	}
	c := cover{newest: newest.Claim, lists: map[[2]*claim.Path][]claim.Path{}}
	if newest.Canary != nil {
		c.newest = &claim.Claim{}
	}
	both := *v.Claim
	both.Newest, both.Hosts = nil, make([]claim.Host, 0, len(v.Hosts))
	for i := range v.Hosts {
		both.Hosts = append(both.Hosts, c.host(&v.Hosts[i], cmp.Or(c.newest.Host(v.Hosts[i].HostKey), &claim.Host{})))
	}
	for i := range c.newest.Hosts {
		if now := &c.newest.Hosts[i]; v.Host(now.HostKey) == nil {
			if host := c.host(&claim.Host{HostKey: now.HostKey}, now); host.Paths != nil || host.Fallback != nil {
				both.Hosts = append(both.Hosts, host)
			}
		}
	}
	if !c.changed {
		return v, nil
	}
	slices.SortFunc(both.Hosts, func(a, b claim.Host) int { return a.Compare(b.HostKey) })
	return v.changedTo(&both), c.closed
}

// cover is the work of covering.
type cover struct {
	newest *claim.Claim
	// lists are the results so far, by the first paths of both versions. The hosts of a route share one list.
	lists   map[[2]*claim.Path][]claim.Path
	closed  []claim.Path
	changed bool
}

func (c *cover) host(was, now *claim.Host) claim.Host {
	first := func(paths []claim.Path) *claim.Path {
		if len(paths) == 0 {
			return nil
		}
		return &paths[0]
	}
	list := func(p *claim.Path) []claim.Path {
		if p == nil {
			return nil
		}
		return []claim.Path{*p}
	}
	key := [2]*claim.Path{first(was.Paths), first(now.Paths)}
	if _, known := c.lists[key]; !known {
		c.lists[key] = c.paths(was.Paths, now.Paths)
	}
	host := claim.Host{HostKey: was.HostKey, Paths: c.lists[key], Fallback: first(c.paths(list(was.Fallback), list(now.Fallback)))}
	for _, alias := range was.Aliases {
		alias.Withdrawn = !slices.Contains(now.Aliases, alias)
		host.Aliases, c.changed = append(host.Aliases, alias), c.changed || alias.Withdrawn
	}
	for _, alias := range now.Aliases {
		if !alias.Redirect && !slices.Contains(was.Aliases, alias) && c.newest.ProtectsAny() {
			host.Aliases, c.changed = append(host.Aliases, alias), true
		}
	}
	return host
}

func (c *cover) paths(was, now []claim.Path) (both []claim.Path) {
	before, after := c.newest.ByMatch(was), c.newest.ByMatch(now)
	lacksCheck := func(p *claim.Path) bool {
		old := before[c.newest.KeyOf(p)]
		return c.newest.Protects(p) && (old == nil || p.Guards != "" && p.Guards != old.Guards || p.Filters.Unserved != "" && old.Filters.Unserved == "" ||
			!protection.Includes(old.Filters.OfPolicies().Guards, p.Filters.OfPolicies().Guards))
	}
	var closed []claim.Path
	for i := range now {
		if p := &now[i]; after[c.newest.KeyOf(p)] == p && lacksCheck(p) {
			closed = append(closed, closedPath(*p, unservedVersion))
		}
	}
	for _, p := range was {
		switch next := after[c.newest.KeyOf(&p)]; {
		case next == nil, p.Regex && !next.Regex:
			p.Withdrawn, c.changed = true, true
		case lacksCheck(next):
			continue
		case next.Regex && !p.Regex && c.newest.Protects(next): // it matches more now
			p.Match, c.changed = next.Match, true
		}
		both = append(both, p)
	}
	c.closed, c.changed = append(c.closed, closed...), c.changed || closed != nil
	return append(both, closed...)
}

// closedPath keeps of a path only where it is, and that it is protected.
func closedPath(p claim.Path, why string) claim.Path {
	filters := &claim.Filters{Unserved: p.Filters.Unserved}
	if attached := p.Filters.Attached; attached != nil {
		filters.Attached = &claim.Attached{Names: attached.Names, Guards: attached.Guards, Closed: why}
	}
	return claim.Path{
		Position: p.Position, Match: p.Match, Guards: p.Guards, Filters: filters, Settings: &claim.Settings{},
		Backend: claim.Backend{Invalid: why}, Broken: why, Yields: p.Yields,
	}
}

// stillClosing gives what is closed of a version with access control that is not served. Where one of its regexes cannot be run,
// nobody knows what it would match: what the regexes of the version before matched stays closed, too.
func (b *Builder) stillClosing(v *version) *version {
	if b.accepted(v) {
		b.rememberRegexes(v.asWritten())
		return v
	}
	if before := b.memory.regexes[v.id()]; before != nil {
		return v.withPathsOf(before, func(p *claim.Path) bool { return p.Regex && !p.Plain() })
	}
	return v
}

func anyPath(*claim.Path) bool { return true }

// withPathsOf adds some paths of an earlier version to one that is closed.
func (v *version) withPathsOf(before *version, wanted func(*claim.Path) bool) *version {
	if before.Canary != nil {
		return v
	}
	both := *v.Claim
	both.Hosts = slices.Clone(v.Hosts)
	for _, was := range before.Hosts {
		if hostWithheld(v.confiners, v.Meta.Namespace, was.Name) != "" {
			continue
		}
		at, known := claim.FindHost(both.Hosts, was.HostKey)
		if !known {
			both.Hosts = slices.Insert(both.Hosts, at, claim.Host{HostKey: was.HostKey})
		}
		host := &both.Hosts[at]
		present := v.ByMatch(host.Paths)
		host.Paths = slices.Clone(host.Paths)
		for _, p := range was.Paths {
			if wanted(&p) && present[v.KeyOf(&p)] == nil {
				host.Paths = append(host.Paths, closedPath(p, "an earlier version of the object had the path"))
			}
		}
	}
	return v.changedTo(&both)
}

// changedTo returns a version with other paths, and the same policies.
func (v *version) changedTo(c *claim.Claim) *version {
	next := newVersion(c)
	next.policyGuards, next.confiners, next.noSolvers = v.policyGuards, v.confiners, v.noSolvers
	return next
}

// countProtected counts the Services behind the protected paths of an entry, in place of those that it had. Refused requests must not
// reach them as requests for an error page.
func (in *inputs) countProtected(e *entry, services []snapshot.Key) {
	for _, key := range services {
		if in.protected[key]++; in.protected[key] == 1 {
			in.dirtyServices[key] = struct{}{}
		}
	}
	for _, key := range e.protected {
		if in.protected[key]--; in.protected[key] == 0 {
			delete(in.protected, key)
			in.dirtyServices[key] = struct{}{}
		}
	}
	e.protected = services
}

// protectedServices lists the backends of protected paths. Those of canaries count, because they get the checks of other paths.
func (b *Builder) protectedServices(e *entry) (services []snapshot.Key) {
	if e.served == nil {
		return nil
	}
	for _, v := range slices.Compact([]*version{e.served, e.newest}) {
		v.eachBackendPath(func(p *claim.Path) {
			if v.Canary != nil || len(v.Policies) > 0 || b.checks(e, p) != "" {
				services = appendChanged(services, v.serviceOf(p.Backend))
			}
		})
	}
	return sortedUnique(services, snapshot.Key.Compare)
}

package compose

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose/protection"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// gapOutputs are the hosts whose routes may hide protected rules. Nearly every installation has none.
type gapOutputs struct {
	// suspects have withdrawn routes, or protected rules whose match another rule has won.
	suspects map[model.HostKey]struct{}
	// rivals are by the name that was contested, and by whom: "names" or "alias".
	rivals map[noteKey][]rivalry
	moved  bool // rivals have changed
	done   map[model.HostKey]*closedHost
}

// rivalry says that one host gets requests that another has asked for, too.
type rivalry struct {
	winner, loser model.HostKey
	// name and port are set if only some requests of the winner are meant.
	name model.HostName
	port uint16
	// by is set if only the rules of one object have lost.
	by claim.Key
	// verified is the listener of one of both that admits only clients with a certificate, or "".
	verified model.ListenerID
}

// closedHost is a host with its gaps closed, and what it was made from.
type closedHost struct {
	from   []*model.Host
	rivals []rivalry
	host   *model.Host
	gaps   []gap
}

func (g *gapOutputs) setRivals(key noteKey, rivals []rivalry) {
	g.moved = g.moved || !slices.Equal(g.rivals[key], rivals)
	if delete(g.rivals, key); len(rivals) > 0 {
		g.rivals[key] = rivals
	}
}

// closeGaps is the last step for hosts. It compares what each is about to serve with the protected rules that it hides, and closes the
// difference.
func (b *Builder) closeGaps(touched []model.HostKey) {
	g := &b.gaps
	if !g.moved && len(touched)+len(b.changedHosts) == 0 {
		return
	}
	g.moved = false
	watched := map[model.HostKey][]rivalry{}
	for key := range g.suspects {
		watched[key] = nil
	}
	for _, rivals := range g.rivals {
		for _, r := range rivals {
			if _, suspect := g.suspects[r.winner]; !suspect && r.verified == "" && !b.hasOwnChecks(r.loser) {
				continue // as for most hosts during a migration
			}
			watched[r.winner] = append(watched[r.winner], r)
			for _, wider := range b.widerHosts(r.winner) {
				if r.winner.Listener != "" { // the other requests of a rule's host go on to wider ones
					r.name = r.winner.Name
					watched[wider.Key()] = append(watched[wider.Key()], r)
				}
			}
		}
	}
	for key := range g.done {
		if _, still := watched[key]; !still || b.builtHost(key) == nil {
			delete(g.done, key)
			b.changedHosts[key] = b.builtHost(key)
			b.notes.set("gaps", key.Text(), nil)
		}
	}
	for key, rivals := range watched {
		if host := b.builtHost(key); host != nil {
			b.closeHost(host, rivals)
		}
	}
}

// hasOwnChecks reports whether a route of a host has more checks than those of the configuration.
func (b *Builder) hasOwnChecks(key model.HostKey) bool {
	if r := b.ruleHosts[key]; r != nil {
		return r.protected > 0
	}
	return b.ingressHost(key).protected
}

// builtHost returns a host as it is before closeGaps, or nil.
func (b *Builder) builtHost(key model.HostKey) *model.Host {
	if host := b.solvers.hosts[key.Name][key.Listener]; host != nil {
		return host
	}
	if r := b.ruleHosts[key]; r != nil {
		return r.host
	}
	return b.ingressHost(key).host
}

// ingressHost returns what was built for a host of Ingresses, and the zero value for any other.
func (b *Builder) ingressHost(key model.HostKey) hostOutput {
	if out := b.hosts[key.Name]; out != nil && key.Listener == "" {
		return *out
	}
	return hostOutput{}
}

// widerHosts lists the hosts that would get the requests for a name without it, in that order.
func (b *Builder) widerHosts(key model.HostKey) (hosts []*model.Host) {
	name, listener := key.Name, key.Listener
	_, parent, _ := strings.Cut(string(name), ".")
	for pattern := range model.ServerNamePatterns(string(name)) {
		wider := hostOfServerName(pattern)
		if wider == name || listener == "" && wider != model.AnyHost && (name.Wildcard() || string(wider) != "*."+parent) {
			continue
		}
		if host := b.builtHost(wider.On(listener)); host != nil {
			hosts = append(hosts, host)
		}
	}
	return hosts
}

func (b *Builder) closeHost(host *model.Host, rivals []rivalry) {
	slices.SortFunc(rivals, func(x, y rivalry) int {
		return cmp.Or(x.winner.Compare(y.winner), x.loser.Compare(y.loser), cmp.Compare(x.port, y.port), cmp.Compare(x.by.String(), y.by.String()))
	})
	key := host.Key()
	next := &closedHost{from: append(b.widerHosts(key), host, b.ingressHost(key).lost), rivals: slices.Compact(rivals), host: host}
	for _, r := range next.rivals {
		next.from = append(next.from, b.builtHost(r.winner), b.builtHost(r.loser))
	}
	last := b.gaps.done[key]
	if last != nil && slices.Equal(last.from, next.from) && slices.Equal(last.rivals, next.rivals) {
		next = last
	} else {
		c := comparison{
			baseline:  protection.Baseline{Checks: b.commonChecks, Policies: b.options.Policies},
			listeners: b.options.Listeners, served: rulesOf(key, host.Routes),
			closings: map[*model.Route][]model.Closing{}, whole: map[*model.Route]model.Source{}, skipped: map[string]*rule{},
		}
		for _, h := range b.hiddenBy(host, c.served, next.rivals) {
			c.compare(&h)
		}
		c.closeForSkipped()
		next.host, next.gaps = b.withClosings(host, &c), c.gaps
	}
	if _, rebuilt := b.changedHosts[key]; rebuilt || last == nil && next.host != host || last != nil && last.host != next.host {
		b.changedHosts[key] = next.host
	}
	b.gaps.done[key] = next
	b.notes.set("gaps", key.Text(), b.gapProblems(host.Name, next.gaps))
}

// hiddenBy lists all that a host may hide.
func (b *Builder) hiddenBy(host *model.Host, served []rule, rivals []rivalry) (all []hidden) {
	lost := rulesOf(host.Key(), cmp.Or(b.ingressHost(host.Key()).lost, &model.Host{}).Routes)
	for i := range lost { // each by itself, for they may have one path
		all = append(all, hidden{rules: lost[i : i+1], why: byConflict, sameMatch: true})
	}
	withdrawn := func(r rule) bool { return r.Withdrawn }
	if slices.ContainsFunc(served, withdrawn) {
		rules, wider := slices.DeleteFunc(slices.Clone(served), withdrawn), b.widerHosts(host.Key())
		// A request tries all wider hosts of a listener, but only one host of Ingresses.
		for ; len(wider) > 0 && (host.Listener != "" || len(rules) == 0); wider = wider[1:] {
			for _, r := range slices.DeleteFunc(rulesOf(wider[0].Key(), wider[0].Routes), withdrawn) {
				r.place = len(served)
				rules = append(rules, r)
			}
		}
		all = append(all, hidden{rules: rules, why: byWithdrawn})
	}
	if host.Listener != "" {
		for _, i := range duplicates(host.Routes, b.commonChecks) {
			all = append(all, hidden{rules: served[i : i+1], why: byRight, sameMatch: true})
		}
	}
	for _, r := range rivals {
		loser := b.builtHost(r.loser)
		if loser == nil {
			continue
		}
		h := hidden{rules: rulesOf(r.loser, loser.Routes), name: r.name, port: r.port, why: byConflict}
		if r.verified != "" && r.verified == r.winner.Listener {
			h.why = byRight
		}
		for i := 0; r.verified != "" && r.verified == r.loser.Listener && i < len(h.rules); i++ {
			h.rules[i].Route = new(*h.rules[i].Route)
			h.rules[i].Checks += "client certificate"
		}
		if r.by.Kind != "" {
			h.rules = slices.DeleteFunc(h.rules, func(s rule) bool { return keyOfSource(s.Source) != r.by })
		}
		if winner := b.builtHost(r.winner); winner != host && winner != nil {
			h.before = rulesOf(r.winner, winner.Routes)
		}
		all = append(all, h)
	}
	return all
}

// duplicates gives the places of the protected routes of a listener whose match an earlier rule has.
func duplicates(routes []*model.Route, common string) (places []int) {
	seen := map[model.PathMatch]map[string]bool{} // for the paths of protected routes: the conditions so far
	for _, r := range routes {
		if r.Checks != common {
			seen[r.Match.Path] = map[string]bool{}
		}
	}
	for i, r := range routes {
		if conditions := seen[r.Match.Path]; conditions != nil && !r.Variant.Follows() {
			when := r.Match.When.String()
			if conditions[when] && r.Checks != common {
				places = append(places, i)
			}
			conditions[when] = true
		}
	}
	return places
}

// withClosings returns the host itself if nothing is closed.
func (b *Builder) withClosings(host *model.Host, c *comparison) *model.Host {
	if len(c.closings)+len(c.whole) == 0 {
		return host
	}
	closed := *host
	closed.Routes = slices.Clone(host.Routes)
	for i, r := range host.Routes {
		if by, whole := c.whole[r]; whole {
			closed.Routes[i] = &model.Route{
				Match: r.Match, Variant: r.Variant, Rule: r.Rule, Checks: r.Checks, Profile: b.profile, Source: r.Source, Yields: r.Yields,
				Unavailable: fmt.Sprintf("%s restricts access to its requests, and it lacks that check", keyOfSource(by)),
			}
		} else if c.closings[r] != nil {
			closed.Routes[i] = new(*r)
			closed.Routes[i].Closings = c.closings[r]
		}
	}
	// The host of a listener is pushed in pages, that of Ingresses in one record.
	if len(c.closings) > 0 && host.Listener == "" && bytesOf(closed.Routes, b.profile) > b.hostRoom {
		for r, closings := range c.closings {
			c.whole[r] = closings[0].For
		}
		clear(c.closings)
		return b.withClosings(host, c)
	}
	return &closed
}

func keyOfSource(s model.Source) claim.Key {
	return claim.Key{Kind: s.Kind, Key: snapshot.Key{Namespace: s.Namespace, Name: s.Name}}
}

// gapProblems reports to both authors, once for each pair of objects.
func (b *Builder) gapProblems(name model.HostName, gaps []gap) []problem.Problem {
	type pair struct {
		served, protected claim.Key
		closed            bool
	}
	first := map[pair]gap{}
	for _, g := range slices.Backward(gaps) {
		first[pair{keyOfSource(g.served.Source), keyOfSource(g.protected.Source), g.closed}] = g
	}
	problems := map[problem.Problem]struct{}{}
	for p, g := range first {
		served, protected := b.inputs.entries[p.served].parsed, b.inputs.entries[p.protected].parsed
		what := fmt.Sprintf("%s restricts access to %s on host %q, but %s gets those requests", p.protected, problem.Quote(g.protected.Match.Path.Value), name, p.served)
		authors, reason := []*version{served, protected}, problem.ClosedForProtection
		switch {
		case g.served.Withdrawn:
			authors, what = authors[:1], what+" by a rule of its last good version; fix its other problems; until then they get 503"
		case g.closed && g.served.Checks != "":
			what += " and has only weaker checks; write the access control there, or take the path or host out of it; until then they get 503"
		case g.closed:
			what += " and checks nothing; write the access control there, or take the path or host out of it; until then they get 503"
		default:
			reason, what = problem.ProtectionNotInForce, what+", so that check is not in force; write it there, or take the path or host out of it"
		}
		for _, v := range authors {
			one := v.Problem(v.Object.RulesField(), reason, what)
			if !g.closed {
				one = one.AsWarning()
			}
			problems[one] = struct{}{}
		}
	}
	return slices.SortedFunc(maps.Keys(problems), problem.Compare)
}

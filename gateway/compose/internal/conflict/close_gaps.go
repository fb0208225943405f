package conflict

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/ingresshost"
	"headgate/gateway/compose/internal/protection"
	"headgate/gateway/compose/internal/routing"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// A "gap" arises when a route gets the requests of a protected rule, but lacks its access checks. The protected rule is then called
// "hidden". For example, an HTTPRoute requires a login for /admin, but an older, public Ingress wins the hostname. This file closes such a
// gap by making the Ingress's route reject the requests for /admin with 503. Some gaps are only reported, for example if the two objects
// are in different namespaces. protection.FindGaps decides which.
//
// A virtual host belongs either to Ingresses or to Gateway API routes, and only the latter kind has a Listener. A host that is stored in
// st.ChangedHosts replaces its entry in the model, which is the configuration for the proxy.

// gapCheckResult caches a host with its gaps closed, together with the inputs from which it was computed.
type gapCheckResult struct {
	inputs    []*model.Host       // all hosts that the result depends on, compared by pointer
	conflicts []core.HostConflict // the hostname conflicts that the host has won
	host      *model.Host         // the result
	gaps      []protection.Gap
}

// BlockCheckBypasses is the last build step for hosts. It compares the routes of each host with the protected rules that they hide, and
// rejects the requests that would bypass a check.
func (st *Stage) BlockCheckBypasses(changedHosts []model.HostKey) {
	state := &st.Gaps // what earlier steps have recorded: the hostname conflicts, and the other hosts that may have gaps (Suspects)
	hostsChanged := len(changedHosts) > 0 || len(st.ChangedHosts) > 0
	if !state.Changed && !hostsChanged {
		return
	}
	state.Changed = false
	hostsToCheck := st.hostsThatMayHaveGaps()
	// If a host needs no more checking or is gone, drop its cached result, and put the plain host (or nil) back into the model.
	for key := range st.gapCheckResults {
		if _, needsCheck := hostsToCheck[key]; !needsCheck || st.builtHost(key) == nil {
			delete(st.gapCheckResults, key)
			st.ChangedHosts[key] = st.builtHost(key)
			st.AllProblems.Set("gaps", key.Text(), nil) // removes the problems that this step has reported for the host
		}
	}
	for key, conflicts := range hostsToCheck {
		if host := st.builtHost(key); host != nil {
			st.closeGapsOfHost(host, conflicts)
		}
	}
}

// hostsThatMayHaveGaps returns the hosts to check, each with the hostname conflicts through which it gets another host's requests.
func (st *Stage) hostsThatMayHaveGaps() map[model.HostKey][]core.HostConflict {
	conflictsByHost := map[model.HostKey][]core.HostConflict{}
	// Some hosts can have a gap without any hostname conflict, for example because a public rule and a protected rule have the same path.
	// Earlier stages have listed these hosts as Suspects.
	for key := range st.Gaps.Suspects {
		conflictsByHost[key] = nil
	}
	for _, conflicts := range st.Gaps.Conflicts {
		for _, conflict := range conflicts {
			if !st.mayOpenGap(conflict) {
				continue
			}
			conflictsByHost[conflict.Winner] = append(conflictsByHost[conflict.Winner], conflict)
			if conflict.Winner.Listener == "" {
				continue
			}
			// On a Gateway listener, a request that the winner does not match falls through to the wider hosts, for example from shop.example.com to
			// *.example.com. So these get requests of the loser too, and must be checked. Setting Name limits that check to the requests for the
			// winner's hostname.
			conflict.Name = conflict.Winner.Name
			for _, wider := range st.widerHosts(conflict.Winner) {
				conflictsByHost[wider.Key()] = append(conflictsByHost[wider.Key()], conflict)
			}
		}
	}
	return conflictsByHost
}

// mayOpenGap reports whether a conflict needs checking. Most conflicts during a migration do not. One of these must apply:
//   - The winner is a suspect, which may have a gap even without a conflict.
//   - The winner keeps the hostname only because an invalid edit has left its last good version in use.
//   - A listener requires client certificates.
//   - The loser has access checks of its own.
func (st *Stage) mayOpenGap(conflict core.HostConflict) bool {
	_, winnerIsSuspect := st.Gaps.Suspects[conflict.Winner]
	involvesClientCertificates := conflict.MutualTLSListener != ""
	return winnerIsSuspect || conflict.WonByLastGoodVersion || involvesClientCertificates || st.hasOwnChecks(conflict.Loser)
}

// hasOwnChecks reports whether any route of a host has access checks beyond the global ones from the configuration.
func (st *Stage) hasOwnChecks(key model.HostKey) bool {
	if r := st.gatewayRoutes.Hosts[key]; r != nil {
		return r.ProtectedRouteCount > 0 // the number of protected rules
	}
	return st.ingressHost(key).Protected
}

// builtHost returns a host as it is before BlockCheckBypasses, or nil.
func (st *Stage) builtHost(key model.HostKey) *model.Host {
	if host := st.solverHosts[key.Name][key.Listener]; host != nil { // a listener's host with routes for ACME challenges added
		return host
	}
	if r := st.gatewayRoutes.Hosts[key]; r != nil {
		return r.Result
	}
	return st.ingressHost(key).Host
}

// ingressHost returns the build result for a host of Ingresses. It returns the zero value for any other host.
func (st *Stage) ingressHost(key model.HostKey) ingresshost.Built {
	if out := st.ingresses.Hosts[key]; out != nil {
		return *out
	}
	return ingresshost.Built{}
}

// widerHosts lists the hosts that would get a host's requests if it did not exist, the most specific first.
func (st *Stage) widerHosts(key model.HostKey) (hosts []*model.Host) {
	name := key.Name
	listener := key.Listener
	_, parent, _ := strings.Cut(string(name), ".")
	for pattern := range model.ServerNamePatterns(string(name)) { // the name itself, then ever wider wildcards
		wider := urlmatch.HostOfServerName(pattern)
		if wider == name {
			continue
		}
		// The wildcard of an Ingress (which has no listener) matches exactly one label. So the only wider hosts of a.b.example.com are
		// *.b.example.com and the catch-all, and a wildcard has only the catch-all.
		if listener == "" && wider != model.AnyHost {
			if name.Wildcard() || string(wider) != "*."+parent {
				continue
			}
		}
		if host := st.builtHost(model.HostKey{Name: wider, Listener: listener, Class: key.Class}); host != nil {
			hosts = append(hosts, host)
		}
	}
	return hosts
}

// closeGapsOfHost finds and closes the gaps of one host. It reuses the previous result if the inputs have not changed.
func (st *Stage) closeGapsOfHost(host *model.Host, conflicts []core.HostConflict) {
	slices.SortFunc(conflicts, func(x, y core.HostConflict) int {
		return cmp.Or(x.Winner.Compare(y.Winner), x.Loser.Compare(y.Loser), cmp.Compare(x.Port, y.Port),
			cmp.Compare(x.LosingObject.String(), y.LosingObject.String()))
	})
	key := host.Key()
	// List every host that the result depends on. UnservedProtectedPaths is a model.Host too. It holds the protected Ingress paths that are
	// not served, for example because an older Ingress has the same path.
	inputs := append(st.widerHosts(key), host, st.ingressHost(key).UnservedProtectedPaths)
	result := &gapCheckResult{inputs: inputs, conflicts: slices.Compact(conflicts), host: host}
	for _, conflict := range result.conflicts {
		result.inputs = append(result.inputs, st.builtHost(conflict.Winner), st.builtHost(conflict.Loser))
		result.inputs = append(result.inputs, st.widerHostsOfLoser(conflict)...)
	}
	cached := st.gapCheckResults[key]
	if cached != nil && slices.Equal(cached.inputs, result.inputs) && slices.Equal(cached.conflicts, result.conflicts) {
		result = cached
	} else {
		served := protection.RulesOf(key, host.Routes)
		// The baseline is the access control that the configuration gives to every route.
		baseline := protection.Baseline{Checks: st.CommonChecksIn(key.Class), Policies: st.Options.PoliciesOf(string(key.Class))}
		hidden := st.hiddenRules(host, served, result.conflicts)
		found := protection.FindGaps(served, hidden, baseline, st.Options.Listeners)
		result.host = st.withClosings(host, found)
		result.gaps = found.Gaps
	}
	// Put result.host into ChangedHosts if the model has another version from the previous build (hostInModel). Also do so if an earlier stage
	// has rebuilt the host, because ChangedHosts then has that host with its gaps still open.
	hostInModel := host
	if cached != nil {
		hostInModel = cached.host
	}
	_, rebuilt := st.ChangedHosts[key]
	if rebuilt || result.host != hostInModel {
		st.ChangedHosts[key] = result.host
	}
	st.gapCheckResults[key] = result
	st.AllProblems.Set("gaps", key.Text(), st.gapProblems(host.Name, result.gaps))
}

// hiddenRules lists all rules whose requests a host may be getting. served has the host's own rules.
func (st *Stage) hiddenRules(host *model.Host, served []protection.Rule, conflicts []core.HostConflict) []protection.Hidden {
	all := st.hiddenIngressPaths(host)
	all = append(all, st.hiddenByWithdrawnRules(host, served)...)
	// Two Gateway API rules may have the same match. If the later one is protected, the earlier one hides it. Duplicates returns the indexes
	// of such protected rules. The Gateway API prescribes that the earlier rule wins, so this gap is only reported (ByRightfulWinner).
	if host.Listener != "" {
		for _, i := range protection.Duplicates(host.Routes, st.CommonChecks) {
			all = append(all, protection.Hidden{Rules: served[i : i+1], Why: protection.ByRightfulWinner, SameMatch: true})
		}
	}
	// Add the rules of the hosts that have lost a hostname to this host.
	for _, conflict := range conflicts {
		if loser := st.builtHost(conflict.Loser); loser != nil {
			all = append(all, st.hiddenByConflict(host, loser, conflict))
			all = append(all, st.hiddenTraefikPrefixes(loser, conflict.Name)...)
		}
	}
	const allHostnames = ""
	return append(all, st.hiddenTraefikPrefixes(host, allHostnames)...)
}

// hiddenIngressPaths lists the protected paths of Ingresses that are not served, because their regex is invalid or because an older Ingress
// has the same path. The result has one entry for each of these paths.
func (st *Stage) hiddenIngressPaths(host *model.Host) (all []protection.Hidden) {
	unserved := cmp.Or(st.ingressHost(host.Key()).UnservedProtectedPaths, &model.Host{})
	rules := protection.RulesOf(host.Key(), unserved.Routes)
	for i := range rules {
		if hasInvalidRegex := rules[i].Match.Vague; hasInvalidRegex { // Vague marks the placeholder for a rule whose match is invalid.
			all = append(all, protection.InvalidRegex(rules[i].Route))
			continue
		}
		all = append(all, protection.Hidden{Rules: rules[i : i+1], Why: protection.ByConflict, SameMatch: true})
	}
	return all
}

// hiddenByWithdrawnRules lists the rules that would get the requests of the host's withdrawn rules, if it has any.
//
// For example, an edit removes the public rule /reports, so that the protected rule "/" should take over. But the edit is invalid, so the
// last good version stays in use. Its rule /reports is then called "withdrawn". It is still served, and so hides "/".
func (st *Stage) hiddenByWithdrawnRules(host *model.Host, served []protection.Rule) []protection.Hidden {
	isWithdrawn := func(r protection.Rule) bool { return r.Withdrawn }
	if !slices.ContainsFunc(served, isWithdrawn) {
		return nil
	}
	rules := slices.DeleteFunc(slices.Clone(served), isWithdrawn)
	for _, wider := range st.widerHosts(host.Key()) {
		// On a Gateway listener, a request falls through all wider hosts, so add the rules of all of them. Among Ingresses, a wider host takes
		// over only if the narrower one has no rule left. So stop as soon as there are any rules.
		if host.Listener == "" && len(rules) > 0 {
			break
		}
		widerRules := protection.RulesOf(wider.Key(), wider.Routes)
		for _, r := range slices.DeleteFunc(widerRules, isWithdrawn) {
			r.Index = len(served) // Index is a rule's place in the matching order, and a wider host is tried after all rules of this host.
			rules = append(rules, r)
		}
	}
	return []protection.Hidden{{Rules: rules, Why: protection.ByWithdrawn}}
}

// hiddenTraefikPrefixes is for routes that were migrated from Traefik. There, the prefix /admin also matches /admin.php, so its checks
// protected more paths than they do in headgate. The result lists these additional paths. A non-empty name limits it to that hostname.
func (st *Stage) hiddenTraefikPrefixes(host *model.Host, name model.HostName) (all []protection.Hidden) {
	for _, r := range host.Routes {
		if st.OldGatewayProtectedMorePaths(r) {
			hidden := protection.StringPrefix(r)
			hidden.Name = name
			all = append(all, hidden)
		}
	}
	return all
}

// hiddenByConflict returns the rules of the host that lost a conflict. host is the winner, or a wider host that gets the requests that
// the winner does not match.
func (st *Stage) hiddenByConflict(host, loser *model.Host, conflict core.HostConflict) protection.Hidden {
	hidden := protection.Hidden{
		Rules: protection.RulesOf(conflict.Loser, loser.Routes), Name: conflict.Name, Port: conflict.Port, Why: protection.ByConflict,
	}
	for _, wider := range st.widerHostsOfLoser(conflict) {
		hidden.Rules = append(hidden.Rules, protection.RulesOf(wider.Key(), wider.Routes)...)
	}
	winnerVerifiesClients := conflict.MutualTLSListener != "" && conflict.MutualTLSListener == conflict.Winner.Listener
	loserVerifiesClients := conflict.MutualTLSListener != "" && conflict.MutualTLSListener == conflict.Loser.Listener
	if conflict.WonByLastGoodVersion {
		hidden.Why = protection.ByWithdrawnHost
	} else if winnerVerifiesClients {
		hidden.Why = protection.ByRightfulWinner // The winner admits only clients with a certificate, so the gap is only reported.
	}
	// If the loser's listener requires a client certificate, that counts as a check of each of its rules. Checks is a fingerprint of a rule's
	// access control, and the appended text makes it differ from that of a rule without this check.
	if loserVerifiesClients {
		for i := range hidden.Rules {
			hidden.Rules[i].Route = new(*hidden.Rules[i].Route) // Copy the route, because the model shares it.
			hidden.Rules[i].Checks += "client certificate"
		}
	}
	// If LosingObject is set, only the rules of that one object have lost.
	if conflict.LosingObject.Kind != "" {
		hidden.Rules = slices.DeleteFunc(hidden.Rules, func(s protection.Rule) bool {
			return versions.KeyOfSource(s.Source) != conflict.LosingObject
		})
	}
	// A wider host gets only the requests that the winner's own rules do not match.
	if winner := st.builtHost(conflict.Winner); winner != host && winner != nil {
		hidden.EarlierRules = protection.RulesOf(conflict.Winner, winner.Routes)
	}
	return hidden
}

// widerHostsOfLoser returns further hosts whose rules the winner hides. There are some only if the winner keeps the hostname through a last
// good version, and the loser is on a Gateway listener.
//
// For example, an invalid edit removes shop.example.com from an Ingress, but the Ingress's last good version still wins that hostname
// against a listener. If the edit had taken effect, the listener would get the requests, and some would fall through to its host
// *.example.com.
func (st *Stage) widerHostsOfLoser(conflict core.HostConflict) []*model.Host {
	if !conflict.WonByLastGoodVersion || conflict.Loser.Listener == "" {
		return nil
	}
	return st.widerHosts(conflict.Loser)
}

// withClosings returns a copy of the host with its gaps closed. A "closing" describes some requests that a route must reject, such as those
// for /admin on the route "/". findings.Closings has the closings of each route, and a route in findings.FullyClosed must reject all its
// requests. If there is nothing to reject, withClosings returns the host itself.
func (st *Stage) withClosings(host *model.Host, findings protection.Findings) *model.Host {
	if len(findings.Closings)+len(findings.FullyClosed) == 0 {
		return host
	}
	closed := *host
	closed.Routes = slices.Clone(host.Routes)
	for i, r := range host.Routes {
		if protectedObject, isFullyClosed := findings.FullyClosed[r]; isFullyClosed {
			// Keep the fields that identify the route and select its requests, but drop its backends and filters.
			closed.Routes[i] = &model.Route{
				Match: r.Match, Variant: r.Variant, Rule: r.Rule, Checks: r.Checks, Profile: st.DefaultProfile, Source: r.Source, Yields: r.Yields,
				Unavailable: fmt.Sprintf("%s restricts access to its requests, and it lacks that check", versions.KeyOfSource(protectedObject)),
			}
		} else if findings.Closings[r] != nil {
			closed.Routes[i] = new(*r)
			closed.Routes[i].Closings = findings.Closings[r]
		}
	}
	// The proxy stores a host of Ingresses as one entry of at most HostBytes. (A listener's host can be split into several entries.) If the
	// closings make the entry too large, let their routes reject all requests instead, and build the host again.
	if len(findings.Closings) > 0 && host.Listener == "" && routing.EncodedSizeOfRoutes(closed.Routes, st.DefaultProfile) > st.HostBytes {
		for r, closings := range findings.Closings {
			findings.FullyClosed[r] = closings[0].For // For is the object that the closing protects.
		}
		clear(findings.Closings)
		return st.withClosings(host, findings)
	}
	return &closed
}

// gapProblems reports each gap on both objects involved, once for each pair of objects.
func (st *Stage) gapProblems(name model.HostName, gaps []protection.Gap) []problem.Problem {
	type pair struct {
		served, protected claim.Key
		closed            bool // The requests are rejected. Otherwise the gap is only reported.
	}
	firstGapByPair := map[pair]protection.Gap{}
	for _, gap := range gaps {
		p := pair{served: versions.KeyOfSource(gap.Served.Source), protected: versions.KeyOfSource(gap.Protected.Source), closed: gap.Closed}
		if _, seen := firstGapByPair[p]; !seen {
			firstGapByPair[p] = gap
		}
	}
	problems := map[problem.Problem]struct{}{}
	for p, gap := range firstGapByPair {
		served := st.Inputs.Entries[p.served].Parsed       // the newest version of the object that gets the requests
		protected := st.Inputs.Entries[p.protected].Parsed // the newest version of the object with the hidden rule
		objects := []*versions.Version{served}
		if !gap.Served.Withdrawn { // If a withdrawn rule gets the requests, only its invalid object is at fault.
			objects = append(objects, protected)
		}
		reason, message := describeGap(name, gap)
		for _, v := range objects {
			gapProblem := v.Problem(v.Object.RulesField(), reason, message)
			// The admission webhook rejects an object that has an error, but accepts one with warnings. Use a warning if the gap is only reported,
			// or if it arises only because Traefik matched prefixes differently (ByWholeSegments).
			if !gap.Closed || gap.Why == protection.ByWholeSegments {
				gapProblem = gapProblem.AsWarning()
			}
			problems[gapProblem] = struct{}{}
		}
	}
	return slices.SortedFunc(maps.Keys(problems), problem.Compare)
}

// describeGap returns the reason and the message with which a gap is reported.
func describeGap(name model.HostName, gap protection.Gap) (problem.Reason, string) {
	message := fmt.Sprintf("%s restricts access to %s on host %q, but %s gets those requests",
		versions.KeyOfSource(gap.Protected.Source), problem.Quote(gap.Protected.Match.Path.Value), name, versions.KeyOfSource(gap.Served.Source))
	reason := problem.ClosedForProtection
	switch {
	case gap.Served.Withdrawn:
		message += " by a rule of its last good version; fix its other problems; until then they get 503"
	case gap.Why == protection.ByWithdrawnHost:
		message += " because the last good version of an invalid object still holds the host; fix that object; until then they get 503"
	case gap.Why == protection.ByWholeSegments:
		reason, message = describeTraefikPrefixGap(name, gap)
	case gap.Why == protection.ByInvalidRegex:
		message += " because that regular expression is invalid; correct it; until then the requests that it may be meant for get 503"
	case gap.Closed && gap.Served.Checks != "":
		message += " and has only weaker checks; write the access control there, or take the path or host out of it; until then they get 503"
	case gap.Closed:
		message += " and checks nothing; write the access control there, or take the path or host out of it; until then they get 503"
	default:
		reason = problem.ProtectionNotInForce
		message += ", so that check is not in force; write it there, or take the path or host out of it"
	}
	return reason, message
}

// describeTraefikPrefixGap describes a gap that arises because headgate matches prefixes by whole segments, and Traefik did not.
func describeTraefikPrefixGap(name model.HostName, gap protection.Gap) (problem.Reason, string) {
	message := fmt.Sprintf("in Traefik, %s also protects paths such as %s on host %q, which headgate gives to %s; "+
		"run 'headgate migrate --in-place' again, or list such paths and end the prefix with a slash; until then ",
		versions.KeyOfSource(gap.Protected.Source), problem.Quote(strings.TrimRight(gap.Protected.Match.Path.Value, "/")+".php"), name,
		versions.KeyOfSource(gap.Served.Source))
	if gap.Closed {
		return problem.ClosedForProtection, message + "they get 503"
	}
	return problem.ProtectionNotInForce, message + "they are served without that check"
}

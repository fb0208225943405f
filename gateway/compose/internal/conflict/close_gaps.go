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

// This file keeps requests from bypassing access control when routes conflict. For example, an HTTPRoute requires a login for /admin, but
// an older, public Ingress wins the hostname. The Ingress must then reject the requests for /admin with 503. The file uses these terms:
//
//   - A "hidden" rule loses its requests to another route, as the rule for /admin does.
//   - A "gap" arises if that other route lacks the hidden rule's access checks. To "close" the gap means to reject those requests. Some
//     gaps are only reported, for example between different namespaces. protection.FindGaps decides which.
// - A rule is "withdrawn" if an invalid edit has removed it, but the last good version still serves it.
//   - A "host" is a virtual host. It has a Listener if it belongs to Gateway API routes, and none if it belongs to Ingresses.
//   - A "wider" host has a wildcard that covers another host's name. For example, *.example.com is wider than shop.example.com.
//   - A "suspect" is a host that may have a gap even without a hostname conflict, for example because a public rule and a protected rule
//     have the same path. Earlier steps of the build list these hosts in st.Gaps.Suspects.
//
// To replace a host in the proxy's configuration (the model), the code stores it in st.ChangedHosts.

// gapCheckResult caches a host with its gaps closed, together with the inputs from which it was computed.
type gapCheckResult struct {
	inputs    []*model.Host       // all hosts that the result depends on, compared by pointer
	conflicts []core.HostConflict // the hostname conflicts that the host has won
	host      *model.Host
	gaps      []protection.Gap
}

// BlockCheckBypasses is the last build step for hosts. It compares the routes of each host with the protected rules that they hide, and
// rejects the requests that would bypass a check. rebuiltHosts lists the hosts whose Ingresses or routes may have changed in this build.
func (st *Stage) BlockCheckBypasses(rebuiltHosts []model.HostKey) {
	conflictsOrSuspectsChanged := st.Gaps.Changed
	hostsChanged := len(rebuiltHosts) > 0 || len(st.ChangedHosts) > 0
	if !conflictsOrSuspectsChanged && !hostsChanged {
		return
	}
	st.Gaps.Changed = false
	hostsToCheck := st.hostsThatMayHaveGaps()
	for key := range st.gapCheckResults {
		if _, needsCheck := hostsToCheck[key]; !needsCheck || st.hostBeforeClosing(key) == nil {
			delete(st.gapCheckResults, key)
			st.ChangedHosts[key] = st.hostBeforeClosing(key)
			st.AllProblems.Replace("gaps", key.Text(), nil)
		}
	}
	for key, conflicts := range hostsToCheck {
		if host := st.hostBeforeClosing(key); host != nil {
			st.closeGapsOfHost(host, conflicts)
		}
	}
}

func (st *Stage) hostsThatMayHaveGaps() map[model.HostKey][]core.HostConflict {
	conflictsByHost := map[model.HostKey][]core.HostConflict{}
	for key := range st.Gaps.Suspects {
		conflictsByHost[key] = nil
	}
	for _, conflicts := range st.Gaps.Conflicts {
		for _, conflict := range conflicts {
			if !st.mayOpenGap(conflict) {
				continue
			}
			conflictsByHost[conflict.Winner] = append(conflictsByHost[conflict.Winner], conflict)
			if ingressesHaveWon := conflict.Winner.Listener == ""; ingressesHaveWon {
				continue
			}
			// On a Gateway listener, a request that the winner does not match falls through to the wider hosts, for example from shop.example.com to
			// *.example.com. So the wider hosts get some of the loser's requests too, and must be checked.
			limitedConflict := conflict
			limitedConflict.Name = conflict.Winner.Name // On the wider hosts, check only the requests for shop.example.com.
			for _, wider := range st.widerHosts(conflict.Winner) {
				conflictsByHost[wider.Key()] = append(conflictsByHost[wider.Key()], limitedConflict)
			}
		}
	}
	return conflictsByHost
}

func (st *Stage) mayOpenGap(conflict core.HostConflict) bool {
	_, winnerIsSuspect := st.Gaps.Suspects[conflict.Winner]
	involvesClientCertificates := conflict.MutualTLSListener != ""
	return winnerIsSuspect || conflict.WonByLastGoodVersion || involvesClientCertificates || st.hasOwnAccessControl(conflict.Loser)
}

func (st *Stage) hasOwnAccessControl(key model.HostKey) bool {
	if r := st.gatewayRoutes.Hosts[key]; r != nil {
		return r.ProtectedRouteCount > 0
	}
	return st.ingressHost(key).Protected
}

func (st *Stage) hostBeforeClosing(key model.HostKey) *model.Host {
	if host := st.solverHosts[key.Name][key.Listener]; host != nil { // a listener's host with routes for ACME challenges added
		return host
	}
	if r := st.gatewayRoutes.Hosts[key]; r != nil {
		return r.Result
	}
	return st.ingressHost(key).Host
}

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
	for pattern := range model.ServerNamePatterns(string(name)) {
		wider := urlmatch.HostOfServerName(pattern)
		if wider == name {
			continue
		}
		// The wildcard of an Ingress (which has no listener) matches exactly one label. So the only wider hosts of a.b.example.com are
		// *.b.example.com and the catch-all host. For *.b.example.com itself, only the catch-all host is wider.
		if listener == "" && wider != model.AnyHost {
			replacesOneLabel := !name.Wildcard() && string(wider) == "*."+parent
			if !replacesOneLabel {
				continue
			}
		}
		if host := st.hostBeforeClosing(model.HostKey{Name: wider, Listener: listener, Class: key.Class}); host != nil {
			hosts = append(hosts, host)
		}
	}
	return hosts
}

func (st *Stage) closeGapsOfHost(host *model.Host, conflicts []core.HostConflict) {
	slices.SortFunc(conflicts, func(x, y core.HostConflict) int {
		return cmp.Or(x.Winner.Compare(y.Winner), x.Loser.Compare(y.Loser), cmp.Compare(x.Port, y.Port),
			cmp.Compare(x.LosingObject.String(), y.LosingObject.String()))
	})
	key := host.Key()
	// List every host that the result depends on, for comparison with the cache. UnservedProtectedPaths is a pseudo-host. It holds the
	// protected Ingress paths that are not served, for example because an older Ingress has the same path.
	inputs := append(st.widerHosts(key), host, st.ingressHost(key).UnservedProtectedPaths)
	result := &gapCheckResult{inputs: inputs, conflicts: slices.Compact(conflicts), host: host}
	for _, conflict := range result.conflicts {
		result.inputs = append(result.inputs, st.hostBeforeClosing(conflict.Winner), st.hostBeforeClosing(conflict.Loser))
		result.inputs = append(result.inputs, st.widerHostsOfLoser(conflict)...)
	}
	cached := st.gapCheckResults[key]
	if cached != nil && slices.Equal(cached.inputs, result.inputs) && slices.Equal(cached.conflicts, result.conflicts) {
		result = cached
	} else {
		servedRules := protection.RulesOf(key, host.Routes)
		baseline := st.baselineOf(key)
		hidden := st.hiddenRules(host, servedRules, result.conflicts)
		findings := protection.FindGaps(servedRules, hidden, baseline, st.Options.Listeners)
		findings.AddGapsBetweenTiers(servedRules, baseline)
		result.host = st.withClosings(host, findings)
		result.gaps = findings.Gaps
	}
	// Store the result if it differs from what the previous build has put into the model. Also overwrite a host that an earlier stage has
	// rebuilt, because that version still has its gaps.
	hostInModel := host
	if cached != nil {
		hostInModel = cached.host
	}
	_, replacedByEarlierStage := st.ChangedHosts[key]
	if replacedByEarlierStage || result.host != hostInModel {
		st.ChangedHosts[key] = result.host
	}
	st.gapCheckResults[key] = result
	st.AllProblems.Replace("gaps", key.Text(), st.gapProblems(host.Name, result.gaps))
}

func (st *Stage) baselineOf(key model.HostKey) protection.Baseline {
	return protection.Baseline{Checks: st.CommonChecksIn(key.Class), Policies: st.Options.PoliciesOf(string(key.Class))}
}

func (st *Stage) hiddenRules(host *model.Host, servedRules []protection.Rule, conflicts []core.HostConflict) []protection.Hidden {
	all := st.hiddenIngressPaths(host)
	all = append(all, st.hiddenByWithdrawnRules(host, servedRules)...)
	// Duplicates finds each protected rule that comes after another rule with the same match. Gateway API prescribes that the earlier rule
	// wins, so the reason is ByRightfulWinner. A gap with that reason is reported, but not closed.
	if host.Listener != "" {
		for _, i := range protection.Duplicates(host.Routes, st.CommonChecks) {
			all = append(all, protection.Hidden{Rules: servedRules[i : i+1], Why: protection.ByRightfulWinner, SameMatch: true})
		}
	}
	for _, conflict := range conflicts {
		if loser := st.hostBeforeClosing(conflict.Loser); loser != nil {
			all = append(all, st.hiddenByConflict(host, loser, conflict))
			all = append(all, st.hiddenTraefikPrefixes(loser, conflict.Name)...)
		}
	}
	const allHostnames = ""
	return append(all, st.hiddenTraefikPrefixes(host, allHostnames)...)
}

func (st *Stage) hiddenIngressPaths(host *model.Host) (all []protection.Hidden) {
	unserved := cmp.Or(st.ingressHost(host.Key()).UnservedProtectedPaths, &model.Host{})
	rules := protection.RulesOf(host.Key(), unserved.Routes)
	for i := range rules {
		if hasInvalidRegex := rules[i].Match.Vague; hasInvalidRegex {
			all = append(all, protection.InvalidRegex(rules[i].Route))
			continue
		}
		all = append(all, protection.Hidden{Rules: rules[i : i+1], Why: protection.ByConflict, SameMatch: true})
	}
	return all
}

// An invalid edit may remove the public rule /reports, so that the protected rule "/" should take over. The withdrawn /reports is still
// served, and so hides "/".
func (st *Stage) hiddenByWithdrawnRules(host *model.Host, servedRules []protection.Rule) []protection.Hidden {
	isWithdrawn := func(r protection.Rule) bool { return r.Withdrawn }
	if !slices.ContainsFunc(servedRules, isWithdrawn) {
		return nil
	}
	remainingRules := slices.DeleteFunc(slices.Clone(servedRules), isWithdrawn)
	for _, wider := range st.widerHosts(host.Key()) {
		// On a Gateway listener, a request falls through all wider hosts, so add the rules of all of them. Among Ingresses, a wider host takes
		// over only if the narrower one has no rule left. So stop as soon as there are any rules.
		if host.Listener == "" && len(remainingRules) > 0 {
			break
		}
		widerRules := protection.RulesOf(wider.Key(), wider.Routes)
		for _, r := range slices.DeleteFunc(widerRules, isWithdrawn) {
			r.Index = len(servedRules) // Index is the place in the matching order. A wider host comes after all rules of this host.
			remainingRules = append(remainingRules, r)
		}
	}
	return []protection.Hidden{{Rules: remainingRules, Why: protection.ByWithdrawn}}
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
	// If the loser's listener requires a client certificate, add that check to each of the loser's rules. A rule's field Checks describes its
	// access control as a string. With the appended words, that string differs from the strings of the winner's rules.
	if loserVerifiesClients {
		for i := range hidden.Rules {
			hidden.Rules[i].Route = new(*hidden.Rules[i].Route) // Copy the route, because the model shares it.
			hidden.Rules[i].Checks += "client certificate"
		}
	}
	if conflict.LosingObject.Kind != "" {
		hidden.Rules = slices.DeleteFunc(hidden.Rules, func(s protection.Rule) bool {
			return versions.KeyOfSource(s.Source) != conflict.LosingObject
		})
	}
	// A wider host gets only the requests that the winner's own rules do not match.
	if winner := st.hostBeforeClosing(conflict.Winner); winner != host && winner != nil {
		hidden.EarlierRules = protection.RulesOf(conflict.Winner, winner.Routes)
	}
	return hidden
}

// widerHostsOfLoser returns the loser's wider hosts if the winner hides their rules too. That takes a winner that keeps the hostname only
// through its last good version, and a loser on a Gateway listener.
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

// A "closing" describes some requests that a route must reject, such as those for /admin on the route "/". findings.Closings has the
// closings of each route, and a route in findings.FullyClosed must reject all its requests.
func (st *Stage) withClosings(host *model.Host, findings protection.Findings) *model.Host {
	if len(findings.Closings)+len(findings.FullyClosed)+len(findings.Blocks) == 0 {
		return host
	}
	hostCopy := *host
	hostCopy.Routes = slices.Clone(host.Routes)
	for i, r := range host.Routes {
		if protectedSource, isFullyClosed := findings.FullyClosed[r]; isFullyClosed {
			hostCopy.Routes[i] = &model.Route{
				Match: r.Match, Variant: r.Variant, Rule: r.Rule, Checks: r.Checks, Profile: st.DefaultProfile, Source: r.Source, Yields: r.Yields,
				Specificity: r.Specificity,
				Unavailable: fmt.Sprintf("%s restricts access to its requests, and it lacks that check", versions.KeyOfSource(protectedSource)),
			}
		} else if findings.Closings[r] != nil {
			hostCopy.Routes[i] = new(*r)
			hostCopy.Routes[i].Closings = findings.Closings[r]
		}
	}
	// The encoded size of a host of Ingresses is limited to st.HostBytes. If the closings make the host too large, drop them, and let each
	// route that had a closing reject all its requests instead.
	isIngressHostWithClosings := len(findings.Closings) > 0 && host.Listener == ""
	if isIngressHostWithClosings && routing.EncodedSizeOfRoutes(hostCopy.Routes, st.DefaultProfile) > st.HostBytes {
		for r, closings := range findings.Closings {
			findings.FullyClosed[r] = closings[0].For // The field named For holds the object that the closing protects.
		}
		clear(findings.Closings)
		return st.withClosings(host, findings)
	}
	hostCopy.Routes = st.withBlocks(hostCopy.Routes, findings.Blocks)
	return &hostCopy
}

func (st *Stage) gapProblems(name model.HostName, gaps []protection.Gap) []problem.Problem {
	if len(gaps) == 0 {
		return nil
	}
	type pair struct {
		servingObject, protectedObject claim.Key
		closed                         bool // The requests are rejected. Otherwise the gap is only reported.
		betweenTiers                   bool // Such a gap has another remedy than any other between the same objects.
	}
	firstGapByPair := map[pair]protection.Gap{}
	for _, gap := range gaps {
		p := pair{
			servingObject:   versions.KeyOfSource(gap.Served.Source),
			protectedObject: versions.KeyOfSource(gap.Protected.Source),
			closed:          gap.Closed,
			betweenTiers:    gap.Why == protection.ByLowerTier,
		}
		if _, seen := firstGapByPair[p]; !seen {
			firstGapByPair[p] = gap
		}
	}
	problems := map[problem.Problem]struct{}{}
	for p, gap := range firstGapByPair {
		servingObject := st.Inputs.Entries[p.servingObject].Parsed
		protectedObject := st.Inputs.Entries[p.protectedObject].Parsed
		objects := []*versions.Version{servingObject}
		if !gap.Served.Withdrawn { // If a withdrawn rule gets the requests, only its invalid object is at fault.
			objects = append(objects, protectedObject)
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

func describeGap(name model.HostName, gap protection.Gap) (problem.Reason, string) {
	message := fmt.Sprintf("%s restricts access to %s on host %q, but %s gets those requests",
		versions.KeyOfSource(gap.Protected.Source), problem.Quote(gap.Protected.Match.Path.Value), name, versions.KeyOfSource(gap.Served.Source))
	reason := problem.ClosedForProtection
	switch {
	case gap.Served.Withdrawn:
		message += " by a rule of its last good version; fix its other errors; until then they get 503"
	case gap.Why == protection.ByWithdrawnHost:
		message += " because the last good version of an invalid object still holds the host; fix that object; until then they get 503"
	case gap.Why == protection.ByWholeSegments:
		reason, message = describeTraefikPrefixGap(name, gap)
	case gap.Why == protection.ByNarrowerHost || gap.Why == protection.ByHostOfOtherAPI || gap.Why == protection.ByNarrowerListener:
		reason, message = problem.ProtectionNotInForce, describeGapOfWiderHost(name, gap)
	case gap.Why == protection.ByLowerTier && gap.Closed:
		message += " because its spec.hostnames are more specific, and lacks that check; give both routes the same hostnames; " +
			"until then they get 503"
	case gap.Why == protection.ByLowerTier:
		reason = problem.ProtectionNotInForce
		message += " because its spec.hostnames are more specific, so that access control is not in force; give both routes the same hostnames"
	case gap.Why == protection.ByInvalidRegex:
		message += " because that regular expression is invalid; correct it; until then the requests that it may be meant for get 503"
	case gap.Closed && gap.Served.Checks != "":
		message += " and has only weaker checks; write the access control there, or take the path or host out of it; until then they get 503"
	case gap.Closed:
		message += " and checks nothing; write the access control there, or take the path or host out of it; until then they get 503"
	default:
		reason = problem.ProtectionNotInForce
		message += ", so that access control is not in force; write it there, or take the path or host out of it"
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

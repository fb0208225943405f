package conflict

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/protection"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// This file reports the checks that a host loses to a more specific hostname. For example, a route protects /admin on *.example.com,
// and a public route for shop.example.com passes all its paths to the same Service.

// guardedHosts holds the hosts that have access control and could lose requests to a more specific hostname or listener. A value is
// nil until the first comparison needs it.
type guardedHosts map[model.HostName]map[model.HostKey]*protection.GuardedHost

// ReportChecksOfWiderHosts must follow the steps that change hosts.
func (st *Stage) ReportChecksOfWiderHosts(rebuiltHosts []model.HostKey) {
	changed := slices.AppendSeq(slices.Clip(rebuiltHosts), maps.Keys(st.ChangedHosts))
	if len(st.movedListeners) > 0 {
		for key := range st.gatewayRoutes.Hosts {
			if _, moved := st.movedListeners[key.Listener]; moved {
				changed = append(changed, key)
			}
		}
		collection.Reset(&st.movedListeners)
	}
	reassigned := st.reassignedNames
	defer collection.Reset(&st.reassignedNames)
	changedGuards := map[model.HostName]struct{}{}
	for _, key := range changed {
		if st.updateGuardedHost(key) {
			changedGuards[key.Name] = struct{}{}
		}
	}
	if len(st.guarded) == 0 && len(changedGuards) == 0 {
		return
	}
	affected := st.hostsCoveredBy(changedGuards)
	maps.Copy(affected, st.hostsCoveredBy(reassigned))
	for name := range reassigned {
		affected[sharedHostKey(name)] = struct{}{}
	}
	for _, key := range changed {
		affected[key] = struct{}{}
	}
	for key := range affected {
		st.AllProblems.Replace("wider hosts", key.Text(), st.gapProblems(key.Name, st.gapsFromWiderHosts(key)))
	}
}

// updateGuardedHost reports whether the host is or was guarded.
func (st *Stage) updateGuardedHost(key model.HostKey) bool {
	_, wasGuarded := st.guarded[key.Name][key]
	delete(st.guarded[key.Name], key)
	canLoseRequests := isWide(key.Name) || key.Listener != "" && isWide(st.assignment.listenerOwners[key.Listener].host)
	if canLoseRequests && st.hasOwnAccessControl(key) {
		hosts := st.guarded[key.Name]
		collection.InitAndPut(&hosts, key, nil)
		st.guarded[key.Name] = hosts
		return true
	}
	if len(st.guarded[key.Name]) == 0 {
		delete(st.guarded, key.Name)
	}
	return wasGuarded
}

func isWide(name model.HostName) bool { return name == model.AnyHost || name.Wildcard() }

func (st *Stage) hostsCoveredBy(names map[model.HostName]struct{}) map[model.HostKey]struct{} {
	covered := map[model.HostKey]struct{}{}
	if len(names) == 0 {
		return covered
	}
	_, coversAll := names[model.AnyHost]
	hasWildcards := slices.ContainsFunc(slices.Collect(maps.Keys(names)), model.HostName.Wildcard)
	visit := func(key model.HostKey) {
		_, isCovered := names[key.Name]
		if hasWildcards && !isCovered {
			for pattern := range model.ServerNamePatterns(string(key.Name)) {
				if _, isCovered = names[urlmatch.HostOfServerName(pattern)]; isCovered {
					break
				}
			}
		}
		if isCovered || coversAll {
			covered[key] = struct{}{}
		}
	}
	for key := range st.gatewayRoutes.Hosts {
		visit(key)
	}
	if hasWildcards || coversAll {
		for key := range st.ingresses.Hosts {
			visit(key)
		}
	}
	return covered
}

func (st *Stage) gapsFromWiderHosts(key model.HostKey) (gaps []protection.Gap) {
	host := st.hostBeforeClosing(key)
	if host == nil {
		return nil
	}
	for pattern := range model.ServerNamePatterns(string(key.Name)) {
		guarded := st.guarded[urlmatch.HostOfServerName(pattern)]
		if len(guarded) == 0 {
			continue
		}
		for _, widerKey := range slices.SortedFunc(maps.Keys(guarded), model.HostKey.Compare) {
			why, takes := st.takesRequestsFrom(key, widerKey)
			if !takes {
				continue
			}
			if guarded[widerKey] == nil {
				guarded[widerKey] = protection.NewGuardedHost(st.hostBeforeClosing(widerKey), st.baselineOf(widerKey))
			}
			gaps = append(gaps, guarded[widerKey].GapsOn(host, why)...)
		}
	}
	return gaps
}

// takesRequestsFrom expects the name of wider to cover that of key, as a wildcard of Gateway API does.
func (st *Stage) takesRequestsFrom(key, wider model.HostKey) (why protection.HidingReason, takes bool) {
	assignment := &st.assignment
	switch {
	case key == wider || key.Class != wider.Class:
		return why, false
	case key.Listener == "" && wider.Listener == "":
		return protection.ByNarrowerHost, wider.Name.Covers(string(key.Name))
	case key.Listener == wider.Listener:
		return protection.ByNarrowerHost, true
	case key.Listener == "":
		// The contest for a hostname compares the hosts that have the same one.
		winsName := key.Name != wider.Name && len(assignment.reservations[key.Name]) == 0
		return protection.ByHostOfOtherAPI, winsName && assignment.sharesPortWithIngresses(wider.Listener)
	case wider.Listener == "":
		winsName := wider.Name == model.AnyHost || assignment.isReservedFor(key.Name, key.Listener)
		isNarrower := key.Name != wider.Name && wider.Name.Covers(string(key.Name))
		return protection.ByHostOfOtherAPI, isNarrower && winsName && assignment.sharesPortWithIngresses(key.Listener)
	}
	own, other := assignment.listenerOwners[key.Listener], assignment.listenerOwners[wider.Listener]
	isBelow := isWide(other.host) && strings.HasSuffix(string(own.host), strings.TrimPrefix(string(other.host), "*"))
	isNarrower := isBelow && own.host != other.host
	return protection.ByNarrowerListener, isNarrower && own.sharesAddressWith(other) && !assignment.isReservedFor(key.Name, wider.Listener)
}

func describeGapOfWiderHost(name model.HostName, gap protection.Gap) string {
	protected, served := versions.KeyOfSource(gap.Protected.Source), versions.KeyOfSource(gap.Served.Source)
	cause, remedy := "its hostname is more specific", "add that hostname to "+protected.String()+", or "
	if gap.Why == protection.ByNarrowerListener {
		cause, remedy = "its listener has a more specific hostname", "serve "+protected.String()+" on that listener and hostname too, or "
	}
	if gap.Why == protection.ByHostOfOtherAPI {
		remedy = ""
	}
	return fmt.Sprintf("%s restricts access to %s, but on host %q %s passes those requests to the same Service without that check, "+
		"because %s; %swrite the access control into both",
		protected, problem.Quote(gap.Protected.Match.Path.Value), name, served, cause, remedy)
}

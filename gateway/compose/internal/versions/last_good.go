package versions

import (
	"cmp"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/protection"
)

// When an edit makes an Ingress or route invalid, headgate keeps serving its last good version. This file makes sure that doing so never
// bypasses access control that the edit has added. For example, with an HTTPRoute:
//
//	last good version   newest (invalid) version   what is served
//	/shop               /shop                      /shop as before
//	/admin              /admin with a login        /admin is "closed": it rejects all requests
//	/old                (removed)                  /old as before, but marked as Withdrawn
//
// The mark Withdrawn lets a later step of the build check that /old does not capture requests that are meant for a protected path.
//
// An AccessFingerprint is a text that is equal for equal access checks, such as a login, and is "" if there are none. IP allow-lists are
// not part of these fingerprints.

// CanStandInFor reports whether v can safely be served in place of a newer, invalid version: v must admit no request that the newer version
// would reject. It looks only at the settings of the whole object; WithProtectionOf handles single paths. IP allow-lists need not be equal,
// because the caller admits only the clients that both versions allow.
func (v *Version) CanStandInFor(newer *Version) bool {
	switch {
	case v.ListedClass != newer.ListedClass: // The Ingress class differs; the old one may be public, or lack a policy.
		return false
	case newer.FailClosedReason != "":
		return false
	case newer.HasRedirect && !v.HasRedirect:
		return false
	case v.Canary != nil && newer.Canary == nil: // v is a canary, which has no access control of its own, but the newer version may have some.
		return false
	}
	if v.DeclaredAccessFingerprint() == newer.DeclaredAccessFingerprint() {
		return true
	}
	// The checks differ. That is safe only if the newer version has no checks and no IP allow-list, because v can then only be stricter.
	//
	// The allow-list matters if, for example, v has a login and "satisfy: any", and the edit replaces the login by an allow-list. Under v, a
	// client from outside that list would still get in by logging in.
	hasIPAllowList := newer.IPAllowList != nil
	return newer.DeclaredAccessFingerprint() == "" && !hasIPAllowList
}

// WithProtectionOf returns the last good version v, adjusted to the access control of the newest version. Each path that only the
// newest version protects becomes a closed path, which rejects all requests; those paths are also returned. Paths and aliases that the
// newest version has removed are marked as Withdrawn.
func (v *Version) WithProtectionOf(newest *Version) (*Version, []claim.Path) {
	if v.Canary != nil { // A canary Ingress inherits the access checks of the Ingress whose traffic it shares.
		return v, nil
	}
	merger := versionMerger{newest: newest.Claim, mergedPaths: map[pathListPair][]claim.Path{}}
	if newest.Canary != nil { // A canary owns no paths, so all old paths count as removed.
		merger.newest = &claim.Claim{}
	}
	merged := *v.Claim
	// A last good claim links to the invalid claim through its field Newest. The merged claim combines the two, and needs no such link.
	merged.Newest = nil
	merged.Hosts = make([]claim.Host, 0, len(v.Hosts))
	for i := range v.Hosts {
		oldHost := &v.Hosts[i]
		newHost := cmp.Or(merger.newest.Host(oldHost.HostKey), &claim.Host{})
		merged.Hosts = append(merged.Hosts, merger.mergeHost(oldHost, newHost))
	}
	for i := range merger.newest.Hosts {
		newHost := &merger.newest.Hosts[i]
		if v.Host(newHost.HostKey) != nil {
			continue
		}
		host := merger.mergeHost(&claim.Host{HostKey: newHost.HostKey}, newHost)
		if host.Paths != nil || host.Fallback != nil {
			merged.Hosts = append(merged.Hosts, host)
		}
	}
	if !merger.changed {
		return v, nil
	}
	slices.SortFunc(merged.Hosts, func(a, b claim.Host) int { return a.Compare(b.HostKey) })
	return v.withClaim(&merged), merger.closed
}

// pathListPair identifies an old and a new list of paths. A slice cannot be a map key, so the address of its first element stands for it.
type pathListPair struct{ firstOld, firstNew *claim.Path }

type versionMerger struct {
	newest *claim.Claim
	// mergedPaths caches the results of mergePaths, because the hosts of a route share one list of paths.
	mergedPaths map[pathListPair][]claim.Path
	closed      []claim.Path
	changed     bool // set if the result differs from the last good version
}

func (m *versionMerger) mergeHost(oldHost, newHost *claim.Host) claim.Host {
	firstOrNil := func(paths []claim.Path) *claim.Path {
		if len(paths) == 0 {
			return nil
		}
		return &paths[0]
	}
	asList := func(p *claim.Path) []claim.Path {
		if p == nil {
			return nil
		}
		return []claim.Path{*p}
	}
	key := pathListPair{firstOld: firstOrNil(oldHost.Paths), firstNew: firstOrNil(newHost.Paths)}
	if _, known := m.mergedPaths[key]; !known {
		m.mergedPaths[key] = m.mergePaths(oldHost.Paths, newHost.Paths)
	}
	fallbacks := m.mergePaths(asList(oldHost.Fallback), asList(newHost.Fallback))
	host := claim.Host{HostKey: oldHost.HostKey, Paths: m.mergedPaths[key], Fallback: firstOrNil(fallbacks)}
	for _, alias := range oldHost.Aliases {
		alias.Withdrawn = !slices.Contains(newHost.Aliases, alias)
		host.Aliases = append(host.Aliases, alias)
		m.changed = m.changed || alias.Withdrawn
	}
	// Suppose that the invalid edit adds the alias admin.example.com to a host with a login. Add that alias to the merged host too. Otherwise
	// its requests could go to a public host such as *.example.com.
	for _, alias := range newHost.Aliases {
		isNewServingAlias := !alias.Redirect && !slices.Contains(oldHost.Aliases, alias)
		if isNewServingAlias && m.newest.ProtectsAny() {
			host.Aliases = append(host.Aliases, alias)
			m.changed = true
		}
	}
	return host
}

// oldPath is nil if the last good version has no such path.
func (m *versionMerger) addsCheck(oldPath, newPath *claim.Path) bool {
	if !m.newest.Protects(newPath) {
		return false
	}
	if oldPath == nil {
		return true
	}
	hasOtherChecks := newPath.AccessFingerprint != "" && newPath.AccessFingerprint != oldPath.AccessFingerprint
	hasNewUnenforceableCheck := newPath.Filters.UnenforceableReason != "" && oldPath.Filters.UnenforceableReason == ""
	oldPolicies := oldPath.Filters.AttachedPolicies()
	newPolicies := newPath.Filters.AttachedPolicies()
	hasNewPolicy := !protection.Includes(oldPolicies.AccessFingerprint, newPolicies.AccessFingerprint)
	return hasOtherChecks || hasNewUnenforceableCheck || hasNewPolicy
}

func (m *versionMerger) mergePaths(oldPaths, newPaths []claim.Path) (merged []claim.Path) {
	// Pair the old and new paths by their match keys, which identify what a path matches. A path such as /admin keeps its key if the
	// annotation use-regex is added or removed.
	oldByMatch := m.newest.ByMatch(oldPaths)
	newByMatch := m.newest.ByMatch(newPaths)
	var closed []claim.Path
	for i := range newPaths {
		newPath := &newPaths[i]
		key := m.newest.MatchKeyOf(newPath)
		isFirstWithKey := newByMatch[key] == newPath
		if isFirstWithKey && m.addsCheck(oldByMatch[key], newPath) {
			closed = append(closed, closedPath(*newPath, ReasonNewestVersionInvalid))
		}
	}
	for _, oldPath := range oldPaths {
		key := m.newest.MatchKeyOf(&oldPath)
		newPath := newByMatch[key]
		// Mark the old path as Withdrawn if the edit has removed it. An edit that turns the regex off counts too, because it removes some of the
		// path's requests: only as a regex does /admin match /admin.php.
		if newPath == nil || (oldPath.Regex && !newPath.Regex) {
			oldPath.Withdrawn = true
			m.changed = true
			merged = append(merged, oldPath)
			continue
		}
		if m.addsCheck(oldByMatch[key], newPath) {
			continue // The first loop has added a closed path in its place.
		}
		// If the edit turns the regex on for a protected path, the checks are meant to cover more requests, such as /admin.php. So give the old
		// path the new, wider match.
		editTurnsRegexOn := newPath.Regex && !oldPath.Regex
		if editTurnsRegexOn && m.newest.Protects(newPath) {
			oldPath.Match = newPath.Match
			m.changed = true
		}
		merged = append(merged, oldPath)
	}
	m.closed = append(m.closed, closed...)
	m.changed = m.changed || closed != nil
	return append(merged, closed...)
}

func closedPath(p claim.Path, why string) claim.Path {
	filters := &claim.Filters{UnenforceableReason: p.Filters.UnenforceableReason}
	if attached := p.Filters.Attached; attached != nil {
		filters.Attached = &claim.Attached{Names: attached.Names, AccessFingerprint: attached.AccessFingerprint, ClosedReason: why}
	}
	return claim.Path{
		Position: p.Position, Match: p.Match, AccessFingerprint: p.AccessFingerprint, Filters: filters, Settings: &claim.Settings{},
		DelegatedPrefixes: p.DelegatedPrefixes,
		Backend:           claim.Backend{Invalid: why},
		UnservableReason:  why,
	}
}

// WithClosedPathsOf is for a version v that may be incomplete, because some of its protected paths could not be read. For example, an
// earlier version had /admin, and v lacks it. Requests for /admin must then fail, instead of falling through to a public route for /.
//
// The result is v plus a closed path for each path of earlier that v lacks and that shouldClose selects.
func (v *Version) WithClosedPathsOf(earlier *Version, shouldClose func(*claim.Path) bool) *Version {
	if earlier.Canary != nil { // A canary owns no paths.
		return v
	}
	merged := *v.Claim
	merged.Hosts = slices.Clone(v.Hosts)
	for _, oldHost := range earlier.Hosts {
		if protection.WhyHostDenied(v.DelegationPolicies, v.Meta.Namespace, oldHost.Name) != "" {
			continue
		}
		at, known := claim.FindHost(merged.Hosts, oldHost.HostKey)
		if !known {
			merged.Hosts = slices.Insert(merged.Hosts, at, claim.Host{HostKey: oldHost.HostKey})
		}
		host := &merged.Hosts[at]
		present := v.ByMatch(host.Paths)
		host.Paths = slices.Clone(host.Paths)
		for _, p := range oldHost.Paths {
			if shouldClose(&p) && present[v.MatchKeyOf(&p)] == nil {
				host.Paths = append(host.Paths, closedPath(p, ReasonPathOfEarlierVersion))
			}
		}
	}
	return v.withClaim(&merged)
}

func (v *Version) withClaim(c *claim.Claim) *Version {
	next := New(c)
	next.PolicyAccessFingerprint = v.PolicyAccessFingerprint
	next.DelegationPolicies = v.DelegationPolicies
	next.ACMEDeniedHosts = v.ACMEDeniedHosts
	return next
}

// ReasonNewestVersionInvalid is the reason for closing a path that only an invalid version protects.
const ReasonNewestVersionInvalid = "the newest version of its object restricts access to it, and has an error"

// ReasonPathOfEarlierVersion is the reason for closing a path that WithClosedPathsOf has added.
const ReasonPathOfEarlierVersion = "an earlier version of the object had the path"

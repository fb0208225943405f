package versions

import (
	"cmp"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/protection"
)

// StandsInFor reports whether v can safely be served in place of a newer, invalid version: v must admit no request that the newer
// version would reject. The caller intersects their IP allow-lists. "Guards" are the other access checks, such as a login. With
// "satisfy: any", passing a guard bypasses the allow-list, so replacing the guards by an allow-list counts as a change.
func (v *Version) StandsInFor(newer *Version) bool {
	switch {
	case v.ListedClass != newer.ListedClass: // The Ingress class differs; the old one may be public, or lack a policy.
		return false
	case newer.Withheld != "", // The newer version has access control that cannot be enforced.
		newer.Redirects && !v.Redirects,        // The newer version redirects requests that v would pass to the backend.
		v.Canary != nil && newer.Canary == nil: // A canary has no access control of its own.
		return false
	}
	// The guards must be the same, unless the newer version has neither guards nor an IP allow-list.
	return v.NamedGuards() == newer.NamedGuards() || newer.NamedGuards() == "" && newer.Clients == nil
}

// WithProtectionOf returns the last good version v, adjusted to the access control of the newest version. Each path that only the
// newest version protects becomes a closed path, which rejects all requests; those paths are also returned. Paths and aliases that the
// newest version has removed are marked as Withdrawn.
func (v *Version) WithProtectionOf(newest *Version) (*Version, []claim.Path) {
	if v.Canary != nil { // A canary inherits the access checks of its main Ingress.
		return v, nil
	}
	merger := versionMerger{newest: newest.Claim, lists: map[[2]*claim.Path][]claim.Path{}}
	if newest.Canary != nil { // A canary owns no paths, so all old paths count as removed.
		merger.newest = &claim.Claim{}
	}
	// Merge each old host with its newest version, which is empty if the host was removed.
	merged := *v.Claim
	merged.Newest = nil
	merged.Hosts = make([]claim.Host, 0, len(v.Hosts))
	for i := range v.Hosts {
		merged.Hosts = append(merged.Hosts, merger.mergeHost(&v.Hosts[i], cmp.Or(merger.newest.Host(v.Hosts[i].HostKey), &claim.Host{})))
	}
	// Add the new hosts that have protected paths.
	for i := range merger.newest.Hosts {
		if newHost := &merger.newest.Hosts[i]; v.Host(newHost.HostKey) == nil {
			if host := merger.mergeHost(&claim.Host{HostKey: newHost.HostKey}, newHost); host.Paths != nil || host.Fallback != nil {
				merged.Hosts = append(merged.Hosts, host)
			}
		}
	}
	if !merger.changed {
		return v, nil
	}
	slices.SortFunc(merged.Hosts, func(a, b claim.Host) int { return a.Compare(b.HostKey) })
	return v.withClaim(&merged), merger.closed
}

// versionMerger holds the state of WithProtectionOf.
type versionMerger struct {
	newest *claim.Claim
	// lists caches the merged paths, because the hosts of a route share one list. The key is the address of each input's first element.
	lists   map[[2]*claim.Path][]claim.Path
	closed  []claim.Path // the closed paths that were added
	changed bool         // set if the result differs from the last good version
}

// mergeHost merges the paths, the default backend (Fallback) and the aliases of one host.
func (c *versionMerger) mergeHost(oldHost, newHost *claim.Host) claim.Host {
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
	key := [2]*claim.Path{firstOrNil(oldHost.Paths), firstOrNil(newHost.Paths)}
	if _, known := c.lists[key]; !known {
		c.lists[key] = c.mergePaths(oldHost.Paths, newHost.Paths)
	}
	host := claim.Host{
		HostKey: oldHost.HostKey, Paths: c.lists[key], Fallback: firstOrNil(c.mergePaths(asList(oldHost.Fallback), asList(newHost.Fallback))),
	}
	for _, alias := range oldHost.Aliases {
		alias.Withdrawn = !slices.Contains(newHost.Aliases, alias)
		host.Aliases = append(host.Aliases, alias)
		c.changed = c.changed || alias.Withdrawn
	}
	// If the newest version has access control, also take its new aliases, so that no public host gets their requests.
	for _, alias := range newHost.Aliases {
		if !alias.Redirect && !slices.Contains(oldHost.Aliases, alias) && c.newest.ProtectsAny() {
			host.Aliases = append(host.Aliases, alias)
			c.changed = true
		}
	}
	return host
}

// mergePaths returns the old paths that are still safe to serve, followed by a closed path for each newly protected one.
func (c *versionMerger) mergePaths(oldPaths, newPaths []claim.Path) (merged []claim.Path) {
	oldByMatch := c.newest.ByMatch(oldPaths)
	newByMatch := c.newest.ByMatch(newPaths)
	// oldLacksCheck reports whether the newest version protects its path p in a way that the old version does not.
	oldLacksCheck := func(p *claim.Path) bool {
		old := oldByMatch[c.newest.KeyOf(p)]
		if !c.newest.Protects(p) {
			return false
		}
		if old == nil {
			return true
		}
		hasOtherChecks := p.Guards != "" && p.Guards != old.Guards
		hasNewUnenforceableCheck := p.Filters.UnenforceableReason != "" && old.Filters.UnenforceableReason == ""
		hasNewPolicy := !protection.Includes(old.Filters.AttachedPolicies().Guards, p.Filters.AttachedPolicies().Guards)
		return hasOtherChecks || hasNewUnenforceableCheck || hasNewPolicy
	}
	var closed []claim.Path
	for i := range newPaths {
		// If several paths have the same match, consider only the one in the index.
		if p := &newPaths[i]; newByMatch[c.newest.KeyOf(p)] == p && oldLacksCheck(p) {
			closed = append(closed, closedPath(*p, UnservedVersion))
		}
	}
	for _, p := range oldPaths {
		switch next := newByMatch[c.newest.KeyOf(&p)]; {
		case next == nil, p.Regex && !next.Regex: // The path was removed, or is no longer a regex.
			p.Withdrawn = true
			c.changed = true
		case oldLacksCheck(next): // The closed path replaces it.
			continue
		case next.Regex && !p.Regex && c.newest.Protects(next): // The protected path has become a regex, which matches more requests.
			p.Match = next.Match
			c.changed = true
		}
		merged = append(merged, p)
	}
	c.closed = append(c.closed, closed...)
	c.changed = c.changed || closed != nil
	return append(merged, closed...)
}

// closedPath returns a copy of a path that rejects all requests. It keeps only the match, the position, and the names of the checks.
func closedPath(p claim.Path, why string) claim.Path {
	filters := &claim.Filters{UnenforceableReason: p.Filters.UnenforceableReason}
	if attached := p.Filters.Attached; attached != nil {
		filters.Attached = &claim.Attached{Names: attached.Names, Guards: attached.Guards, Closed: why}
	}
	return claim.Path{
		Position: p.Position, Match: p.Match, Guards: p.Guards, Filters: filters, Settings: &claim.Settings{},
		Backend: claim.Backend{Invalid: why}, Broken: why, DelegatedPrefixes: p.DelegatedPrefixes,
	}
}

// WithPathsOf returns v with the wanted paths of an earlier version added as closed paths.
func (v *Version) WithPathsOf(before *Version, wanted func(*claim.Path) bool) *Version {
	if before.Canary != nil {
		return v
	}
	merged := *v.Claim
	merged.Hosts = slices.Clone(v.Hosts)
	for _, oldHost := range before.Hosts {
		// Skip a hostname that a policy does not delegate to this namespace.
		if protection.WhyHostDenied(v.Delegators, v.Meta.Namespace, oldHost.Name) != "" {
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
			if wanted(&p) && present[v.KeyOf(&p)] == nil {
				host.Paths = append(host.Paths, closedPath(p, EarlierPath))
			}
		}
	}
	return v.withClaim(&merged)
}

// withClaim returns a version with the hosts and paths of c, and the policies of v.
func (v *Version) withClaim(c *claim.Claim) *Version {
	next := New(c)
	next.PolicyGuards = v.PolicyGuards
	next.Delegators = v.Delegators
	next.NoSolvers = v.NoSolvers
	return next
}

// UnservedVersion is the reason for closing a path that only an invalid version protects.
const UnservedVersion = "the newest version of its object restricts access to it, and has a mistake"

// EarlierPath is the reason for closing a path that WithPathsOf has added.
const EarlierPath = "an earlier version of the object had the path"

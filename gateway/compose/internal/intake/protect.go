package intake

import (
	"cmp"
	"fmt"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// In this file, an entry is the state of one Ingress or route:
//   - entry.Newest is its newest version.
//   - entry.Served is the version in use, which may be the last good one.
//   - entry.AccessFingerprint is a fingerprint of its access control, or "" if it has none.
//
// If a version has a FailClosedReason, all its paths fail closed, for example because its access control cannot be enforced.

// enforceNewestProtection makes sure that serving an older version never exposes a path that the newest version protects. If a last
// good version is served, the paths that only the newest version protects are added to it as closed paths, which reject all requests.
//
// For example, an invalid edit adds /admin to an Ingress that requires a login. The last good version has no /admin, so a public "/"
// of another Ingress would get those requests. Adding /admin as a closed path prevents that.
func (st *Stage) enforceNewestProtection(entry *core.Entry) []problem.Problem {
	newest := entry.Newest
	entry.AccessFingerprint = cmp.Or(st.ChecksOfObject(newest), st.ChecksOfObject(entry.Served)) // ChecksOfObject returns a fingerprint.
	if entry.Served == newest {
		// The newest version is served, so no older version can expose anything. One risk remains: an Ingress with access control may have a
		// regex path that the proxy cannot compile, and that therefore protects nothing.
		isIngress := !newest.DependsOnOtherObjects // Only Gateway API objects have this flag.
		hasAccessControl := newest.HasRequestChecks() || newest.FailClosedReason != ""
		if isIngress && hasAccessControl {
			entry.Served = st.withEarlierRegexPaths(newest)
		}
		return nil
	}
	if !entry.Served.CanStandInFor(newest) {
		// The older version is not a safe substitute, so serve the newest version with all paths closed.
		// Add the older version's paths too, because the newest manifest could be read only in part, and may lack some paths.
		entry.Served = newest.WithClosedPathsOf(entry.Served, anyPath)
		entry.ClosedReason = versions.ReasonNewestVersionInvalid
		entry.AllowedClients = newest.IPAllowList
		return []problem.Problem{closedPathsProblem(entry.Parsed, "its paths")}
	}
	entry.AllowedClients = entry.AllowedClients.Intersect(newest.IPAllowList) // A client must be on both IP allow-lists.
	served, closed := entry.Served.WithProtectionOf(newest)
	entry.Served = served
	if closed == nil {
		return nil
	}
	affectedPaths := "path " + problem.Quote(closed[0].Value)
	if len(closed) > 1 {
		affectedPaths += fmt.Sprintf(" and %d more", len(closed)-1)
	}
	return []problem.Problem{closedPathsProblem(entry.Parsed, affectedPaths)}
}

func closedPathsProblem(v *versions.Version, affectedPaths string) problem.Problem {
	return v.Problem(v.Object.RulesField(), problem.ClosedForProtection, fmt.Sprintf(
		"the newest version of the %s restricts access, and cannot be served; fix its other problems; until then requests for %s fail",
		v.Kind, affectedPaths))
}

// withEarlierRegexPaths returns the version to serve for v, a version that has access control. If the proxy cannot run one of v's regexes,
// it is unknown which requests that regex should protect. The regex paths of the last version with valid regexes are then added to v as
// closed paths.
func (st *Stage) withEarlierRegexPaths(v *versions.Version) *versions.Version {
	if st.RegexesAccepted(v) {
		st.rememberRegexes(v.AsWritten()) // Store v, without its attached policies, as the last version with valid regexes.
		return v
	}
	if before := st.lastVersionWithValidRegexes[v.ID()]; before != nil {
		usesRegexSyntax := func(p *claim.Path) bool { return p.Regex && !p.HasOnlyPlainCharacters() }
		return v.WithClosedPathsOf(before, usesRegexSyntax)
	}
	return v
}

func anyPath(*claim.Path) bool { return true }

// protectedServices lists the backends of the paths that have access control. A canary's backends always count, because a canary
// inherits the access control of its main Ingress.
func (st *Stage) protectedServices(entry *core.Entry) (services []snapshot.Key) {
	if entry.Served == nil {
		return nil
	}
	for _, v := range slices.Compact([]*versions.Version{entry.Served, entry.Newest}) { // Visit a version only once if the two are the same.
		v.EachBackendPath(func(p *claim.Path) {
			// A path has access control if its object is a canary or references policies, or if the path has checks of its own.
			if v.Canary != nil || len(v.Policies) > 0 || st.ChecksOfPath(entry, p) != "" {
				services = collection.AppendUnlessLast(services, v.ServiceOf(p.Backend))
			}
		})
	}
	return collection.SortedUnique(services, snapshot.Key.Compare)
}

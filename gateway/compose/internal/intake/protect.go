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

// enforceNewestProtection makes sure that serving an older version of an Ingress or route never exposes a path that the newest version
// protects. The paths that only the newest version protects are added to the served version as closed paths.
//
// For example, an invalid edit adds /admin to an Ingress that requires a login. The last good version has no /admin, so a public "/"
// of another Ingress would get those requests. Adding /admin as a closed path prevents that.
func (st *Stage) enforceNewestProtection(entry *core.Entry) []problem.Problem {
	newest := entry.Newest
	entry.AccessFingerprint = cmp.Or(st.ChecksOfObject(newest), st.ChecksOfObject(entry.Served))
	if entry.Served == newest {
		// The newest version is served, so no older version can expose anything. One risk remains: an Ingress with access control may have a
		// regex path that the proxy cannot compile, and that therefore protects nothing.
		isIngress := !newest.IsGatewayAPI
		hasAccessControl := newest.HasRequestChecks() || newest.FailClosedReason != ""
		if isIngress && hasAccessControl {
			entry.Served = st.withEarlierRegexPaths(newest)
		}
		return nil
	}
	if !entry.Served.CanStandInFor(newest) {
		// The older version would admit requests that the newest version rejects, so serve the newest version with all paths closed.
		// Add the older version's paths too, because the newest manifest could be read only in part, and may lack some paths.
		entry.Served = newest.WithClosedPathsOf(entry.Served, anyPath)
		entry.ClosedReason = versions.ReasonNewestVersionInvalid
		entry.AllowedClients = newest.IPAllowList
		return []problem.Problem{closedPathsProblem(entry.Parsed, "its paths")}
	}
	entry.AllowedClients = entry.AllowedClients.Intersect(newest.IPAllowList)
	served, closedPaths := entry.Served.WithProtectionOf(newest)
	entry.Served = served
	if closedPaths == nil {
		return nil
	}
	affectedPaths := "path " + problem.Quote(closedPaths[0].Value)
	if len(closedPaths) > 1 {
		affectedPaths += fmt.Sprintf(" and %d more", len(closedPaths)-1)
	}
	return []problem.Problem{closedPathsProblem(entry.Parsed, affectedPaths)}
}

func closedPathsProblem(v *versions.Version, affectedPaths string) problem.Problem {
	return v.Problem(v.Object.RulesField(), problem.ClosedForProtection, fmt.Sprintf(
		"the newest version of the %s restricts access, and cannot be served; fix its other errors; until then requests for %s fail",
		v.Kind, affectedPaths))
}

// If the proxy cannot run one of v's regexes, it is unknown which requests that regex should protect. So the regex paths of the last
// version with valid regexes are added to v as closed paths.
func (st *Stage) withEarlierRegexPaths(v *versions.Version) *versions.Version {
	if st.RegexesAccepted(v) {
		st.rememberRegexes(v.AsWritten())
		return v
	}
	if earlier := st.lastVersionWithValidRegexes[v.ID()]; earlier != nil {
		usesRegexSyntax := func(p *claim.Path) bool { return p.Regex && !p.HasOnlyPlainCharacters() }
		return v.WithClosedPathsOf(earlier, usesRegexSyntax)
	}
	return v
}

func anyPath(*claim.Path) bool { return true }

// The backends of a canary Ingress always count, because a canary inherits the access control of the Ingress whose traffic it shares.
func (st *Stage) protectedServices(entry *core.Entry) (services []snapshot.Key) {
	if entry.Served == nil {
		return nil
	}
	for _, v := range slices.Compact([]*versions.Version{entry.Served, entry.Newest}) {
		v.EachBackendPath(func(p *claim.Path) {
			if v.Canary != nil || len(v.Policies) > 0 || st.ChecksOfPath(entry, p) != "" {
				services = collection.AppendUnlessLast(services, v.ServiceOf(p.Backend))
			}
		})
	}
	return collection.SortedUnique(services, snapshot.Key.Compare)
}

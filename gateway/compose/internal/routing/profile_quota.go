package routing

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/fairshare"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// A profile is a combination of proxy settings that needs its own location in nginx.conf. Each one slows down reloads, so this file
// limits the number of profiles, and shares it fairly between namespaces.
//
// While a Builder makes the routes of one host, requestProfile records the profiles that they need. After all hosts are built, the
// Stage, which lasts from build to build, computes the quota in LimitProfiles. It denies the newest requests of each namespace that is
// over the quota, and has the affected hosts built again, so that these paths return 503.

// profileRequest records that an object needs a profile.
type profileRequest struct {
	profile   model.Profile
	requester *claim.Claim // the oldest object on the host that needs it
}

// profileKey names a profile of a namespace.
type profileKey struct {
	namespace string
	profile   model.Profile
}

// profileRequests tracks which profiles each namespace requests, and which of them are denied.
type profileRequests struct {
	hostCounts map[string]map[model.Profile]int // namespace -> profile -> number of hosts that request it
	denied     map[profileKey]struct{}
	overQuota  map[string]struct{} // namespaces with denied profiles
	changed    map[string]struct{} // namespaces with a rebuilt host
	quota      int                 // the current number of profiles per namespace
}

func newProfileRequests() profileRequests {
	return profileRequests{
		hostCounts: map[string]map[model.Profile]int{}, denied: map[profileKey]struct{}{}, overQuota: map[string]struct{}{},
		changed: map[string]struct{}{},
	}
}

// use counts the requests of a host that has just been built.
func (p *profileRequests) use(all []profileRequest) {
	for _, request := range all {
		p.changed[request.requester.Meta.Namespace] = struct{}{}
		if p.hostCounts[request.requester.Meta.Namespace] == nil {
			p.hostCounts[request.requester.Meta.Namespace] = map[model.Profile]int{}
		}
		p.hostCounts[request.requester.Meta.Namespace][request.profile]++
	}
}

// release subtracts the requests of a host that has been removed or replaced.
func (p *profileRequests) release(all []profileRequest) {
	for _, request := range all {
		p.changed[request.requester.Meta.Namespace] = struct{}{}
		counts := p.hostCounts[request.requester.Meta.Namespace]
		counts[request.profile]--
		if counts[request.profile] == 0 {
			delete(counts, request.profile)
		}
		if len(counts) == 0 {
			delete(p.hostCounts, request.requester.Meta.Namespace)
		}
	}
}

// requestProfile records that a route needs a profile. It returns a reason if the quota denies it, and otherwise "". A profile is free
// if it differs from the default only in a common body size limit or in running filters, because there are few such profiles.
func (b *Builder) requestProfile(c *ClaimedPath, p model.Profile) string {
	normalized := p
	normalized.RunsFilters = false // Steps says whether the profile runs filters.
	// BodyClass is the body size limit that nginx enforces. It is Shared if it is one of the few sizes to which limits are rounded up.
	if p.BodyClass.Shared() || b.isDefaultBodyLimit(p.BodyClass.Bytes()) {
		normalized.BodyClass = b.DefaultProfile.BodyClass
	}
	if normalized == b.DefaultProfile {
		return ""
	}
	// Keep one request for each namespace and profile, on behalf of the oldest object.
	namespace := c.Version.Meta.Namespace
	key := profileKey{namespace, p}
	at, known := b.requestIndexes[key]
	switch {
	case !known:
		collection.Store(&b.requestIndexes, key, len(b.requestedProfiles))
		b.requestedProfiles = append(b.requestedProfiles, profileRequest{p, c.Version.Claim})
	case claim.CompareAge(c.Version.Claim, b.requestedProfiles[at].requester) < 0:
		b.requestedProfiles[at].requester = c.Version.Claim
	}
	if _, denied := b.requests.denied[key]; !denied {
		return ""
	}
	b.Problems = append(b.Problems, c.Version.Problem(c.Fields().Whole, problem.TooManySettings, fmt.Sprintf(
		"the annotations of namespace %s ask nginx for too many different combinations of protocol, TLS, buffers and retries "+
			"(at most %d, and fewer "+
			"where many namespaces ask for many): those of the oldest %[3]s are served, and this path returns 503; write the values that other "+
			"%[3]s of the namespace have",
		namespace, b.MaxProfilesPerNamespace, c.Version.Object.Plural())))
	return "its namespace asks for too many different settings"
}

// LimitProfiles decides which profiles each namespace gets, marks the units for which that has changed, and calls rebuild. A unit is
// built as a whole: an Ingress host, a Gateway API route or an EdgePolicy. servers counts the additional server blocks in nginx.conf,
// which hosts with special TLS settings need. Each of these blocks repeats all profiles.
func (st *Stage) LimitProfiles(servers int, units iter.Seq2[core.Unit, *Output], rebuild func()) {
	if len(st.requests.changed) == 0 {
		return
	}
	if quota := st.profileQuota(servers); quota != st.requests.quota {
		st.requests.quota = quota
		st.MarkAllProfileQuotasChanged()
	}
	for namespace := range st.requests.changed {
		_, wasOverQuota := st.requests.overQuota[namespace]
		switch {
		case len(st.requests.hostCounts[namespace]) > st.requests.quota: // Deny the youngest requests.
			st.setDenied(units, namespace, oldestRequests(units, namespace)[st.requests.quota:])
		case wasOverQuota:
			st.setDenied(units, namespace, nil)
		}
	}
	rebuild() // Rebuilding does not change the requests, so one pass is enough.
	clear(st.requests.changed)
}

// MarkAllProfileQuotasChanged makes the next LimitProfiles look at every namespace.
func (st *Stage) MarkAllProfileQuotasChanged() {
	for namespace := range st.requests.hostCounts {
		st.requests.changed[namespace] = struct{}{}
	}
}

// profileQuota returns how many profiles each namespace may have.
func (st *Stage) profileQuota(servers int) int {
	demands := make([]int64, 0, len(st.requests.hostCounts))
	for _, profiles := range st.requests.hostCounts {
		demands = append(demands, int64(min(len(profiles), st.MaxProfilesPerNamespace)))
	}
	// Three limits apply: the fixed limit per namespace, the size of nginx.conf, and a fair share of the total.
	// ShareLimit returns the highest limit per namespace that fits a capacity: for the demands 90, 1 and 2 and the capacity 10, it is 7.
	quota := min(st.MaxProfilesPerNamespace, profileQuotaForServers(st.requests.hostCounts, servers))
	return int(min(int64(quota), fairshare.ShareLimit(demands, st.MaxTotalProfiles)))
}

// oldestRequests lists the profiles of a namespace, ordered by the oldest object that requests each.
func oldestRequests(units iter.Seq2[core.Unit, *Output], namespace string) []model.Profile {
	oldest := map[model.Profile]*claim.Claim{}
	for _, out := range units {
		for _, request := range out.requestedProfiles {
			if request.requester.Meta.Namespace != namespace {
				continue
			}
			if before := oldest[request.profile]; before == nil || claim.CompareAge(request.requester, before) < 0 {
				oldest[request.profile] = request.requester
			}
		}
	}
	list := slices.Collect(maps.Keys(oldest))
	slices.SortFunc(list, func(x, y model.Profile) int {
		if order := claim.CompareAge(oldest[x], oldest[y]); order != 0 {
			return order
		}
		return cmp.Compare(x.Name(), y.Name()) // One object can request several, such as one for TLS to each Service.
	})
	return list
}

// setDenied replaces the denied profiles of a namespace, and marks the affected hosts and routes for rebuilding.
func (st *Stage) setDenied(units iter.Seq2[core.Unit, *Output], namespace string, denied []model.Profile) {
	// Collect the profiles that are newly denied, and those that are no longer denied.
	changed := map[model.Profile]struct{}{}
	next := map[profileKey]struct{}{}
	for _, p := range denied {
		key := profileKey{namespace, p}
		next[key] = struct{}{}
		if _, already := st.requests.denied[key]; !already {
			changed[p] = struct{}{}
		}
	}
	for key := range st.requests.denied {
		if _, stays := next[key]; key.namespace == namespace && !stays {
			changed[key.profile] = struct{}{}
			delete(st.requests.denied, key)
		}
	}
	maps.Copy(st.requests.denied, next)
	collection.Mark(st.requests.overQuota, namespace, len(denied) > 0) // adds the namespace to the set, or removes it
	if len(changed) == 0 {
		return
	}
	isAffected := func(request profileRequest) bool {
		_, hasChanged := changed[request.profile]
		return hasChanged && request.requester.Meta.Namespace == namespace
	}
	for u, out := range units {
		if slices.ContainsFunc(out.requestedProfiles, isAffected) {
			st.Inputs.MarkUnit(u)
		}
	}
}

// profileQuotaForServers returns how many profiles a namespace may have so that nginx.conf stays within maxLocations. Namespaces that
// request the same profile share its cost.
func profileQuotaForServers(requests map[string]map[model.Profile]int, servers int) int {
	if servers == 0 {
		return core.MaxProfiles
	}
	namespaceCountByProfile := map[model.Profile]int64{}
	for _, profiles := range requests {
		for p := range profiles {
			namespaceCountByProfile[p]++
		}
	}
	const profileCost = 1 << 20 // large, so that integer division loses little
	demands := make([]int64, 0, len(requests))
	for _, profiles := range requests {
		var cost int64
		for p := range profiles {
			cost += profileCost / namespaceCountByProfile[p]
		}
		demands = append(demands, cost)
	}
	// Each profile appears once in the default server block, and once in each additional block.
	costLimit := fairshare.ShareLimit(demands, profileCost*maxLocations/int64(1+servers))
	return int(min(core.MaxProfiles, max(minProfiles, costLimit/profileCost)))
}

const (
	// maxLocations limits the number of profiles times server blocks. nginx 1.22 needs about 0.6 ms for each, and a reload may take 10 s.
	maxLocations = 8000
	// minProfiles is the quota that a namespace keeps, however many server blocks there are.
	minProfiles = 8
)

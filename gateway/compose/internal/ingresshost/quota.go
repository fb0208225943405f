package ingresshost

import (
	"cmp"
	"fmt"
	"slices"

	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/routing"
	"headgate/gateway/compose/internal/upstream"
	"headgate/gateway/fairshare"
	"headgate/gateway/filter/canary"
	"headgate/gateway/filter/errorpages"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// hostQuota divides the size limit of one host fairly among the namespaces that have paths on it.
type hostQuota struct {
	*ingressBuild
	candidates           []candidate
	routes               []*model.Route // routes[i] belongs to candidates[i]
	indexesByAge         []int
	routeSizes           []int64 // bytes of each route
	maxBytesPerNamespace int64   // the same for all namespaces; fairshare.Unlimited if all routes fit
	droppedSlowRegexes   map[int]struct{}
}

// enforceQuota makes the routes of a host fit into the size limit. The proxy stores each host as one record, and an oversized record would
// block all further changes to the host, for every namespace. If a namespace exceeds its quota, the paths of its youngest Ingresses are
// dropped, which means that they return 503.
func (ib *ingressBuild) enforceQuota(host *model.Host, candidates []candidate) {
	quota := &hostQuota{ingressBuild: ib, candidates: candidates, routes: host.Routes, maxBytesPerNamespace: fairshare.Unlimited}
	quota.dropSlowRegexes()
	// Fast path: a namespace may use up to 15/16 of the limit (MaxPerOwner) if the others need little. If the whole host is smaller than that,
	// no namespace can exceed its quota.
	if len(quota.droppedSlowRegexes) == 0 && sizeUpperBound(host) <= fairshare.MaxPerOwner(ib.HostBytes) {
		return
	}
	quota.indexesByAge = oldestFirst(candidates)
	quota.measure()
	if quota.maxBytesPerNamespace == fairshare.Unlimited && len(quota.droppedSlowRegexes) == 0 {
		return
	}
	host.Routes = quota.fitRoutes()
	ib.dropUnusedUpstreams(host)
}

// Data that several routes share counts for the oldest one.
func (q *hostQuota) measure() {
	hostSortedByAge := &model.Host{}
	for _, i := range q.indexesByAge {
		hostSortedByAge.Routes = append(hostSortedByAge.Routes, q.routes[i])
	}
	// RouteSizes counts shared data for the first route that has it, which is why the routes are sorted by age.
	pathBytes, otherBytes := luastate.RouteSizes(hostSortedByAge, q.DefaultProfile)
	q.routeSizes = make([]int64, len(q.indexesByAge))
	bytesByNamespace := map[string]int64{}
	for sortedIndex, routeIndex := range q.indexesByAge {
		q.routeSizes[routeIndex] = pathBytes[sortedIndex] + otherBytes[sortedIndex]
		bytesByNamespace[q.namespaceOf(routeIndex)] += q.routeSizes[routeIndex]
	}
	demands := make([]int64, 0, len(bytesByNamespace))
	for _, sum := range bytesByNamespace {
		demands = append(demands, sum)
	}
	q.maxBytesPerNamespace = fairshare.ShareLimit(demands, q.HostBytes)
}

func (q *hostQuota) namespaceOf(i int) string { return q.candidates[i].Version.Meta.Namespace }

// fitAttempt is one way to spend a namespace's quota.
//
// A dropped path cannot simply be left out, because its requests could then go to another namespace's route for "/". So "blocking" routes,
// which return 503, replace the dropped paths. These routes use up quota too. To save space, one blocking route covers all dropped paths
// with the same prefix. Shorter prefixes need fewer routes, but they also block more requests that were never meant for a dropped path.
type fitAttempt struct {
	servedSixteenths int64 // how many sixteenths of the quota go to served routes; the remainder is left for the blocking routes
	// bytesAfterParent sets the length of a blocking prefix, counted from the end of the "parent", the served path above the dropped one.
	// For example, /api is served, and /api/orders and /api/offers are dropped:
	//   - With 3, two routes block them: /api/ord and /api/off.
	//   - With 1, a single route blocks both: /api/o.
	bytesAfterParent int
}

// fitAttempts lists the attempts in the order in which they are tried. The first one serves the most paths, and blocks the others most
// precisely. The last one serves no path of a namespace that exceeds its quota.
func fitAttempts() []fitAttempt {
	return []fitAttempt{
		{servedSixteenths: 15, bytesAfterParent: 48},
		{servedSixteenths: 15, bytesAfterParent: 12},
		{servedSixteenths: 12, bytesAfterParent: 48},
		{servedSixteenths: 12, bytesAfterParent: 12},
		// Very short prefixes block many unrelated requests, so they come last.
		{servedSixteenths: 15, bytesAfterParent: 6},
		{servedSixteenths: 15, bytesAfterParent: 3},
		{servedSixteenths: 12, bytesAfterParent: 3},
		{servedSixteenths: 8, bytesAfterParent: 1},
		{servedSixteenths: 0, bytesAfterParent: 1},
	}
}

func (q *hostQuota) fitRoutes() []*model.Route {
	sixteenth := q.maxBytesPerNamespace / 16
	var plan *droppedPaths
	for _, attempt := range fitAttempts() {
		dropped := q.chooseDropped(sixteenth * attempt.servedSixteenths)
		plan = newDroppedPaths(q, dropped, attempt.bytesAfterParent)
		if plan.minBytes() > q.HostBytes { // a cheap check before the routes are built and measured
			continue
		}
		routes := plan.buildRoutes()
		if routing.EncodedSizeOfRoutes(routes, q.DefaultProfile) <= q.HostBytes {
			q.reportDropped(plan.dropped)
			return routes
		}
	}
	// Even one-letter prefixes do not fit, because too many namespaces exceed their quota. Use the last attempt anyway.
	q.reportDropped(plan.dropped)
	return plan.buildRoutes()
}

func (q *hostQuota) chooseDropped(maxServedBytes int64) []bool {
	dropped := make([]bool, len(q.routes))
	for i := range q.droppedSlowRegexes {
		dropped[i] = true
	}
	if q.maxBytesPerNamespace == fairshare.Unlimited {
		return dropped
	}
	neededBytes := map[string]int64{}
	servedBytes := map[string]int64{}
	for i, size := range q.routeSizes {
		neededBytes[q.namespaceOf(i)] += size
	}
	for _, i := range q.indexesByAge {
		namespace := q.namespaceOf(i)
		isWithinQuota := neededBytes[namespace] <= q.maxBytesPerNamespace
		if isWithinQuota || dropped[i] {
			continue
		}
		if servedBytes[namespace]+q.routeSizes[i] > maxServedBytes {
			dropped[i] = true
			continue
		}
		servedBytes[namespace] += q.routeSizes[i]
	}
	return dropped
}

// dropSlowRegexes limits the number of slow regexes. The proxy combines most regexes of a host into one. A regex that cannot be combined
// is slow, because it must be run separately for each request.
func (q *hostQuota) dropSlowRegexes() {
	if !q.hasRegexes {
		return
	}
	var slowIndexes []int
	for i, r := range q.routes {
		if r.Match.Path.Type == model.PathRegex && !model.CanCombineRegex(r.Match.Path.Value) {
			slowIndexes = append(slowIndexes, i)
		}
	}
	maxPerHost := q.SlowRegexes
	maxPerNamespace := fairshare.MaxPerOwner(maxPerHost)
	if int64(len(slowIndexes)) <= maxPerNamespace {
		return
	}
	slices.SortFunc(slowIndexes, func(i, k int) int { return compareCandidatesByAge(&q.candidates[i], &q.candidates[k]) })
	items := make([]fairshare.Item, len(slowIndexes))
	for n, i := range slowIndexes {
		items[n] = fairshare.Item{Owner: q.namespaceOf(i), Size: 1}
	}
	q.droppedSlowRegexes = map[int]struct{}{}
	for n, verdict := range fairshare.Divide(items, maxPerHost) {
		if fits := verdict == fairshare.Served; !fits {
			q.droppedSlowRegexes[slowIndexes[n]] = struct{}{}
		}
	}
}

func oldestFirst(candidates []candidate) []int {
	order := make([]int, len(candidates))
	for i := range order {
		order[i] = i
	}
	slices.SortFunc(order, func(i, k int) int { return compareCandidatesByAge(&candidates[i], &candidates[k]) })
	return order
}

func compareCandidatesByAge(a, b *candidate) int {
	return cmp.Or(
		core.CompareAge(a.Entry, b.Entry),
		falseFirst(a.Path.IsFallback(), b.Path.IsFallback()),
		cmp.Compare(a.Path.Rule, b.Path.Rule), cmp.Compare(a.Path.Index, b.Path.Index))
}

// sizeUpperBound cheaply overestimates the encoded size of a host. Almost all hosts are far below the limit, and need no exact
// measurement.
func sizeUpperBound(h *model.Host) int64 {
	const (
		fixedBytesPerRoute     = 400
		maxBytesPerEscapedByte = 6 // JSON may escape one byte as \u0000.
	)
	sum := luastate.FiltersSize(h.Routes)
	for _, r := range h.Routes {
		source := &r.Source
		textBytes := len(r.Match.Path.Value) + len(r.Match.Path.Under) + len(r.CookiePath) + len(r.PeerHost) +
			len(source.Namespace) + len(source.Name) + len(source.Service) + len(source.Port)
		for _, b := range r.Backends {
			textBytes += len(b.Upstream)
		}
		for _, foreign := range r.ForeignHosts {
			for name := range foreign {
				textBytes += len(name) + len(`""`)
			}
		}
		for _, f := range r.Inline {
			if rewrite, ok := f.(model.RewritePath); ok {
				for _, part := range rewrite.Parts {
					textBytes += len(part.Literal) + len(`""`)
				}
			}
		}
		sum += fixedBytesPerRoute + maxBytesPerEscapedByte*textBytes
	}
	return int64(sum)
}

// Routes that already return 503 for another reason are skipped, because that reason has its own report.
func (q *hostQuota) reportDropped(dropped []bool) {
	firstDroppedPath := map[*core.Entry]*candidate{}
	droppedCounts := map[*core.Entry]int{}
	var affected []*core.Entry
	for _, i := range q.indexesByAge {
		if !dropped[i] || q.routes[i].Unavailable != "" {
			continue
		}
		ingress := q.candidates[i].Entry
		if droppedCounts[ingress] == 0 {
			firstDroppedPath[ingress] = &q.candidates[i]
			affected = append(affected, ingress)
		}
		droppedCounts[ingress]++
	}
	for _, ingress := range affected {
		c := firstDroppedPath[ingress]
		q.Problems = append(q.Problems, c.Version.Problem(c.Fields().Whole, problem.TooManyPaths, fmt.Sprintf(
			"namespace %s has more paths or regular expressions on host %q than its share: write fewer or shorter ones, or use another host; "+
				"%d paths of this %s answer 503, and so may what begins like them, such as %s",
			c.Version.Meta.Namespace, q.Name, droppedCounts[ingress], c.Version.Kind, problem.Quote(c.Path.Value))))
	}
}

func (ib *ingressBuild) dropUnusedUpstreams(host *model.Host) {
	stillUsed := map[model.UpstreamID]struct{}{}
	for _, r := range host.Routes {
		if pages, ok := model.FilterOf[errorpages.Filter](r.Filters); ok {
			stillUsed[pages.Upstream] = struct{}{}
		}
		for _, b := range r.Backends {
			stillUsed[b.Upstream] = struct{}{}
		}
		canaries, _ := model.FilterOf[canary.Filter](r.Filters)
		for i := range canaries.List {
			stillUsed[canaries.List[i].Upstream] = struct{}{}
		}
	}
	ib.UsedUpstreams = slices.DeleteFunc(ib.UsedUpstreams, func(ref upstream.Ref) bool {
		_, keep := stillUsed[ref.ID()]
		return !keep
	})
}

package rulehost

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/compose/internal/routing"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/fairshare"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// Each hostname on a Gateway listener has a budget for the "cost" of its routes. A plain route costs 1, and large matches and regexes cost
// more. The budget limits how much configuration an nginx worker must decode at once, and how many matches it may try for one request.
const (
	hostCostBudget = 1 << 16
	bytesPerCost   = 512 // a match costs 1 more for each 512 bytes of its size
	// slowRegexCost is the cost of a regex that cannot be combined with others, and must be run separately.
	slowRegexCost = 64
)

func matchCost(routesOfMatch []*model.Route, filterBytes int) int64 {
	match := routesOfMatch[0].Match
	excludedPrefixBytes := routesOfMatch[0].Yields.Size()
	size := len(match.Path.Value) + len(match.When.String()) + filterBytes + excludedPrefixBytes
	cost := len(routesOfMatch) + size/bytesPerCost
	if match.Path.Type == model.PathRegex {
		canCombine := match.When == nil && model.CanCombineRegex(match.Path.Value)
		if !canCombine {
			cost += slowRegexCost
		}
	}
	for _, condition := range match.When.Values() {
		cost++
		if condition.Type == model.ValueRegex {
			cost += slowRegexCost
		}
	}
	return int64(cost)
}

// enforceQuota returns the routes to serve on a host. If a namespace exceeds its fair share of the budget, each of its youngest Parts is
// replaced by a single route that returns 503.
func (st *Stage) enforceQuota(key model.HostKey, host *Host) []*model.Route {
	overQuota, problems := st.partsOverQuota(key, host)
	st.AllProblems.Replace("rules", key.Text(), problems)
	if overQuota == nil {
		return host.Routes
	}
	routes := make([]*model.Route, 0, len(host.Order))
	hasPlaceholder := map[*Part]bool{}
	for _, ranked := range host.Order {
		part := ranked.Part
		verdict, isOverQuota := overQuota[part]
		if !isOverQuota {
			routes = append(routes, ranked.route)
		} else if verdict == fairshare.Closed && !hasPlaceholder[part] {
			hasPlaceholder[part] = true // The placeholder takes the position of the part's first route, and its other routes are dropped.
			routes = append(routes, st.overQuotaPlaceholder(ranked))
		}
	}
	return routes
}

func (st *Stage) overQuotaPlaceholder(first *rankedRoute) *model.Route {
	path := model.PathMatch{Type: model.PathBeginning, Value: first.Part.commonPrefix()}
	return &model.Route{
		// The common prefix may be as short as "/", and so cover the paths of other namespaces. Vague keeps the route from taking their requests.
		Match:       model.Match{Path: path, Vague: true, Tier: first.route.Match.Tier},
		Unavailable: routing.NoRoomInHost,
		Checks:      first.route.Checks,
		Specificity: first.route.Specificity,
		Profile:     st.DefaultProfile,
		Source:      first.Part.Version.Source(),
	}
}

// partsOverQuota returns the parts that exceed the quota, and a problem for each. A part's verdict is normally Closed. It is Omitted if the
// namespace has no room even for the placeholder route.
func (st *Stage) partsOverQuota(key model.HostKey, host *Host) (map[*Part]fairshare.Verdict, []problem.Problem) {
	if host.cost <= fairshare.MaxPerOwner(hostCostBudget) { // even a single namespace may use this much, so none can be over its quota
		return nil, nil
	}
	parts := slices.SortedFunc(maps.Values(host.Parts), compareParts) // oldest first, so that the youngest parts are the ones to lose
	items := make([]fairshare.Item, len(parts))
	for i, p := range parts {
		// ClosedSize is the cost of the placeholder that would replace the part: 1, or 0 if the part has no routes.
		items[i] = fairshare.Item{Owner: p.Version.Meta.Namespace, Size: p.cost, ClosedSize: min(1, p.cost)}
	}
	overQuota := map[*Part]fairshare.Verdict{}
	var problems []problem.Problem
	for i, verdict := range fairshare.Divide(items, hostCostBudget) {
		if verdict != fairshare.Served {
			version := parts[i].Version
			overQuota[parts[i]] = verdict
			problems = append(problems, version.Problem(version.Object.RulesField(), problem.TooManyPaths, fmt.Sprintf(
				"namespace %s has more matches or regular expressions on host %q than its share: write fewer, or use another hostname; "+
					"the oldest routes are served, and the requests of this one get 503", version.Meta.Namespace, key)))
		}
	}
	return overQuota, problems
}

func (p *Part) commonPrefix() string {
	var common string
	for i, r := range p.routes {
		path := r.route.Match.Path.Value
		if r.route.Match.Path.Type == model.PathRegex {
			path = urlmatch.IntendedPrefix(path)
		}
		if i == 0 {
			common = path
		}
		for !strings.HasPrefix(path, common) {
			common = common[:len(common)-1]
		}
	}
	return common
}

package luastate

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// This file reads the JSON of a Gateway API host back, in order to show it to the user. In this shortened example, one rule splits
// its traffic between the first and the second route:
//
//	{"routes": [{...}, {...}], "rules": [{"path": "/api", "to": [1, 2], "weights": [90, 10]}]}
//
// A rule says which requests it matches. A "route" in this JSON is not an HTTPRoute: it holds one backend and the settings for it.
//
// The type fields is a JSON object whose values are not decoded yet. read[T](object, name) decodes one of those values, and
// elementAt(list, i) returns one element of a list. Both return the zero value if there is no such value or element.

// decodedRule is one backend of a Gateway API rule, decoded from the JSON that nginx gets. A rule with several weighted backends gives
// several decodedRules, which the model calls variants.
type decodedRule struct {
	match             model.Match
	variant           model.Variant // the backend's number, from 1, and its weight; the zero value if the rule has only one backend
	route             fields        // the JSON object that says how the requests are served; its values are not decoded yet
	delegatedPrefixes []string      // prefixes that are delegated to other namespaces
}

// readRules decodes the rules of a host in order. For an Ingress host, the result is empty.
//
// A large host has its rules in separate objects, called pages, which have the same format as a host. load returns the page that nginx
// stores under a key.
func readRules(host fields, load func(objectKey string) fields) []decodedRule {
	var all []decodedRule

	for _, hash := range read[[]string](host, fieldPages) {
		all = append(all, readRules(load(pageKeyPrefix+hash), load)...)
	}
	if host[fieldRuleList] == nil {
		return all
	}
	routes := read[[]fields](host, fieldRoutes)
	for _, rule := range read[[]fields](host, fieldRuleList) {
		decoded := decodedRule{match: readMatch(rule), delegatedPrefixes: read[[]string](rule, fieldRuleDelegatedPrefixes)}
		weights := read[[]uint32](rule, fieldWeights)
		// Append a copy of decoded for each backend. Route numbers start at 1.
		for i, routeNumber := range read[[]int](rule, fieldRuleRouteNumbers) {
			if len(weights) > 0 { // Only a rule with several backends has weights.
				nextNumber := decoded.variant.Number + 1 // 1 for the first backend, 2 for the second, and so on
				decoded.variant = model.Variant{Number: nextNumber, Weight: elementAt(weights, i)}
			}
			decoded.route = elementAt(routes, routeNumber-1)
			all = append(all, decoded)
		}
	}
	return all
}

func readMatch(rule fields) model.Match {
	// readValueMatches decodes the conditions on headers or query parameters. Each is a list such as ["x-version", "=", "2"].
	readValueMatches := func(field string) (all []model.ValueMatch) {
		for _, v := range read[[][]string](rule, field) {
			all = append(all, model.ValueMatch{Name: elementAt(v, 0), Type: model.ValueType(elementAt(v, 1)), Value: elementAt(v, 2)})
		}
		return all
	}
	// If the user has written an invalid match, a placeholder takes the place of that rule. The model calls its match Vague.
	isPlaceholder := read[bool](rule, fieldRulePlaceholder)
	m := model.Match{
		Path: model.PathMatch{Type: read[model.PathType](rule, fieldRuleType), Value: cmp.Or(read[string](rule, fieldPath), "/")},
		When: &model.Conditions{
			Method: read[string](rule, fieldRuleMethod), Headers: readValueMatches(fieldRuleHeaders), Query: readValueMatches(fieldRuleQuery),
		},
		Vague: isPlaceholder, Tier: read[model.Tier](rule, fieldRuleTier),
	}
	if m.When.Equal(&model.Conditions{}) {
		m.When = nil
	}
	return m
}

// describeGatewayHost turns a Gateway API host into human-readable settings, with one part per rule and backend.
func describeGatewayHost(host fields, refs References) []Part {
	// load fetches the JSON of a page through refs, and decodes it with its secrets removed.
	load := func(objectKey string) (f fields) {
		if refs.LookUpObject != nil {
			_ = json.Unmarshal(RedactedBody(objectKey, refs.LookUpObject(objectKey)), &f) // an unreadable page is skipped
		}
		return f
	}
	var parts []Part
	countByName := map[string]int{}
	rules := readRules(host, load)
	for _, rule := range rules {
		name := "path " + rule.match.String()
		if rule.match.Tier > rules[0].match.Tier {
			name += ", behind routes with more specific hostnames"
		}
		if rule.variant.ContinuesRule() { // the second or a later backend of its rule
			name += fmt.Sprintf(", backend %d", rule.variant.Number)
		}
		countByName[name]++
		if countByName[name] > 1 {
			name += fmt.Sprintf(" (duplicate %d, never reached)", countByName[name]-1)
		}
		weight := ""
		if rule.variant.Number > 0 { // the rule has several backends
			weight = strconv.FormatUint(uint64(rule.variant.Weight), 10)
		}
		settings := filter.Settings(describeRoute(rule.route, refs)).Add("weight", weight, "") // name, value, default
		settings = settings.Add("stands in for a broken match", filter.OnOff(rule.match.Vague), "off")
		settings = settings.Add("delegated to other namespaces", strings.Join(rule.delegatedPrefixes, ", "), "")
		// describeRoute calls the limit on the body size "proxy-body-size", like the Ingress annotation. A Gateway API route gets that limit from
		// the global setting httpRouteMaxBodySize instead. So rename it, and mark it as a default, because the route has not chosen it.
		for i := range settings {
			if s := &settings[i]; s.Name == "proxy-body-size" {
				s.Name = "httpRouteMaxBodySize"
				s.Default = true
			}
		}
		hasConditions := rule.match.When != nil // on the method, headers or query
		positionMatters := hasConditions || rule.match.Path.Type == model.PathRegex
		parts = append(parts, Part{Name: name, Settings: settings, Ordered: positionMatters})
	}
	return parts
}

// outlineRules decodes the rules of a host into routes that have just enough detail to be listed.
func outlineRules(host fields, load func(objectKey string) fields) []*model.Route {
	var routes []*model.Route
	for _, r := range readRules(host, load) {
		route := outlineRoute(r.match.Path, r.route)
		route.Match = r.match
		route.Variant = r.variant
		route.Invalid = read[bool](r.route, fieldInvalid)
		routes = append(routes, route)
	}
	return routes
}

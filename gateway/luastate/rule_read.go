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
// stores under a key (its "pointer").
func readRules(host fields, load func(pointer string) fields) []decodedRule {
	var all []decodedRule
	// read decodes one field of a JSON object, and returns the zero value if the field is missing.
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
		// Append a copy of decoded for each backend. "to" has their route numbers, starting at 1. Only a rule with several backends has weights,
		// and its backends are numbered 1, 2 and so on.
		for i, routeNumber := range read[[]int](rule, fieldRuleTo) {
			if len(weights) > 0 {
				decoded.variant = model.Variant{Number: decoded.variant.Number + 1, Weight: elementAt(weights, i)}
			}
			decoded.route = elementAt(routes, routeNumber-1) // the zero value if the index is out of range
			all = append(all, decoded)
		}
	}
	return all
}

func readMatch(rule fields) model.Match {
	// values decodes the conditions on headers or query parameters. Each is a list such as ["x-version", "=", "2"].
	values := func(field string) (all []model.ValueMatch) {
		for _, v := range read[[][]string](rule, field) {
			all = append(all, model.ValueMatch{Name: elementAt(v, 0), Type: model.ValueType(elementAt(v, 1)), Value: elementAt(v, 2)})
		}
		return all
	}
	m := model.Match{
		Path:  model.PathMatch{Type: read[model.PathType](rule, fieldRuleType), Value: cmp.Or(read[string](rule, fieldPath), "/")},
		When:  &model.Conditions{Method: read[string](rule, fieldRuleMethod), Headers: values(fieldRuleHeaders), Query: values(fieldRuleQuery)},
		Vague: read[bool](rule, fieldRulePlaceholder), // the rule is a placeholder for a rule with an invalid match
	}
	if m.When.Equal(&model.Conditions{}) {
		m.When = nil
	}
	return m
}

// describeRuleHost turns a Gateway API host into human-readable settings, with one part per rule and backend.
func describeRuleHost(host fields, refs References) []Part {
	// load fetches the JSON of a page through refs, and decodes it with its secrets removed.
	load := func(pointer string) (f fields) {
		if refs.LookUpObject != nil {
			_ = json.Unmarshal(RedactedBody(pointer, refs.LookUpObject(pointer)), &f) // an unreadable page is skipped
		}
		return f
	}
	var parts []Part
	seen := map[string]int{}
	for _, r := range readRules(host, load) {
		name := "path " + r.match.String()
		if r.variant.ContinuesRule() { // the second or a later backend of its rule
			name += fmt.Sprintf(", backend %d", r.variant.Number)
		}
		seen[name]++
		if seen[name] > 1 {
			name += fmt.Sprintf(" (duplicate %d, never reached)", seen[name]-1)
		}
		weight := ""
		if r.variant.Number > 0 { // the rule has several backends
			weight = strconv.FormatUint(uint64(r.variant.Weight), 10)
		}
		settings := filter.Settings(describeRoute(r.route, refs)).Add("weight", weight, "") // name, value, default
		settings = settings.Add("stands in for a broken match", filter.OnOff(r.match.Vague), "off")
		settings = settings.Add("delegated to other namespaces", strings.Join(r.delegatedPrefixes, ", "), "")
		// describeRoute calls the limit on the body size "proxy-body-size", like the Ingress annotation. A Gateway API route gets that limit from
		// the global setting httpRouteMaxBodySize instead. So rename it, and mark it as a default, because the route has not chosen it.
		for i := range settings {
			if s := &settings[i]; s.Name == "proxy-body-size" {
				s.Name = "httpRouteMaxBodySize"
				s.Default = true
			}
		}
		// The position of a rule matters only if it has conditions or a regex.
		parts = append(parts, Part{Name: name, Settings: settings, Ordered: r.match.When != nil || r.match.Path.Type == model.PathRegex})
	}
	return parts
}

// outlineRules decodes the rules of a host into routes that have just enough detail to be listed.
func outlineRules(host fields, load func(pointer string) fields) []*model.Route {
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

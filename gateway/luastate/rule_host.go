package luastate

import (
	"strings"

	"headgate/gateway/model"
)

// The JSON fields that only Gateway API hosts have.
const (
	// Fields of a host.
	fieldRuleList = "rules"
	fieldPages    = "pages" // in a large host, the hashes of the separate objects that hold its rules

	// Fields of a rule, which says which requests match.
	fieldRuleType              = "type"
	fieldRuleMethod            = "method"
	fieldRuleHeaders           = "headers"
	fieldRuleQuery             = "query"
	fieldRuleTier              = "tier"
	fieldRulePlaceholder       = "vague"  // marks a placeholder that stands in for a rule with an invalid match
	fieldRuleDelegatedPrefixes = "yields" // prefixes below the rule's path that a policy has handed over to other namespaces
	fieldRuleRouteNumbers      = "to"     // the numbers of the rule's routes

	// Fields of a route, which says how requests are served.
	fieldInvalid         = "invalid" // the route responds with 500 instead of 503
	fieldInlineBodyLimit = "inline"  // the largest request body that nginx's default location can handle for the route
)

// encodeRules encodes the routes of a Gateway API host for the Lua router, in their order of precedence:
//
//	{"routes": [route], "rules": [{"type", "path", "regex", "method", "headers": [condition], "query": [condition],
//	 "vague": true, "tier": number, "yields": [prefix], "to": [route number], "weights": [weight]}]}
//
// A rule says which requests match, and a route says how they are served. A rule refers to its routes by their position in "routes".
// For example, a rule that splits /shop between two Services has two numbers in "to", and "weights": [90, 10].
//
// A condition is [name, model.ValueType, value]. A regex condition has the anchored pattern as a fourth element.
//
// The JSON has no hostname. So if an HTTPRoute has several hostnames, their JSON is equal, and nginx stores it only once. An nginx worker
// of an older release, which does not know "rules", finds no paths in this JSON, and so serves none of the routes.
func encodeRules(modelRoutes []*model.Route, profiles *profileNames) []byte {
	// encodedRoutes collects the JSON of each distinct route while the rules are encoded. It shares the caller's cache of profile names (a
	// profile is a set of proxy settings with its own nginx location). forGateway turns on encodeInlineBodyLimit.
	encodedRoutes := newRouteList(&profileNames{defaultProfile: profiles.defaultProfile, byProfile: profiles.byProfile, forGateway: true})
	// Group the model's routes by rule. A rule with several weighted backends has several adjacent routes.
	var rules [][]*model.Route
	for len(modelRoutes) > 0 {
		n := variantCount(modelRoutes)
		rules = append(rules, modelRoutes[:n])
		modelRoutes = modelRoutes[n:]
	}
	var j jsonWriter
	j.object(func() {
		j.field(fieldRuleList).array(len(rules), func(i int) { encodeRule(&j, rules[i], encodedRoutes) })
		j.field(fieldRoutes)
		j.buf = append(j.buf, '[')
		j.buf = append(j.buf, encodedRoutes.buf...) // already encoded
		j.buf = append(j.buf, ']')
	})
	return j.buf
}

// variantCount returns how many leading routes belong to the first rule. A rule has one route, called a variant, per weighted backend.
func variantCount(routes []*model.Route) int {
	n := 1
	// ContinuesRule is true for every variant of a rule except the first.
	for n < len(routes) && routes[n].Variant.ContinuesRule() {
		n++
	}
	return n
}

func encodeRule(j *jsonWriter, variants []*model.Route, encodedRoutes *routeList) {
	match := variants[0].Match
	j.object(func() {
		encodePath(j, match.Path)
		if match.Path.Type == model.PathRegex {
			// A Gateway API regex must match the whole path, so anchor the pattern. encodeRegex also writes a route number, which only Ingress hosts
			// use. It stays 0 here, because a rule lists its routes in "to".
			encodeRegex(j.field(fieldRegex), regex{path: model.PathMatch{Value: model.WholeRegex(match.Path.Value)}})
		}
		encodeConditions(j, match.When)
		if match.Vague { // the rule is a placeholder for a rule with an invalid match
			j.trueField(fieldRulePlaceholder)
		}
		if match.Tier > 0 {
			j.field(fieldRuleTier).number(int64(match.Tier))
		}
		if delegated := variants[0].Yields; delegated != nil { // the path prefixes that the rule leaves to other namespaces
			j.field(fieldRuleDelegatedPrefixes).array(len(*delegated), func(i int) { j.text((*delegated)[i]) })
		}
		j.field(fieldRuleRouteNumbers).array(len(variants), func(i int) {
			routeNumber := encodedRoutes.add(variants[i])
			j.number(int64(routeNumber))
		})
		if len(variants) > 1 {
			j.field(fieldWeights).array(len(variants), func(i int) { j.number(int64(variants[i].Variant.Weight)) })
		}
	})
}

func encodePath(j *jsonWriter, p model.PathMatch) {
	if p.Type == model.PathPrefix {
		p.Value = strings.TrimRight(p.Value, "/")
	}
	j.field(fieldRuleType).text(string(p.Type))
	j.field(fieldPath).text(p.Value)
}

func encodeConditions(j *jsonWriter, when *model.Conditions) {
	if when != nil {
		j.fieldIfNotEmpty(fieldRuleMethod, when.Method)
		encodeValueMatches(j, fieldRuleHeaders, when.Headers)
		encodeValueMatches(j, fieldRuleQuery, when.Query)
	}
}

func encodeValueMatches(j *jsonWriter, field string, values []model.ValueMatch) {
	if len(values) == 0 {
		return
	}
	j.field(field).array(len(values), func(i int) {
		v := values[i]
		texts := []string{v.Name, string(v.Type), v.Value}
		if v.Type == model.ValueRegex {
			texts = append(texts, model.WholeRegex(v.Value))
		}
		j.array(len(texts), func(k int) { j.text(texts[k]) })
	})
}

// encodeInlineBodyLimit lets most requests of a route stay in nginx's default location. Normally, a request jumps to the location of its
// route's profile, which costs time.
//
// The jump is unnecessary if the profile differs from the default profile only in how it handles bodies, and the request's body is small.
// For example, the default location accepts bodies of up to 1 MiB, and the route accepts larger ones. The field "inline" then gets the
// value 1048576, and only requests whose body is larger or of unknown size have to jump.
func encodeInlineBodyLimit(j *jsonWriter, profile, defaultProfile model.Profile) {
	maxBodyBytes := defaultProfile.BodyClass.Bytes() // BodyClass is the limit on the body size that nginx enforces in a location
	// Reset the body settings in this copy of the profile to their defaults, and then check whether any difference remains.
	if profile.RequestUnbuffered {
		maxBodyBytes = 0 // the default location would buffer a body, so it can serve only requests without one
		profile.RequestUnbuffered = false
		profile.BodyMinutes = defaultProfile.BodyMinutes // the timeout for streamed bodies
	}
	profile.BodyClass = defaultProfile.BodyClass
	if profile == defaultProfile {
		j.field(fieldInlineBodyLimit).number(maxBodyBytes)
	}
}

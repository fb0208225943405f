package contour

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
)

// conditions combines the conditions of a route with the conditions of all includes that lead to it.
type conditions struct {
	// path is "" if no condition has a path. Contour compares prefixes as strings, so /app also matches /apple.
	path            string
	kind            pathKind
	valueConditions []valueCondition
}

type pathKind uint8

const (
	byPrefix pathKind = iota
	byExact
	byRegex
)

type valueCondition struct {
	field   framework.Field
	isQuery bool
	name    string
	// pattern is a regular expression for the value, and is always set. If the condition is a case-sensitive test for equality, exact has the
	// expected value too.
	pattern, exact string
	negated        bool
	// matchesIfMissing is set if the condition also matches a request that lacks the header, as notpresent does. It implies negated.
	matchesIfMissing bool
}

var repeatedSlashes = lazyregexp.New(`//+`)

func (c conditions) combinedWith(list framework.Field) conditions {
	c.valueConditions = slices.Clone(c.valueConditions)
	pathCount := 0
	for _, item := range list.Items() {
		fieldNameByKind := []string{byPrefix: "prefix", byExact: "exact", byRegex: "regex"}
		for kind, fieldName := range fieldNameByKind {
			text := item.Get(fieldName).Text()
			if text == "" {
				continue
			}
			pathCount++
			if pathCount > 1 || text[0] != '/' {
				item.FailClosed("Contour accepts only one path in a list of conditions, and that path must begin with a slash")
				continue
			}
			c.kind = pathKind(kind)
			if c.kind == byRegex {
				c.path = regexp.QuoteMeta(c.path) // the prefix so far becomes a literal part of the regex
			}
			c.path = repeatedSlashes.ReplaceAllString(c.path+text, "/")
		}
		if header := item.Get("header"); header.Exists() {
			c.valueConditions = append(c.valueConditions, readCondition(valueCondition{field: header, name: header.Get("name").Text()}))
		}
		if parameter := item.Get("queryParameter"); parameter.Exists() {
			c.valueConditions = append(c.valueConditions,
				readCondition(valueCondition{field: parameter, name: parameter.Get("name").Text(), isQuery: true}))
		}
	}
	return c
}

func readCondition(c valueCondition) valueCondition {
	regexFlags := ""
	treatsMissingAsEmpty := c.field.Get("treatMissingAsEmpty").Bool()
	if c.field.Get("ignoreCase").Bool() {
		regexFlags = "(?i)"
	}
	operators := []struct{ name, regexTemplate string }{
		{"exact", "%s"}, {"notexact", "%s"}, {"contains", ".*%s.*"}, {"notcontains", ".*%s.*"}, {"prefix", "%s.*"}, {"suffix", ".*%s"},
	}
	for _, operator := range operators {
		if text := c.field.Get(operator.name).Text(); text != "" {
			c.pattern = regexFlags + fmt.Sprintf(operator.regexTemplate, regexp.QuoteMeta(text))
			c.negated = strings.HasPrefix(operator.name, "not")
			c.matchesIfMissing = c.negated && treatsMissingAsEmpty
			if operator.name == "exact" && regexFlags == "" {
				c.exact = text
			}
		}
	}
	present := c.field.Get("present").Bool()
	absent := c.field.Get("notpresent").Bool()
	regex := c.field.Get("regex").Text()
	switch {
	case regex != "":
		c.pattern = regex
	case present || absent:
		c.pattern = ".*"
		c.negated = absent
		c.matchesIfMissing = absent
	case c.pattern == "":
		c.field.FailClosed("the condition has no comparison; set exact, contains, regex or present")
		c.pattern = ".*"
	}
	return c
}

// key returns a string that is equal for conditions that match the same requests.
func (c conditions) key() string {
	var values []string
	for _, v := range c.valueConditions {
		values = append(values, fmt.Sprint(v.isQuery, strings.ToLower(v.name), " ", v.pattern, v.negated, v.matchesIfMissing))
	}
	slices.Sort(values)
	return fmt.Sprint(c.kind, cmp.Or(c.path, "/"), slices.Compact(values))
}

func (h *host) resolveRouteOverlaps() {
	routes := h.routes()
	byConditions := replaceDuplicateRoutes(routes)
	for _, r := range routes {
		r.narrowIfSlashRouteExists(byConditions)
		r.requireOppositeRoutes(byConditions)
	}
}

// As in Contour, the later of two routes with equal conditions wins.
func replaceDuplicateRoutes(routes []*route) map[string]*route {
	winners := map[string]*route{}
	for _, r := range routes {
		earlier := winners[r.key()]
		if earlier == nil {
			winners[r.key()] = r
			continue
		}
		// An invalid include has a placeholder route, which only serves to make its paths fail closed. If an earlier route has the same
		// conditions, that route keeps the requests, and the placeholder is dropped.
		if r.invalidInclude {
			r.replaced = true
			continue
		}
		earlier.replaced = true
		if !earlier.invalidInclude {
			earlier.field.Note(
				"this route is left out, because %s of %s has the same conditions, and Contour serves that one", r.field.Path(), r.field.Object())
		}
		winners[r.key()] = r
	}
	return winners
}

// narrowIfSlashRouteExists turns the prefix /a into an exact match if another route has the prefix /a/. Contour sends /a to this route, and
// /a/b to the other one. Gateway API treats the two prefixes as equal, so only an exact match keeps the routes apart.
func (r *route) narrowIfSlashRouteExists(byConditions map[string]*route) {
	withSlash := r.conditions
	withSlash.path += "/"
	isPrefixWithPath := r.kind == byPrefix && r.path != ""
	if isPrefixWithPath && byConditions[withSlash.key()] != nil {
		r.kind = byExact
		r.originalPrefix = r.path
	}
}

// requireOppositeRoutes checks the conditions that match a missing header, such as "X-Beta is not present". Gateway API cannot express such
// a condition, so the converted route also matches requests that have the header.
//
// That is harmless if an opposite route, for "X-Beta is present", takes those requests because it is more specific. Without the opposite
// route, this route fails closed.
func (r *route) requireOppositeRoutes(byConditions map[string]*route) {
	if r.replaced {
		return
	}
	for i, v := range r.valueConditions {
		if !v.matchesIfMissing {
			continue
		}
		opposite := r.conditions
		opposite.valueConditions = slices.Clone(r.valueConditions)
		opposite.valueConditions[i].negated = false
		opposite.valueConditions[i].matchesIfMissing = false
		if byConditions[opposite.key()] == nil {
			v.field.FailClosed("Gateway API cannot match on a missing header; add a route with the opposite condition, which then takes precedence")
		}
	}
}

// keepBarePaths handles a difference in prefix matching: in Gateway API, the prefix /a/ also matches /a, but in Contour it does not.
// If the route that gets /a in Contour has different access checks, it receives an extra exact match for /a.
// For example, with a login on / and none on /public/, a request for /public (the "bare" path) must still require the login.
func (h *host) keepBarePaths() {
	routes := slices.DeleteFunc(h.routes(), func(r *route) bool { return r.replaced })
	for _, r := range routes {
		barePath, hasSlash := strings.CutSuffix(r.path, "/")
		// Only a prefix such as /a/ is affected. If the route rewrites its prefix, Contour also sends /a to it, so nothing differs.
		isPrefixWithSlash := r.kind == byPrefix && hasSlash && barePath != ""
		if !isPrefixWithSlash || r.field.Get("pathRewritePolicy").Exists() {
			continue
		}
		routeOfBarePath := routeForPath(routes, barePath)
		if routeOfBarePath == nil || routeOfBarePath.kind != byPrefix || routeOfBarePath.accessKey() == r.accessKey() {
			continue
		}
		// A rewrite or a redirect in the copy must still replace the route's own prefix.
		exact := *routeOfBarePath
		exact.kind = byExact
		exact.path = barePath
		exact.originalPrefix = cmp.Or(routeOfBarePath.path, "/")
		routes = append(routes, &exact)
		for _, m := range h.members {
			if slices.Contains(m.routes, routeOfBarePath) {
				m.routes = append(m.routes, &exact)
			}
		}
	}
}

func routeForPath(routes []*route, path string) (found *route) {
	for _, r := range routes {
		if r.valueConditions != nil {
			continue
		}
		switch {
		case r.kind == byExact && r.path == path:
			return r
		case r.kind == byRegex:
			// An invalid regex does not match here. The validation of the output reports it.
			if matches, _ := regexp.MatchString("^(?:"+r.path+")$", path); matches {
				return r
			}
		case r.kind == byPrefix && strings.HasPrefix(path, r.path):
			if found == nil || len(r.path) > len(found.path) {
				found = r
			}
		}
	}
	return found
}

// accessKey returns a string that is equal for routes with the same access control.
func (r *route) accessKey() string {
	text := strconv.FormatBool(r.invalidInclude)
	for _, key := range []string{"ipAllowPolicy", "ipDenyPolicy", "jwtVerificationPolicy", "authPolicy", "directResponsePolicy"} {
		text += fmt.Sprint(key, r.field.Get(key).Peek())
	}
	return text
}

func (c conditions) match() gatewayv1.HTTPRouteMatch {
	var m gatewayv1.HTTPRouteMatch
	switch c.kind {
	case byExact:
		m = framework.Exact(c.path)
	case byRegex:
		m = framework.Regex(c.path)
	case byPrefix:
		m = framework.Prefix(cmp.Or(strings.TrimSuffix(c.path, "/"), "/"))
	}
	values := slices.DeleteFunc(slices.Clone(c.valueConditions), func(v valueCondition) bool { return v.matchesIfMissing })
	// Gateway API uses only the first match for each name, so all conditions on one name are merged into one regular expression.
	for len(values) > 0 {
		first := values[0]
		var sameName, others []valueCondition
		for _, v := range values {
			if v.hasSameName(first) {
				sameName = append(sameName, v)
			} else {
				others = append(others, v)
			}
		}
		addValueMatch(&m, sameName)
		values = others
	}
	return m
}

func (v valueCondition) hasSameName(other valueCondition) bool {
	if v.isQuery != other.isQuery {
		return false
	}
	if v.isQuery {
		return v.name == other.name
	}
	return strings.EqualFold(v.name, other.name) // Only header names are case-insensitive.
}

// mergeValueConditions combines the conditions on one header or query parameter into one exact value or one regular expression. Several or
// negated conditions become lookaheads.
func mergeValueConditions(sameName []valueCondition) string {
	if first := sameName[0]; len(sameName) == 1 && !first.negated {
		return cmp.Or(first.exact, first.pattern)
	}
	regex := ""
	for _, v := range sameName {
		lookahead := "(?="
		if v.negated {
			lookahead = "(?!"
		}
		regex += lookahead + "(?:" + v.pattern + ")$)"
	}
	return regex + ".*"
}

func addValueMatch(m *gatewayv1.HTTPRouteMatch, sameName []valueCondition) {
	first := sameName[0]
	name := first.name
	if name == ":authority" {
		name = "Host"
	}
	value := mergeValueConditions(sameName)
	isExact := first.exact != "" && len(sameName) == 1
	switch {
	case first.isQuery:
		parameter := gatewayv1.HTTPQueryParamMatch{Name: gatewayv1.HTTPHeaderName(name), Value: value}
		if !isExact {
			parameter.Type = new(gatewayv1.QueryParamMatchRegularExpression)
		}
		m.QueryParams = append(m.QueryParams, parameter)
	case name == ":method" && isExact:
		m.Method = new(gatewayv1.HTTPMethod(value))
	case strings.HasPrefix(name, ":"):
		first.field.FailClosed("the only pseudo-headers that can be matched are :authority, and :method with an exact value")
	default:
		header := gatewayv1.HTTPHeaderMatch{Name: gatewayv1.HTTPHeaderName(name), Value: value}
		if !isExact {
			header.Type = new(gatewayv1.HeaderMatchRegularExpression)
		}
		m.Headers = append(m.Headers, header)
	}
}

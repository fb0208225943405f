package luastate

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// This file turns the JSON that nginx gets for an Ingress host into human-readable settings. Most settings are named after the annotations
// that set them. The code uses these helpers:
//   - A value of the type fields is one JSON object. read decodes one of its fields, and returns the zero value if the field is missing.
//   - settings.Add(name, value, defaultValue) appends a setting, and marks it as a default if the two values are equal.

// describeIngressHost returns one Part for the host, followed by one Part for each path. refs resolves the names of IP allow-lists and of
// profiles, which are sets of nginx proxy settings.
//
// The JSON looks like {"exact": {"/login": 2}, "prefix": {"/shop": 1}, "routes": [{...}, {...}]}, where each number selects a route.
func describeIngressHost(object fields, refs References) []Part {
	reader := hostReader{
		routes: read[[]fields](object, fieldRoutes), settingsByRouteNumber: map[int]filter.Settings{}, seen: map[string]bool{}, references: refs,
	}
	var hostSettings filter.Settings

	hostSettings = hostSettings.Add("Strict-Transport-Security", filter.OnOff(read[bool](object, fieldHSTS)), "off")
	hostSettings = hostSettings.Add("ssl-passthrough", strconv.FormatBool(read[bool](object, fieldPassthrough)), "false")
	reader.parts = []Part{{Settings: hostSettings}}
	reader.addExactAndPrefixPaths(object)
	// A regex wins over a prefix if its literal start is longer. For example, "/api/v[12]" has the literal start "/api/v", and so wins over
	// "/api". The JSON keeps such "outranked" prefixes in a nested object. That object also lists the literal start of each regex.
	outrankedPrefixes := read[fields](object, fieldOutrankedPrefixes)
	reader.addExactAndPrefixPaths(outrankedPrefixes)
	reader.addRegexPaths(read[[][]json.RawMessage](object, fieldRegex), read[[]string](outrankedPrefixes, fieldRegexLiteralStarts))
	// The fallback route gets the requests that match no path. It never has a backend, so that setting is omitted.
	if fallback := read[fields](object, fieldFallbackRoute); fallback != nil {
		settings := slices.DeleteFunc(describeRoute(fallback, refs), func(s filter.Setting) bool { return s.Name == "backend" })
		reader.parts = append(reader.parts, Part{Name: "other paths", Settings: settings})
	}
	return reader.parts
}

// hostReader collects the paths of a host.
type hostReader struct {
	routes                []fields
	settingsByRouteNumber map[int]filter.Settings // cached descriptions by route number, because many paths share a route
	seen                  map[string]bool         // names of the paths that were already added
	references            References
	parts                 []Part
}

// addExactAndPrefixPaths adds the exact paths and the prefixes of a JSON object.
func (reader *hostReader) addExactAndPrefixPaths(object fields) {
	reader.addSortedPaths("exact", read[map[string]int](object, fieldExact))
	reader.addSortedPaths("prefix", read[map[string]int](object, fieldPrefix))
}

// addRegexPaths adds the regexes of a host. Each is an array that starts with the pattern and the route number, such as ["/api/v[12]", 3].
// literalStarts[i] belongs to regexes[i]. That list is empty if no regex wins over a prefix.
func (reader *hostReader) addRegexPaths(regexes [][]json.RawMessage, literalStarts []string) {
	for i, regex := range regexes {
		if len(regex) < 2 {
			continue
		}
		var pattern string
		var routeNumber int
		patternErr := json.Unmarshal(regex[0], &pattern)
		numberErr := json.Unmarshal(regex[1], &routeNumber)
		if patternErr != nil || numberErr != nil {
			continue
		}
		literalStart := elementAt(literalStarts, i) // "" if the list is empty
		precedence := filter.Settings{}.Add("goes before prefixes shorter than", literalStart, "")
		// Ordered says that the position of this Part matters, because the router tries the regexes in order.
		reader.addPath(Part{Name: "path regex " + pattern, Settings: precedence, Ordered: true}, routeNumber)
	}
}

func (reader *hostReader) addSortedPaths(kind string, paths map[string]int) {
	for _, path := range slices.Sorted(maps.Keys(paths)) {
		routeNumber := paths[path]
		// Prefixes are stored without their trailing slash.
		if path == "" {
			path = "/"
		}
		reader.addPath(Part{Name: "path " + kind + " " + path}, routeNumber)
	}
}

// addPath adds a path with the settings of its route. Route numbers start at 1. As in the router, the first of two equal paths wins.
func (reader *hostReader) addPath(path Part, routeNumber int) {
	if routeNumber < 1 || routeNumber > len(reader.routes) || reader.seen[path.Name] {
		return
	}
	reader.seen[path.Name] = true
	settings, known := reader.settingsByRouteNumber[routeNumber]
	if !known {
		settings = describeRoute(reader.routes[routeNumber-1], reader.references)
		reader.settingsByRouteNumber[routeNumber] = settings
	}
	path.Settings = slices.Concat(settings, path.Settings)
	reader.parts = append(reader.parts, path)
}

// readRouteSource returns the Kubernetes object that a route comes from, and its Service. The JSON has them as a list of five strings.
func readRouteSource(encoded fields) model.Source {
	list := read[[]string](encoded, fieldSource)
	return model.Source{
		Kind: elementAt(list, 0), Namespace: elementAt(list, 1), Name: elementAt(list, 2), Service: elementAt(list, 3), Port: elementAt(list, 4),
	}
}

// unwrapRoute returns the object with the settings of a route. A route with an allow-list or with filters has them in a nested object,
// so that workers of older releases, which would ignore those features, cannot serve the route.
func unwrapRoute(encoded fields) fields {
	route := encoded
	for _, wrapper := range []string{fieldAllowListWrapper, fieldFilterWrapper} {
		if nested := read[fields](route, wrapper); nested != nil {
			route = nested
		}
	}
	return route
}

// describeRoute turns one encoded route into human-readable settings.
func describeRoute(encoded fields, refs References) filter.Settings {
	source := readRouteSource(encoded)
	// A route may have to reject some of the requests that it matches. For example, a public route for "/" must not serve "/admin" if another
	// rule requires a login for that path.
	rejectedRequests := describeRejectedRequests(encoded)
	route := unwrapRoute(encoded)
	settings := append(describeBackend(route, source), rejectedRequests...)
	if allowListName := read[string](route, fieldAllowListName); allowListName != "" {
		settings = append(settings, describeAllowListOfRoute(allowListName, refs)...)
	}
	redirect := read[fields](route, fieldRedirect)
	// filter.Number formats the redirect's status code, or returns its second argument if the code is 0.
	settings = settings.Add("redirect to https", filter.Number(read[int64](redirect, fieldStatus), "off"), "off")
	settings = settings.Add("preserve-trailing-slash", strconv.FormatBool(read[bool](redirect, fieldKeepSlash)), "false")
	settings = settings.Add("use-port-in-redirects", strconv.FormatBool(read[bool](redirect, fieldWithPort)), "false")
	// If the rewrite target is a URL, its origin, such as "https://other.example", is stored apart from its path.
	origin := read[string](route, fieldRewriteOrigin)
	settings = settings.Add("rewrite-target", origin+rewriteTarget(read[[]any](route, fieldRewrite)), "")
	settings = settings.Add("upstream-vhost", read[string](route, fieldHostHeader), "")
	settings = settings.Add("session-cookie-path", readOr(route, fieldCookiePath, "/"), "/")
	settings = settings.Add("enable-access-log", strconv.FormatBool(!read[bool](route, fieldNoLog)), "true")
	settings = append(settings, describeTrace(route)...)
	settings = append(settings, describeTimeoutsAndRetries(read[string](route, fieldBalancerPolicy))...)
	if read[bool](route, fieldMustBuffer) {
		settings = settings.Add("a body without buffer space", "refused", "streamed")
	}
	if read[bool](route, fieldFixedTimeout) {
		settings = settings.Add("idle timeout of streams", "the read timeout", "1h")
	}

	settings = append(settings, describeFilters(read[fields](route, fieldFilters))...)
	profile := read[string](route, fieldProfile) // names a set of nginx proxy settings; "" is the default profile
	settings = settings.Add("proxy-body-size", sizeText(effectiveBodyLimit(route, profile, refs)), sizeText(refs.BodyLimitWithoutAnnotation))
	if refs.Profile != nil {
		settings = append(settings, refs.Profile(profile)...)
	}
	return settings.Add("from", fmt.Sprintf("%s %s/%s", source.Kind, source.Namespace, source.Name), "")
}

// effectiveBodyLimit returns the largest request body that a route accepts, in bytes, or 0 if there is no limit.
func effectiveBodyLimit(route fields, profile string, refs References) int64 {
	if profile == "" { // The route uses the default profile.
		// The JSON omits a limit that equals the limit of the default profile in nginx.conf.
		return readOr(route, fieldMaxBody, refs.DefaultProfileBodyLimit)
	}
	return readOr(route, fieldMaxBody, int64(0)) // With any other profile, a missing field means that there is no limit.
}

// describeBackend says where requests go. An upstream's name already contains the Service, so the Service gets its own setting only if
// the route has no upstream.
func describeBackend(route fields, source model.Source) filter.Settings {
	backends := read[[]string](route, fieldBackends)
	if weights := read[[]int64](route, fieldWeights); len(weights) > 0 {
		for i := range backends {
			backends[i] += " weight " + strconv.FormatInt(elementAt(weights, i), 10)
		}
	}
	isAvailable := !read[bool](route, fieldUnavailable)
	if isAvailable && len(backends) > 0 {
		return filter.Settings{}.Add("backend", strings.Join(backends, " and "), "")
	}
	// A route needs no backend if its rewrite redirects to another site, or if one of its filters sends the response.
	respondsItself := route[fieldRewriteOrigin] != nil || route[fieldFilters] != nil
	var backend string
	switch {
	case isAvailable && respondsItself:
		backend = "none (clients are redirected)"
	case read[bool](route, fieldInvalid):
		backend = "none (500)"
	default:
		backend = "none (503)"
	}
	service := source.Service
	if source.Port != "" {
		service += " port " + source.Port
	}
	return filter.Settings{}.Add("backend", backend, "").Add("service", service, "")
}

// describeTimeoutsAndRetries describes a text such as "5000,60000,60000,3,0". The five numbers are the connect, send and read timeouts in
// milliseconds, the number of tries, and the time limit for all tries (0 for none). If the text is empty, all five have their defaults.
func describeTimeoutsAndRetries(text string) filter.Settings {
	values := []int64{defaultConnect.Milliseconds(), defaultSend.Milliseconds(), defaultRead.Milliseconds(), defaultTries, 0}
	defaults := slices.Clone(values)
	for i, part := range strings.Split(text, ",") {
		if n, err := strconv.ParseInt(part, 10, 64); err == nil && i < len(values) {
			values[i] = n
		}
	}
	var settings filter.Settings
	for i, name := range []string{
		"proxy-connect-timeout", "proxy-send-timeout", "proxy-read-timeout", "proxy-next-upstream-tries", "proxy-next-upstream-timeout",
	} {
		if name == "proxy-next-upstream-tries" {
			settings = settings.Add(name, strconv.FormatInt(values[i], 10), strconv.FormatInt(defaults[i], 10))
		} else {
			settings = settings.Add(name, filter.Milliseconds(values[i]), filter.Milliseconds(defaults[i]))
		}
	}
	return settings
}

// rewriteTarget turns the encoded parts of a rewrite back into the annotation's text. A number stands for a capture group, so ["/v2/", 1]
// becomes "/v2/$1".
func rewriteTarget(parts []any) string {
	var b strings.Builder
	for _, part := range parts {
		if group, ok := part.(float64); ok {
			fmt.Fprintf(&b, "$%d", int(group))
		} else {
			fmt.Fprint(&b, part)
		}
	}
	return b.String()
}

package luastate

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"headgate/gateway/filter"
)

// describeHost turns the JSON that nginx gets for an Ingress host into human-readable settings. The first part describes the host, and
// each further part describes one path. Most settings are named after the annotations that set them.
// Settings.Add takes a name, a value and a default value.
//
// The JSON looks like {"exact": {"/login": 2}, "prefix": {"/shop": 1}, "routes": [{...}, {...}]}, where each number selects a route.
// The type fields is such an object with its values still encoded. read[T] decodes one value, and elementAt indexes a list; both return
// the zero value if the entry is missing. refs resolves the names of allow-lists and profiles.
func describeHost(object fields, refs References) []Part {
	h := hostReader{
		routes: read[[]fields](object, fieldRoutes), described: map[int]filter.Settings{}, seen: map[string]bool{}, references: refs,
	}
	var hostSettings filter.Settings
	hostSettings = hostSettings.Add("Strict-Transport-Security", filter.OnOff(read[bool](object, fieldHSTS)), "off")
	hostSettings = hostSettings.Add("ssl-passthrough", strconv.FormatBool(read[bool](object, fieldPassthrough)), "false")
	h.parts = []Part{{Settings: hostSettings}}
	// Paths are in two places: in the host itself, and in a nested object for the paths that a regex outranks. For example, the regex
	// "/api/v[12]" outranks the prefix "/api", because its literal start "/api/v" is longer.
	outranked := read[fields](object, fieldOutrankedPrefixes)
	for _, paths := range []fields{object, outranked} {
		h.addPaths("exact", read[map[string]int](paths, fieldExact))
		h.addPaths("prefix", read[map[string]int](paths, fieldPrefix))
	}
	literalPrefixes := read[[]string](outranked, fieldRegexPrefixes) // the literal start of each regex
	// Each regex is an array that starts with the pattern and the route number.
	for i, regex := range read[[][]json.RawMessage](object, fieldRegex) {
		var pattern string
		var routeNumber int
		if len(regex) < 2 {
			continue
		}
		patternErr := json.Unmarshal(regex[0], &pattern)
		numberErr := json.Unmarshal(regex[1], &routeNumber)
		if patternErr != nil || numberErr != nil {
			continue
		}
		precedence := filter.Settings{}.Add("goes before prefixes shorter than", elementAt(literalPrefixes, i), "")
		h.addPath(Part{Name: "path regex " + pattern, Settings: precedence, Ordered: true}, routeNumber)
	}
	// "rest" is the route for requests that match no path. It never has a backend, so that setting is omitted.
	if rest := read[fields](object, fieldFallbackRoute); rest != nil {
		settings := slices.DeleteFunc(describeRoute(rest, refs), func(s filter.Setting) bool { return s.Name == "backend" })
		h.parts = append(h.parts, Part{Name: "other paths", Settings: settings})
	}
	return h.parts
}

// hostReader collects the paths of a host.
type hostReader struct {
	routes     []fields
	described  map[int]filter.Settings // cached descriptions by route number, because many paths share a route
	seen       map[string]bool         // names of the paths that were already added
	references References
	parts      []Part
}

func (h *hostReader) addPaths(kind string, paths map[string]int) {
	for _, path := range slices.Sorted(maps.Keys(paths)) {
		routeNumber := paths[path]
		// Prefixes are stored without their trailing slash.
		if path == "" {
			path = "/"
		}
		h.addPath(Part{Name: "path " + kind + " " + path}, routeNumber)
	}
}

// addPath adds a path with the settings of its route. Route numbers start at 1. As in the router, the first of two equal paths wins.
func (h *hostReader) addPath(path Part, routeNumber int) {
	if routeNumber < 1 || routeNumber > len(h.routes) || h.seen[path.Name] {
		return
	}
	h.seen[path.Name] = true
	settings, known := h.described[routeNumber]
	if !known {
		settings = describeRoute(h.routes[routeNumber-1], h.references)
		h.described[routeNumber] = settings
	}
	path.Settings = slices.Concat(settings, path.Settings)
	h.parts = append(h.parts, path)
}

// describeRoute turns one encoded route into human-readable settings.
func describeRoute(object fields, refs References) filter.Settings {
	source := read[[]string](object, fieldSource) // kind, namespace, name, Service, port
	rejectedRequests := describeClosings(object)  // requests that the route rejects because another rule protects them
	// A route with an allow-list or with filters is nested inside a wrapper object.
	for _, wrapper := range []string{fieldGuarded, fieldStepped} {
		if inner := read[fields](object, wrapper); inner != nil {
			object = inner
		}
	}
	// origin is set if the rewrite target is a URL. The client is then redirected to that site.
	origin := read[string](object, fieldOrigin)
	settings := append(describeBackend(object, source), rejectedRequests...)
	if list := read[string](object, fieldClients); list != "" {
		settings = append(settings, describeAllowListOfRoute(list, refs)...)
	}
	redirect := read[fields](object, fieldRedirect)
	// filter.Number formats the redirect's status code, or returns its second argument if the code is 0.
	settings = settings.Add("redirect to https", filter.Number(read[int64](redirect, fieldStatus), "off"), "off")
	settings = settings.Add("preserve-trailing-slash", strconv.FormatBool(read[bool](redirect, fieldKeepSlash)), "false")
	settings = settings.Add("use-port-in-redirects", strconv.FormatBool(read[bool](redirect, fieldWithPort)), "false")
	settings = settings.Add("rewrite-target", origin+rewriteTarget(read[[]any](object, fieldRewrite)), "")
	settings = settings.Add("upstream-vhost", read[string](object, fieldPeerHost), "")
	settings = settings.Add("session-cookie-path", readOr(object, fieldCookiePath, "/"), "/")
	settings = settings.Add("enable-access-log", strconv.FormatBool(!read[bool](object, fieldNoLog)), "true")
	settings = append(settings, describeTrace(object)...)
	settings = append(settings, describeTimeoutsAndRetries(read[string](object, fieldPolicy))...)
	if read[bool](object, fieldMustBuffer) {
		settings = settings.Add("a body without buffer space", "refused", "streamed")
	}
	if read[bool](object, fieldFixedTimeout) {
		settings = settings.Add("idle timeout of streams", "the read timeout", "1h")
	}
	settings = append(settings, describeFilters(read[fields](object, fieldSteps))...)
	// A profile is a named set of proxy settings. Routes of the default profile ("") omit their body size limit if it equals that profile's.
	profile := read[string](object, fieldProfile)
	fallbackLimit := int64(0)
	if profile == "" {
		fallbackLimit = refs.MaxBody
	}
	bodyLimit := readOr(object, fieldMaxBody, fallbackLimit)
	settings = settings.Add("proxy-body-size", sizeText(bodyLimit), sizeText(refs.DefaultBody))
	if refs.Profile != nil {
		settings = append(settings, refs.Profile(profile)...)
	}
	kind, namespace, name := elementAt(source, 0), elementAt(source, 1), elementAt(source, 2)
	return settings.Add("from", fmt.Sprintf("%s %s/%s", kind, namespace, name), "")
}

// describeBackend says where requests go. An upstream's name already contains the Service, so the Service gets its own setting only if
// the route has no upstream. source is [kind, namespace, name, Service, port].
func describeBackend(object fields, source []string) filter.Settings {
	backends := read[[]string](object, fieldBackends)
	weights := read[[]int64](object, fieldWeights)
	for i := range backends {
		if len(weights) > 0 {
			backends[i] += " weight " + strconv.FormatInt(elementAt(weights, i), 10)
		}
	}
	if !read[bool](object, fieldUnavailable) && len(backends) > 0 {
		return filter.Settings{}.Add("backend", strings.Join(backends, " and "), "")
	}
	value := "none (503)"
	if read[bool](object, fieldInvalid) {
		value = "none (500)"
	}
	// A working route needs no backend if it redirects to another site ("origin") or one of its filters ("steps") responds.
	respondsItself := object[fieldOrigin] != nil || object[fieldSteps] != nil
	if respondsItself && !read[bool](object, fieldUnavailable) {
		value = "none (clients are redirected)"
	}
	service := elementAt(source, 3)
	if port := elementAt(source, 4); port != "" {
		service += " port " + port
	}
	return filter.Settings{}.Add("backend", value, "").Add("service", service, "")
}

// describeTimeoutsAndRetries decodes a text such as "5000,60000,60000,3,0": the connect, send and read timeouts in milliseconds, the
// number of tries, and the time limit for all tries (0 for none). A missing value has its default.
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

// rewriteTarget writes the parts of a rewrite as the annotation has them: literals, and $1 for a capture group.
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

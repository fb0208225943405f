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

// describeHost turns the JSON that nginx gets for an Ingress host into human-readable settings. The first part describes the host,
// and each further part describes one path. Most settings are named after the annotations that set them.
func describeHost(f fields, o References) []Part {
	h := hostReader{routes: read[[]fields](f, fieldRoutes), known: map[int]filter.Settings{}, seen: map[string]bool{}, references: o}
	h.parts = []Part{{Settings: filter.Settings{}.Add("Strict-Transport-Security", filter.OnOff(read[bool](f, fieldHSTS)), "off")}}
	h.parts[0].Settings = filter.Settings(h.parts[0].Settings).Add("ssl-passthrough", strconv.FormatBool(read[bool](f, fieldPassed)), "false")
	// "elder" holds the paths that are older than the host's regexes. A regex outranks them only if its literal prefix is longer.
	elder := read[fields](f, fieldElder)
	for _, paths := range []fields{f, elder} {
		h.plain("exact", read[map[string]int](paths, fieldExact))
		h.plain("prefix", read[map[string]int](paths, fieldPrefix))
	}
	under := read[[]string](elder, fieldUnder)
	for i, regex := range read[[][]json.RawMessage](f, fieldRegex) {
		var pattern string
		var n int
		if len(regex) >= 2 && json.Unmarshal(regex[0], &pattern) == nil && json.Unmarshal(regex[1], &n) == nil {
			h.add(Part{Name: "path regex " + pattern, Settings: filter.Settings{}.Add("goes before prefixes shorter than", at(under, i), ""), Ordered: true}, n)
		}
	}
	if rest := read[fields](f, fieldRest); rest != nil {
		settings := slices.DeleteFunc(describeRoute(rest, o), func(s filter.Setting) bool { return s.Name == "backend" })
		h.parts = append(h.parts, Part{Name: "other paths", Settings: settings})
	}
	return h.parts
}

// hostReader collects the paths of a host.
type hostReader struct {
	routes     []fields
	known      map[int]filter.Settings // cached descriptions by route number, because many paths share a route
	seen       map[string]bool
	references References
	parts      []Part
}

func (h *hostReader) plain(kind string, paths map[string]int) {
	for _, path := range slices.Sorted(maps.Keys(paths)) {
		n := paths[path]
		if path == "" {
			path = "/"
		}
		h.add(Part{Name: "path " + kind + " " + path}, n)
	}
}

// addPath adds a path with the settings of its route. Route numbers start at 1. As in the router, the first of two equal paths wins.
func (h *hostReader) add(path Part, n int) {
	if n < 1 || n > len(h.routes) || h.seen[path.Name] {
		return
	}
	h.seen[path.Name] = true
	settings, known := h.known[n]
	if !known {
		settings = describeRoute(h.routes[n-1], h.references)
		h.known[n] = settings
	}
	path.Settings = slices.Concat(settings, path.Settings)
	h.parts = append(h.parts, path)
}

func describeRoute(f fields, o References) filter.Settings {
	source := read[[]string](f, fieldSource) // kind, namespace, name, Service, port
	closings := describeClosings(f)
	// A route with an allow-list or with filters is nested inside a wrapper object.
	for _, wrapper := range []string{fieldGuarded, fieldStepped} {
		if inner := read[fields](f, wrapper); inner != nil {
			f = inner
		}
	}
	origin := read[string](f, fieldOrigin)
	w := append(describeBackend(f, source), closings...)
	if list := read[string](f, fieldClients); list != "" {
		w = append(w, describeClientsOfRoute(list, o)...)
	}
	redirect := read[fields](f, fieldRedirect)
	w = w.Add("redirect to https", filter.Number(read[int64](redirect, fieldStatus), "off"), "off")
	w = w.Add("preserve-trailing-slash", strconv.FormatBool(read[bool](redirect, fieldKeepSlash)), "false")
	w = w.Add("use-port-in-redirects", strconv.FormatBool(read[bool](redirect, fieldWithPort)), "false")
	w = w.Add("rewrite-target", origin+rewriteTarget(read[[]any](f, fieldRewrite)), "")
	w = w.Add("upstream-vhost", read[string](f, fieldPeerHost), "")
	w = w.Add("session-cookie-path", or(f, fieldCookiePath, "/"), "/")
	w = w.Add("enable-access-log", strconv.FormatBool(!read[bool](f, fieldNoLog)), "true")
	w = append(w, describeTrace(f)...)
	w = append(w, describePolicy(read[string](f, fieldPolicy))...)
	if read[bool](f, fieldMustBuffer) {
		w = w.Add("a body without buffer space", "refused", "streamed")
	}
	if read[bool](f, fieldFixedTimeout) {
		w = w.Add("idle timeout of streams", "the read timeout", "1h")
	}
	w = append(w, describeFilters(read[fields](f, fieldSteps))...)
	profile := read[string](f, fieldProfile)
	unset := int64(0)
	if profile == "" {
		unset = o.MaxBody
	}
	w = w.Add("proxy-body-size", sizeText(or(f, fieldMaxBody, unset)), sizeText(o.DefaultBody))
	if o.Profile != nil {
		w = append(w, o.Profile(profile)...)
	}
	return w.Add("from", fmt.Sprintf("%s %s/%s", at(source, 0), at(source, 1), at(source, 2)), "")
}

// describeBackend says where requests go. The Service is listed separately only without an upstream, whose name would contain it.
func describeBackend(f fields, source []string) filter.Settings {
	to := read[[]string](f, fieldBackends)
	weights := read[[]int64](f, fieldWeights)
	for i := range to {
		if len(weights) > 0 {
			to[i] += " weight " + strconv.FormatInt(at(weights, i), 10)
		}
	}
	if !read[bool](f, fieldUnavailable) && len(to) > 0 {
		return filter.Settings{}.Add("backend", strings.Join(to, " and "), "")
	}
	value := "none (503)"
	if read[bool](f, fieldInvalid) {
		value = "none (500)"
	}
	if (f[fieldOrigin] != nil || f[fieldSteps] != nil) && !read[bool](f, fieldUnavailable) {
		value = "none (clients are redirected)"
	}
	service := at(source, 3)
	if port := at(source, 4); port != "" {
		service += " port " + port
	}
	return filter.Settings{}.Add("backend", value, "").Add("service", service, "")
}

// describePolicy decodes a route's comma-separated timeouts and retry limits. A missing value has its default.
func describePolicy(text string) filter.Settings {
	values := []int64{defaultConnect.Milliseconds(), defaultSend.Milliseconds(), defaultRead.Milliseconds(), defaultTries, 0}
	defaults := slices.Clone(values)
	for i, part := range strings.Split(text, ",") {
		if n, err := strconv.ParseInt(part, 10, 64); err == nil && i < len(values) {
			values[i] = n
		}
	}
	var w filter.Settings
	for i, name := range []string{"proxy-connect-timeout", "proxy-send-timeout", "proxy-read-timeout", "proxy-next-upstream-tries", "proxy-next-upstream-timeout"} {
		if name == "proxy-next-upstream-tries" {
			w = w.Add(name, strconv.FormatInt(values[i], 10), strconv.FormatInt(defaults[i], 10))
		} else {
			w = w.Add(name, filter.Milliseconds(values[i]), filter.Milliseconds(defaults[i]))
		}
	}
	return w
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

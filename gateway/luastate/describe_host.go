package luastate

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/model"
)

// describeIngressHost returns one Part for the host, followed by one Part for each path.
func describeIngressHost(h *decodedHost, refs References) []Part {
	reader := hostReader{
		routes: h.Routes, settingsByRouteNumber: map[int]filter.Settings{}, seen: map[string]bool{}, references: refs,
		parts: []Part{{Settings: filter.DescribeFields(h)}},
	}
	for _, tables := range []pathTables{h.pathTables, h.Outranked.pathTables} {
		reader.addSortedPaths("exact", tables.Exact)
		reader.addSortedPaths("prefix", tables.Prefix)
	}
	for i, r := range h.Regexes {
		pattern, routeNumber := r.decoded()
		precedence := filter.Settings{}.Add("goes before prefixes shorter than", elementAt(h.Outranked.LiteralStarts, i))
		reader.addPath(Part{Name: "path regex " + pattern, Settings: precedence, Ordered: true}, routeNumber)
	}
	if h.Rest != nil {
		// This route never has a backend.
		settings := slices.DeleteFunc(h.Rest.describe(refs), func(s filter.Setting) bool { return s.Name == "backend" })
		reader.parts = append(reader.parts, Part{Name: "other paths", Settings: settings})
	}
	return reader.parts
}

type hostReader struct {
	routes                []route
	settingsByRouteNumber map[int]filter.Settings
	seen                  map[string]bool
	references            References
	parts                 []Part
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

// Route numbers start at 1. As in the router, the first of two equal paths wins.
func (reader *hostReader) addPath(path Part, routeNumber int) {
	if routeNumber < 1 || routeNumber > len(reader.routes) || reader.seen[path.Name] {
		return
	}
	reader.seen[path.Name] = true
	settings, known := reader.settingsByRouteNumber[routeNumber]
	if !known {
		settings = reader.routes[routeNumber-1].describe(reader.references)
		reader.settingsByRouteNumber[routeNumber] = settings
	}
	path.Settings = slices.Concat(settings, path.Settings)
	reader.parts = append(reader.parts, path)
}

func (r *route) describe(refs References) filter.Settings {
	s := r.unwrap()
	settings := s.describeBackend(r.Source.toModel()).Add("answers 503 for", formatClosings(r.Closings))
	settings = settings.Add("answers 404 for the delegated hosts", formatForeignHosts(r.ForeignHosts))
	if s.AllowList != "" {
		settings = append(settings, describeAllowListOfRoute(s.AllowList, refs))
	}
	settings = append(settings, filter.DescribeFields(cmp.Or(s.Redirect, &httpsRedirect{}))...)
	settings = settings.Add("rewrite-target", s.RewriteOrigin+rewriteTarget(filter.ValueOr(s.Rewrite, nil)))
	settings = slices.Concat(settings, filter.DescribeFields(s), describeFilters(s.filtersByKind()))
	maxBodyBytes := s.MaxBodyBytes
	if s.Profile == "" {
		maxBodyBytes = cmp.Or(maxBodyBytes, refs.DefaultProfileBodyLimit)
	}
	settings = settings.AddWithDefault("proxy-body-size", sizeText(maxBodyBytes), sizeText(refs.BodyLimitWithoutAnnotation))
	if refs.Profile != nil {
		settings = append(settings, refs.Profile(s.Profile)...)
	}
	return settings.Add("from", r.Source.String())
}

// describeBackend lists the Service only if the route has no upstream, because an upstream's name already contains it.
func (s *routeSettings) describeBackend(source model.Source) filter.Settings {
	backends := slices.Clone(s.Backends)
	for i := range min(len(backends), len(s.Weights)) {
		backends[i] += fmt.Sprintf(" weight %d", s.Weights[i])
	}
	backend := "none (503)"
	switch respondsItself := s.RewriteOrigin != "" || s.Filters != nil; {
	case !s.Unavailable && len(backends) > 0:
		return filter.Settings{}.Add("backend", strings.Join(backends, " and "))
	case !s.Unavailable && respondsItself:
		backend = "none (clients are redirected)"
	case s.Invalid:
		backend = "none (500)"
	}
	service := source.Service
	if source.Port != "" {
		service += " port " + source.Port
	}
	return filter.Settings{}.Add("backend", backend).Add("service", service)
}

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

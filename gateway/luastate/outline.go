package luastate

import (
	"cmp"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/model"
)

// The daemon sends its model to nginx as JSON objects, the "encoded state". This file reads such a state back.
//
// A value of the type fields is one JSON object. read[T] decodes one of its fields, and elementAt indexes a list. Both functions return the
// zero value for missing data.

// Outline decodes enough of an encoded state to list its contents: hosts with their paths, filters and backends, upstreams with their
// endpoints, and certificates without their keys. Unreadable data is skipped.
//
// The state stores each object under the hash of its JSON. hashesByKey maps an object's key, such as "host/shop.example", to that hash, and
// loadBody returns the JSON for a hash.
//
// The filters lack their settings, so the returned model must never be encoded or served.
func Outline(hashesByKey map[string]string, loadBody func(hash string) ([]byte, error)) *model.Model {
	load := func(objectKey string) (f fields) {
		if hash, found := hashesByKey[objectKey]; found {
			if text, err := loadBody(hash); err == nil {
				_ = json.Unmarshal(text, &f) // unreadable data is skipped
			}
		}
		return f
	}
	m := &model.Model{}

	m.Settings.DefaultCertificate = read[model.CertificateID](load(globalSettingsKey), fieldDefaultCertificate)
	m.Settings.Classes = readClasses(load(PortIndexKey)) // The index of the ports also lists the Ingress classes.
	for _, objectKey := range slices.Sorted(maps.Keys(hashesByKey)) {
		switch kind, name, _ := strings.Cut(objectKey, "/"); kind {
		case "host":
			// The object "sni/<name>" names the certificate of the host "host/<name>".
			certificate := read[model.CertificateID](load("sni/"+name), fieldCertificate)
			host := load(objectKey)
			hostKey := model.ParseHostKey(name)
			// A host has either Ingress paths (outlineRoutes) or Gateway API rules (outlineRules), so one of the two lists is empty.
			m.Hosts = append(m.Hosts, &model.Host{
				Name: hostKey.Name, Listener: hostKey.Listener, Class: hostKey.Class, TLS: certificate != "", Certificate: certificate,
				Routes: append(outlineRoutes(host), outlineRules(host, load)...),
			})
		case "upstream":
			m.Upstreams = m.Upstreams.With(outlineUpstream(model.UpstreamID(name), load(objectKey)))
		case "cert":
			m.Certificates = append(m.Certificates, outlineCertificate(model.CertificateID(name), load(objectKey)))
		}
	}
	return m
}

// outlineRoutes returns one route for each path of an Ingress host, in order of precedence.
func outlineRoutes(host fields) []*model.Route {
	var routes []*model.Route
	encodedRoutes := read[[]fields](host, fieldRoutes)
	// A path refers to its route by a position in encodedRoutes that starts at 1, as in Lua. Prefixes are stored without their trailing slash,
	// so the path "" means "/".
	add := func(kind model.PathType, path string, routeNumber int) {
		if routeNumber >= 1 && routeNumber <= len(encodedRoutes) {
			routes = append(routes, outlineRoute(model.PathMatch{Type: kind, Value: cmp.Or(path, "/")}, encodedRoutes[routeNumber-1]))
		}
	}
	addPaths := func(kind model.PathType, paths map[string]int) {
		// Descending order puts "/a/b" before "/a".
		for _, path := range slices.Backward(slices.Sorted(maps.Keys(paths))) {
			add(kind, path, paths[path])
		}
	}
	addPaths(model.PathExact, read[map[string]int](host, fieldExact))
	addPaths(model.PathPrefix, read[map[string]int](host, fieldPrefix))
	// Each regex is an array that starts with the pattern and the route number.
	for _, regex := range read[[][]any](host, fieldRegex) {
		pattern, _ := elementAt(regex, 0).(string)
		routeNumber, _ := elementAt(regex, 1).(float64)
		add(model.PathRegex, pattern, int(routeNumber))
	}
	// Some prefixes are stored separately, because a more specific regex may win over them. They therefore come after the regexes.
	outranked := read[fields](host, fieldOutrankedPrefixes)
	addPaths(model.PathPrefix, read[map[string]int](outranked, fieldPrefix))
	return routes
}

// outlinedFilter is a placeholder for a filter of which only the kind is known.
type outlinedFilter string

func (f outlinedFilter) Kind() string { return string(f) }

func outlineRoute(path model.PathMatch, encoded fields) *model.Route {
	source := readRouteSource(encoded) // the Kubernetes object that the route comes from
	encoded = unwrapRoute(encoded)     // A route with an allow-list or with filters has its other fields in a nested object.
	r := &model.Route{Match: model.Match{Path: path}, Clients: read[model.IPAllowListID](encoded, fieldAllowListName), Source: source}
	if read[bool](encoded, fieldUnavailable) {
		r.Unavailable = "it was unavailable in the last known good state"
	}
	for _, id := range read[[]model.UpstreamID](encoded, fieldBackends) {
		r.Backends = append(r.Backends, model.Backend{Upstream: id, Weight: 1})
	}
	// The redirect to HTTPS and the path rewrite are built into the route. The model lists them in Inline, apart from other filters.
	if encoded[fieldRedirect] != nil {
		r.Inline = append(r.Inline, model.RedirectHTTPS{})
	}
	if encoded[fieldRewrite] != nil {
		r.Inline = append(r.Inline, model.RewritePath{})
	}
	// The route's other filters are keyed by their kind.
	for _, kind := range slices.Sorted(maps.Keys(read[fields](encoded, fieldFilters))) {
		r.Filters = append(r.Filters, outlinedFilter(kind))
	}
	return r
}

func outlineUpstream(id model.UpstreamID, upstream fields) *model.Upstream {
	clusters, clusterOf := readClusters(upstream) // clusterOf maps each endpoint address to the index of its cluster
	var peers []model.Peer
	down := read[[]string](upstream, fieldDown)
	// fieldPeers lists the ready endpoints, and fieldDraining the draining ones. The unhealthy endpoints of both lists are also in down.
	for _, field := range []string{fieldPeers, fieldDraining} {
		for _, text := range read[[]string](upstream, field) {
			address, _ := netip.ParseAddrPort(text)
			peers = append(peers, model.Peer{
				Address: address, Weight: 1, Draining: field == fieldDraining, Down: slices.Contains(down, text), Cluster: clusterOf[text],
			})
		}
	}
	return &model.Upstream{ID: id, Peers: peers, Clusters: clusters}
}

func outlineCertificate(id model.CertificateID, f fields) *model.Certificate {
	c := &model.Certificate{ID: id}
	if block, _ := pem.Decode([]byte(read[string](f, fieldChain))); block != nil {
		if leaf, err := x509.ParseCertificate(block.Bytes); err == nil {
			c.Chain = [][]byte{block.Bytes}
			c.NotBefore = leaf.NotBefore
			c.NotAfter = leaf.NotAfter
		}
	}
	return c
}

package luastate

import (
	"cmp"
	"crypto/x509"
	"encoding/pem"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/model"
)

// Outline decodes enough of an encoded state to list its contents: hosts with their paths, filters and backends, upstreams with their
// endpoints, and certificates without their keys. Unreadable data is skipped.
//
// The filters lack their settings, so the returned model must never be encoded or served.
func Outline(hashesByKey map[string]string, loadBody func(hash string) ([]byte, error)) *model.Model {
	load := func(objectKey string) []byte {
		if hash, found := hashesByKey[objectKey]; found {
			if body, err := loadBody(hash); err == nil {
				return body
			}
		}
		return nil
	}
	m := &model.Model{}
	m.Settings.DefaultCertificate = decode[globalSettings](load(globalSettingsKey)).DefaultCertificate
	for _, class := range decode[portIndex](load(PortIndexKey)).Classes {
		m.Settings.Classes = append(m.Settings.Classes, class.outline())
	}
	for _, objectKey := range slices.Sorted(maps.Keys(hashesByKey)) {
		switch kind, name, _ := strings.Cut(objectKey, "/"); kind {
		case "host":
			// The object "sni/<name>" names the certificate of the host "host/<name>".
			certificate := decode[serverName](load("sni/" + name)).Certificate
			host := decode[decodedHost](load(objectKey))
			hostKey := model.ParseHostKey(name)
			// A host has either Ingress paths (outlineRoutes) or Gateway API rules (outlineRules), so one of the two lists is empty.
			m.Hosts = append(m.Hosts, &model.Host{
				Name: hostKey.Name, Listener: hostKey.Listener, Class: hostKey.Class, TLS: certificate != "", Certificate: certificate,
				Routes: append(outlineRoutes(host), outlineRules(host, load)...),
			})
		case "upstream":
			m.Upstreams = m.Upstreams.With(decode[upstream](load(objectKey)).outline(model.UpstreamID(name)))
		case "cert":
			m.Certificates = append(m.Certificates, outlineCertificate(model.CertificateID(name), decode[certificate](load(objectKey)).Chain))
		}
	}
	return m
}

func outlineRoutes(h *decodedHost) (routes []*model.Route) {
	add := func(kind model.PathType, path string, routeNumber int) {
		if routeNumber >= 1 && routeNumber <= len(h.Routes) {
			routes = append(routes, h.Routes[routeNumber-1].outline(model.Match{Path: model.PathMatch{Type: kind, Value: cmp.Or(path, "/")}}))
		}
	}
	addPaths := func(kind model.PathType, paths map[string]int) {
		// Descending order puts "/a/b" before "/a".
		for _, path := range slices.Backward(slices.Sorted(maps.Keys(paths))) {
			add(kind, path, paths[path])
		}
	}
	addPaths(model.PathExact, h.Exact)
	addPaths(model.PathPrefix, h.Prefix)
	for _, r := range h.Regexes {
		pattern, routeNumber := r.decoded()
		add(model.PathRegex, pattern, routeNumber)
	}
	addPaths(model.PathPrefix, h.Outranked.Prefix)
	return routes
}

type outlinedFilter string

func (f outlinedFilter) Kind() string { return string(f) }

func (r *route) outline(m model.Match) *model.Route {
	s := r.unwrap()
	outline := &model.Route{Match: m, Clients: model.IPAllowListID(s.AllowList), Source: r.Source.toModel()}
	if s.Unavailable {
		outline.Unavailable = "it was unavailable in the last good version"
	}
	for _, id := range s.Backends {
		outline.Backends = append(outline.Backends, model.Backend{Upstream: model.UpstreamID(id), Weight: 1})
	}
	if s.Redirect != nil {
		outline.Inline = append(outline.Inline, model.RedirectHTTPS{})
	}
	if s.Rewrite != nil {
		outline.Inline = append(outline.Inline, model.RewritePath{})
	}
	for _, kind := range sortedKeys(s.filtersByKind()) {
		outline.Filters = append(outline.Filters, outlinedFilter(kind))
	}
	return outline
}

func (u *upstream) outline(id model.UpstreamID) *model.Upstream {
	peers := u.peers()
	for i := range peers {
		peers[i].Weight = 1
	}
	return &model.Upstream{ID: id, Peers: peers, Clusters: u.Clusters.toModel()}
}

func (c ingressClass) outline() model.Class {
	addresses := make([]netip.Addr, len(c.Addresses))
	for i, text := range c.Addresses {
		addresses[i], _ = netip.ParseAddr(text)
	}
	return model.Class{Name: c.Name, Addresses: addresses, DefaultCertificate: c.DefaultCertificate}
}

func outlineCertificate(id model.CertificateID, chain certificateChain) *model.Certificate {
	c := &model.Certificate{ID: id}
	if block, _ := pem.Decode([]byte(chain)); block != nil {
		if leaf, err := x509.ParseCertificate(block.Bytes); err == nil {
			c.Chain = [][]byte{block.Bytes}
			c.NotBefore = leaf.NotBefore
			c.NotAfter = leaf.NotAfter
		}
	}
	return c
}

package l4

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/ingresshost"
	"headgate/gateway/model"
)

// addPassthroughStreams adds a TCP stream for each Ingress host with ssl-passthrough, oldest Ingress first. Such a stream forwards the TLS
// connections for one server name (SNI) to the backend without decrypting them. In an ingresshost.Passthrough, Entry is the Ingress, and
// Stream is the stream that one of its hosts asks for.
func (s *streamBuild) addPassthroughStreams() {
	oldestFirst := func(a, b *ingresshost.Passthrough) int {
		return cmp.Or(
			core.CompareAge(a.Entry, b.Entry),
			cmp.Compare(a.Stream.ServerName, b.Stream.ServerName),
			cmp.Compare(a.Stream.Class, b.Stream.Class),
		)
	}
	passthroughs := slices.SortedFunc(maps.Values(s.ingresses.Passthroughs), oldestFirst)
	var allowedClients []netip.Prefix
	for i, p := range passthroughs {
		// Compute the allowed client ranges only once per Ingress. The sorting keeps its hosts together.
		firstHostOfIngress := i == 0 || p.Entry != passthroughs[i-1].Entry
		if firstHostOfIngress {
			// A client must pass both the Ingress's IP allow-list and the global allow-list. A nil list allows all clients.
			allowedClients = p.Entry.AllowedClients.Intersect(s.globalAllowList()).Prefixes()
		}
		s.addStreamsOfPort(p.Entry, &p.Stream, allowedClients)
	}
}

// globalAllowList returns the client IPs that the configuration allows to use the proxy. nil allows all.
func (s *streamBuild) globalAllowList() *model.IPAllowList {
	if rules := s.Options.Settings.Rules; rules != nil {
		return rules.Clients
	}
	return nil
}

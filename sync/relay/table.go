package relay

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/model"
)

// Table is everything that the relay serves. It is stored as JSON, which the next release must be able to read.
type Table struct {
	Streams []Stream `json:"streams,omitempty"`
	// TrustedProxies may name the client of a connection that nginx hands over.
	TrustedProxies []netip.Prefix `json:"trustedProxies,omitempty"`
	// AccessLog is a file; "" means the log of the process.
	AccessLog string `json:"accessLog,omitempty"`
}

// Stream is a model.Stream together with its peers.
type Stream struct {
	Key
	// HandedOver is set if nginx listens on the address, and hands the connections for ServerName over.
	HandedOver  bool           `json:"handedOver,omitempty"`
	Sources     []netip.Prefix `json:"sources,omitzero"`
	AcceptProxy bool           `json:"acceptProxy,omitempty"`
	SendProxy   uint8          `json:"sendProxy,omitempty"`
	Retry       bool           `json:"retry,omitempty"`
	AccessLog   bool           `json:"accessLog,omitempty"`
	Affinity    time.Duration  `json:"affinity,omitempty"`
	// Peers are those that get new connections.
	Peers []Peer `json:"peers,omitempty"`
}

// Peer is an address that connections are sent to.
type Peer struct {
	Address netip.AddrPort `json:"address"`
	Weight  uint16         `json:"weight"`
}

// TableOf selects the streams of a model that the kernel cannot forward.
func TableOf(m *model.Model) Table {
	var t Table
	for _, s := range m.Streams {
		if s.InKernel() {
			continue
		}
		out := Stream{Key: KeyOf(s), Sources: s.Sources, AcceptProxy: s.AcceptProxy, SendProxy: s.SendProxy, Retry: s.Retry, AccessLog: s.AccessLog}
		if s.ServerName != "" && slices.ContainsFunc(m.Listeners, func(l model.Listener) bool { return l.Scheme == model.HTTPS && l.Address == s.Address }) {
			out.HandedOver, t.TrustedProxies = true, m.Settings.TrustedProxies
		}
		at, found := slices.BinarySearchFunc(m.Upstreams, s.Upstream, func(u *model.Upstream, id model.UpstreamID) int { return cmp.Compare(u.ID, id) })
		if found {
			out.Affinity, out.Peers = m.Upstreams[at].ClientIP, usable(m.Upstreams[at].Peers)
		}
		t.Streams = append(t.Streams, out)
	}
	return t
}

// usable returns the best peers that there are: ready ones, else draining ones, else those that fail their health check.
func usable(peers []model.Peer) []Peer {
	var ready, draining, down []Peer
	for _, p := range peers {
		switch peer := (Peer{p.Address, p.Weight}); {
		case p.Down:
			down = append(down, peer)
		case p.Draining:
			draining = append(draining, peer)
		default:
			ready = append(ready, peer)
		}
	}
	switch {
	case ready != nil:
		return ready
	case draining != nil:
		return draining
	}
	return down
}

// Hash is what Status.Table shows for an encoded table.
func Hash(table []byte) string {
	sum := sha256.Sum256(table)
	return hex.EncodeToString(sum[:16])
}

func (s *Stream) admits(client netip.Addr) bool { return s.Sources == nil || within(s.Sources, client) }

func within(networks []netip.Prefix, a netip.Addr) bool {
	a = a.WithZone("")
	return slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Contains(a) })
}

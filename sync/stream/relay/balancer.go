package relay

import (
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"math"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// avoidFor is how long an endpoint is skipped after a failed connection, as long as other endpoints are available.
const avoidFor = 5 * time.Second

// balancer selects an endpoint of one backend by smooth weighted round robin, or by a hash of the client's address with session affinity.
type balancer struct {
	mu        sync.Mutex // guards all fields, because several event loops call pick concurrently
	peers     []*peer
	byAddress map[netip.AddrPort]*peer
	clusters  []*clusterState // nil if all peers are in one Kubernetes cluster
	affinity  time.Duration   // how long a client sticks to its peer; 0 disables affinity
	// bindingsByClient keeps each client on its peer when peers are added, which could change the result of the hash. It holds at most
	// maxBindings clients. For further clients, only the hash decides.
	bindingsByClient map[netip.Addr]binding
	maxBindings      int
}

type peer struct {
	Peer
	hash       uint64 // of the address, for rendezvous hashing
	credit     int    // current weight in the smooth weighted round robin
	avoidUntil time.Time
}

// binding ties a client to a peer. It is saved across upgrades.
type binding struct {
	Peer  netip.AddrPort `json:"Peer"`
	Until time.Time      `json:"Until"`
}

// The existing bindings stay.
func (b *balancer) update(config Backend, maxBindings int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.affinity = config.Affinity
	b.maxBindings = maxBindings
	if b.bindingsByClient == nil {
		b.bindingsByClient = map[netip.Addr]binding{}
	}
	b.updatePeers(config.allPeers())
	b.updateClusters(config.Clusters)
}

// A peer that stays keeps its round-robin credit and its avoidUntil.
func (b *balancer) updatePeers(wanted []Peer) {
	if slices.EqualFunc(b.peers, wanted, func(have *peer, want Peer) bool { return have.Peer == want }) {
		return
	}
	before := b.byAddress
	b.peers = nil
	b.byAddress = make(map[netip.AddrPort]*peer, len(wanted))
	for _, want := range wanted {
		p := before[want.Address]
		if p == nil {
			p = &peer{hash: hashOf(want.Address.AppendTo(nil))}
		}
		p.Peer = want
		b.peers = append(b.peers, p)
		b.byAddress[want.Address] = p
	}
}

// clientKey is what the choice of a peer may depend on.
type clientKey struct {
	ip      netip.Addr
	udpPort uint16 // 0 for TCP
}

// hash returns false if the peers take turns. A UDP session is hashed because it begins anew on another edge host when its address moves,
// and must reach the same peer from there.
func (c clientKey) hash(hasAffinity bool) (hash uint64, isHashed bool) {
	switch {
	case hasAffinity:
		return hashOf(c.ip.AsSlice()), true
	case c.udpPort != 0:
		return hashOf(binary.BigEndian.AppendUint16(c.ip.AsSlice(), c.udpPort)), true
	}
	return 0, false
}

// pick returns a peer that is not in tried. It uses a peer that has recently failed only if there is no other.
func (b *balancer) pick(client clientKey, tried []netip.AddrPort, now time.Time) (netip.AddrPort, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	untried := func(p *peer) bool { return !slices.Contains(tried, p.Address) }
	untriedAndNotAvoided := func(p *peer) bool { return untried(p) && now.After(p.avoidUntil) }
	p := b.pickEligible(client, tried, now, untriedAndNotAvoided)
	if p == nil {
		p = b.pickEligible(client, tried, now, untried)
	}
	if p == nil {
		return netip.AddrPort{}, false
	}
	return p.Address, true
}

func (b *balancer) pickEligible(client clientKey, tried []netip.AddrPort, now time.Time, eligible func(*peer) bool) *peer {
	if b.affinity == 0 {
		return b.pickIgnoringBindings(client, tried, eligible)
	}
	bound, hasBinding := b.bindingsByClient[client.ip]
	p := b.byAddress[bound.Peer] // nil for an unknown client, and if the client's peer is gone
	if p == nil || now.After(bound.Until) || !eligible(p) {
		p = b.pickIgnoringBindings(client, tried, eligible)
	}
	mayBind := hasBinding || len(b.bindingsByClient) < b.maxBindings
	if p != nil && mayBind {
		b.bindingsByClient[client.ip] = binding{p.Address, now.Add(b.affinity)}
	}
	return p
}

func (b *balancer) pickIgnoringBindings(client clientKey, tried []netip.AddrPort, eligible func(*peer) bool) *peer {
	if b.clusters == nil {
		return b.pickAmong(b.peers, client, eligible)
	}
	peersOfCluster := b.pickCluster(client, tried, eligible)
	return b.pickAmong(peersOfCluster, client, eligible)
}

func (b *balancer) pickAmong(peers []*peer, client clientKey, eligible func(*peer) bool) *peer {
	if hash, isHashed := client.hash(b.affinity > 0); isHashed {
		return rendezvous(peers, hash, eligible)
	}
	return roundRobin(peers, eligible)
}

func roundRobin(peers []*peer, eligible func(*peer) bool) *peer {
	var best *peer
	total := 0
	for _, p := range peers {
		if !eligible(p) {
			continue
		}
		p.credit += int(p.Weight)
		total += int(p.Weight)
		if best == nil || p.credit > best.credit {
			best = p
		}
	}
	if best != nil {
		best.credit -= total
	}
	return best
}

// rendezvous uses weighted rendezvous hashing, so every edge host picks the same peer for a client.
func rendezvous(peers []*peer, clientHash uint64, eligible func(*peer) bool) *peer {
	const golden = 0x9e3779b97f4a7c15 // 2^64 divided by the golden ratio, a common multiplier for mixing bits
	var best *peer
	highest := -1.0
	for _, p := range peers {
		h := (clientHash ^ p.hash) * golden
		h = (h ^ h>>32) * golden
		// Map the top 53 bits, the precision of a float64, to a uniform value u in [0, 1). With the score weight / -ln(u), each peer wins in
		// proportion to its weight.
		u := float64(h>>11) / (1 << 53)
		score := float64(p.Weight) / -math.Log(u)
		if score > highest && eligible(p) {
			best = p
			highest = score
		}
	}
	return best
}

func hashOf(b []byte) uint64 {
	sum := sha256.Sum256(b)
	return binary.BigEndian.Uint64(sum[:])
}

func (b *balancer) markFailed(address netip.AddrPort, now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if p := b.byAddress[address]; p != nil {
		p.avoidUntil = now.Add(avoidFor)
	}
}

func (b *balancer) has(address netip.AddrPort) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.byAddress[address] != nil
}

func (b *balancer) expireBindings(now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	maps.DeleteFunc(b.bindingsByClient, func(_ netip.Addr, to binding) bool { return now.After(to.Until) })
}

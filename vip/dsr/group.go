package dsr

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"headgate/gateway/forward"
)

// This file has the protocol by which gateway hosts coordinate direct server return (DSR). They share pins, each of which ties a flow
// to its Kubernetes node, and offers, which list the ports that a host can serve with DSR. Each host publishes a checksum of this
// state, the marker, in its gossip metadata. When a marker changes, the other hosts fetch the changes page by page.
const (
	// markerPrefix precedes the checksum in the metadata.
	markerPrefix = "direct="
	// A response must fit into one gossip query, so a page is limited to pageBytes. listBytes and pinBytes are upper bounds for the JSON
	// size of an empty pinList and of one pin.
	pageBytes, listBytes, pinBytes = 28 << 10, 256, 18
	maxObstacles, obstacleBytes    = 32, 400
	// With these limits, the lists Faults and Draining add at most 6 KiB to an offer.
	maxFaults, maxDraining = 40, 128
	// forgetAfter is how long a departed host is remembered. If that host could not do DSR, it blocks DSR for the group until then.
	forgetAfter = 10 * time.Minute
)

// syncRequest asks a host for its pins with a sequence number above After. Boot is the random ID of that host's process, because the
// numbers are valid only until it restarts.
type question struct {
	Boot  string `json:"boot"`
	After uint64 `json:"after"`
	// All also requests the pins that the host has learned from other hosts, which may have failed since.
	All bool `json:"all,omitempty"`
}

// syncResponse is one page of pins, up to the sequence number Last. The final page has the offer instead of pins.
type answer struct {
	Boot  string    `json:"boot"`
	Last  uint64    `json:"last"`
	Pins  []pinList `json:"pins,omitempty"`
	Offer *offer    `json:"offer,omitempty"`
}

// pinList holds the pins of one port that lead to one node. Seconds[i] is the remaining lifetime of the pin for the flow Hashes[i].
type pinList struct {
	Port    forward.Key `json:"port"`
	Node    netip.Addr  `json:"node"`
	Hashes  []uint32    `json:"hashes"`
	Seconds []uint32    `json:"seconds"`
}

// offer lists the ports that a host can serve with DSR (Able). For a limited number of other ports, it gives the reason why the host
// cannot (Obstacles). Ports are identified by their fingerprints.
type offer struct {
	Able      []byte            `json:"able,omitempty"` // 4 bytes each
	Obstacles map[uint32]string `json:"obstacles,omitempty"`
	// Faults lists the nodes that fail the host's probes. They are not sent as obstacles, because a host of release 0.3 would then set
	// the Service's ipMode to Proxy, which would stop the probes.
	Faults []fault `json:"faults,omitempty"`
	// Draining lists the ports for which DSR was turned off, but to which the host still has open DSR connections.
	Draining []uint32 `json:"draining,omitempty"`
}

func fingerprint(port forward.Key) uint32 { return crc32.ChecksumIEEE([]byte(port.String())) }

// member holds the last known offer of another host, and the state of the exchange with it.
type member struct {
	// marker is the current marker in the host's metadata, and syncedMarker is the marker at the last complete exchange. A host without a
	// marker offers no ports.
	marker, heard string
	asking        bool
	failure       string
	next          question
	able          map[uint32]bool
	obstacles     map[uint32]string
	faults        []fault
	draining      []uint32
	gone          time.Time // zero while the host is in the group
}

// Metadata returns what this host adds to its gossip metadata, or "" if it has no direct return state to share.
func (k *Keeper) Metadata() string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.marker()
}

func (k *Keeper) marker() string {
	if len(k.ports)+len(k.book.ports) == 0 {
		return ""
	}
	return fmt.Sprintf("%s%06x", markerPrefix, crc32.ChecksumIEEE(fmt.Append(nil, k.boot, k.book.lastOwn, k.offer()))>>8)
}

func (k *Keeper) offer() offer {
	o := offer{Obstacles: map[uint32]string{}, Faults: k.checks.faults[:min(len(k.checks.faults), maxFaults)]}
	for _, key := range slices.SortedFunc(maps.Keys(k.ports), forward.Key.Compare) {
		if k.ports[key].draining() && len(o.Draining) < maxDraining {
			o.Draining = append(o.Draining, fingerprint(key))
		}
		switch own := k.ownVerdict(k.ports[key]); {
		case own.Ready:
			o.Able = binary.BigEndian.AppendUint32(o.Able, fingerprint(key))
		case own.Obstacle != "" && len(o.Obstacles) < maxObstacles:
			o.Obstacles[fingerprint(key)] = own.Obstacle[:min(len(own.Obstacle), obstacleBytes)]
		}
	}
	return o
}

// HandleRequest responds to a syncRequest that another host has sent through Config.Call.
func (k *Keeper) Answer(text []byte) ([]byte, error) {
	var q question
	if err := json.Unmarshal(text, &q); err != nil {
		return nil, err
	}
	k.Rest()
	k.mu.Lock()
	defer k.mu.Unlock()
	if q.Boot != k.boot { // the caller's sequence number is from another process, so start over
		q = question{All: true}
	}
	type place struct {
		port forward.Key
		node netip.Addr
	}
	a := answer{Boot: k.boot, Last: q.After}
	lists := map[place]int{}
	size := 0
	now := time.Now()
	for _, e := range k.book.after(q.After) {
		if size+listBytes+pinBytes > pageBytes {
			break
		}
		p := k.book.ports[e.port][e.hash]
		a.Last = e.sequence
		// Skip pins that were replaced, were not requested, or have expired.
		if p.sequence != e.sequence || !p.own && !q.All || !p.until.After(now) {
			continue
		}
		at, listed := lists[place{e.port, p.node}]
		if !listed {
			at = len(a.Pins)
			size = size + listBytes
			a.Pins = append(a.Pins, pinList{Port: e.port, Node: p.node})
			lists[place{e.port, p.node}] = at
		}
		l := &a.Pins[at]
		l.Hashes = append(l.Hashes, e.hash)
		l.Seconds = append(l.Seconds, uint32(p.until.Sub(now)/time.Second))
		size += pinBytes
	}
	if len(a.Pins) == 0 {
		a.Offer = new(k.offer())
	}
	return json.Marshal(a)
}

// updateMembers updates the known hosts from their gossip metadata, and returns the hosts whose changes must be fetched. The caller
// must hold the lock.
func (k *Keeper) followMembers(metadata map[string]string, now time.Time) (due []string) {
	for name, m := range k.members {
		if _, present := metadata[name]; !present && m.gone.IsZero() {
			m.gone = now
			k.changed = true
		} else if !present && now.Sub(m.gone) > forgetAfter && !m.asking {
			delete(k.members, name)
			k.changed = true
		}
	}
	for name, text := range metadata {
		m, marker := k.members[name], markerIn(text)
		if m == nil {
			m = &member{}
			k.changed = true
			k.members[name] = m
		}
		k.changed = k.changed || !m.gone.IsZero() || (marker == "") != (m.marker == "")
		m.marker = marker
		m.gone = time.Time{}
		if marker == "" {
			m.heard = ""
			m.able = nil
			m.obstacles = nil
			m.faults = nil
			m.draining = nil
		} else if marker != m.heard && !m.asking {
			m.asking = true
			due = append(due, name)
		}
	}
	return due
}

func markerIn(metadata string) string {
	for w := range strings.FieldsSeq(metadata) {
		if strings.HasPrefix(w, markerPrefix) {
			return w
		}
	}
	return ""
}

// PinsSynced reports whether the pins of all other hosts have been fetched and installed in the kernel. Until then, this host may send
// an open connection to the wrong node.
func (k *Keeper) Informed() bool {
	metadata := k.Members()
	k.mu.Lock()
	defer k.mu.Unlock()
	for key, p := range k.ports {
		if p.installedPins != k.book.pins(key) {
			return false
		}
	}
	for name, text := range metadata {
		if m, marker := k.members[name], markerIn(text); len(k.ports) > 0 && marker != "" && (m == nil || m.heard != marker) {
			return false
		}
	}
	return true
}

// syncWith fetches the new pins and the current offer of another host.
func (k *Keeper) ask(ctx context.Context, name string) {
	k.mu.Lock()
	m := k.members[name]
	marker := m.marker
	q := m.next
	k.mu.Unlock()
	var a answer
	var err error
	for err == nil && a.Offer == nil {
		if a, err = k.askOnce(ctx, name, q); err == nil {
			q = question{Boot: a.Boot, After: a.Last, All: a.Offer == nil && (q.All || q.Boot != a.Boot)}
			k.merge(a.Pins)
		}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	m.asking = false
	m.next = q
	m.failure = ""
	if err != nil {
		m.failure = err.Error() // the next tick tries again
		return
	}
	m.heard = marker
	m.able = map[uint32]bool{}
	m.obstacles = a.Offer.Obstacles
	m.faults = a.Offer.Faults
	m.draining = a.Offer.Draining
	k.changed = true
	for b := a.Offer.Able; len(b) >= 4; b = b[4:] {
		m.able[binary.BigEndian.Uint32(b)] = true
	}
	k.Wake()
}

func (k *Keeper) askOnce(ctx context.Context, name string, q question) (a answer, err error) {
	k.Rest()
	text, err := json.Marshal(q)
	if err == nil {
		text, err = k.Ask(ctx, name, text)
	}
	if err == nil {
		err = json.Unmarshal(text, &a)
	}
	return a, cmp.Or(err, ctx.Err())
}

func (k *Keeper) merge(lists []pinList) {
	k.mu.Lock()
	defer k.mu.Unlock()
	now := time.Now()
	for _, l := range lists {
		if !forward.Routable(l.Node) || l.Node.Is4() != l.Port.Address.Addr().Is4() {
			continue
		}
		for i := range min(len(l.Hashes), len(l.Seconds)) {
			p := pin{node: l.Node, until: now.Add(time.Duration(l.Seconds[i]) * time.Second)}
			k.changed = k.book.put(l.Port, l.Hashes[i], p) || k.changed
		}
	}
}

// blocker describes why another host prevents DSR for a port.
type doubt struct {
	text string
	// explicit is set if the host has reported an obstacle. confirmed is set if the host is known not to offer the port, as opposed to
	// not having responded.
	said, known bool
}

// blockerOf returns the most definite blocker of a port, or the zero value if all other hosts offer the port.
func (k *Keeper) doubtOf(port forward.Key) (d doubt) {
	id := fingerprint(port)
	for _, name := range slices.Sorted(maps.Keys(k.members)) {
		switch m := k.members[name]; {
		case m.obstacles[id] != "":
			return doubt{m.obstacles[id], true, true}
		case d.known || m.able[id] || m.marker != "" && !m.gone.IsZero():
		case m.marker == "" || m.heard != "" && m.failure == "":
			d = doubt{fmt.Sprintf("edge host %s does not offer it: upgrade that host, give it the same loadBalancer.directReturn, and see 'headgate services' there", name), false, true}
		default:
			d = doubt{text: fmt.Sprintf("edge host %s does not say whether it can do it: see 'headgate gossip status'", name)}
		}
	}
	return d
}

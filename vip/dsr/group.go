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

const (
	// markerPrefix begins this package's marker in the metadata of a host. The rest changes whenever the host has something new to say.
	markerPrefix = "direct="
	// An answer must fit a query of the gossip. These are upper bounds of its JSON.
	pageBytes, listBytes, pinBytes = 28 << 10, 256, 18
	maxObstacles, obstacleBytes    = 32, 400
	// These lists add at most 6 KiB to an offer.
	maxFaults, maxDraining = 40, 128
	// forgetAfter is how long a host that cannot do direct return keeps the group from it after it has left.
	forgetAfter = 10 * time.Minute
)

// question asks for the pins behind a number. Numbers hold for one Boot of the host that is asked.
type question struct {
	Boot  string `json:"boot"`
	After uint64 `json:"after"`
	// All includes what that host has learnt from others, which may have died since.
	All bool `json:"all,omitempty"`
}

// answer has either pins or, as the last of a series, the offer.
type answer struct {
	Boot  string    `json:"boot"`
	Last  uint64    `json:"last"`
	Pins  []pinList `json:"pins,omitempty"`
	Offer *offer    `json:"offer,omitempty"`
}

type pinList struct {
	Port    forward.Key `json:"port"`
	Node    netip.Addr  `json:"node"`
	Hashes  []uint32    `json:"hashes"`
	Seconds []uint32    `json:"seconds"`
}

// offer lists the ports that a host can serve by direct return, and says for a few others why it cannot. Both go by fingerprint.
type offer struct {
	Able      []byte            `json:"able,omitempty"` // 4 bytes each
	Obstacles map[uint32]string `json:"obstacles,omitempty"`
	// Faults are what the host's probes have found. They are no obstacles, because a host of 0.3 would set the ipMode to Proxy for an
	// obstacle, and that would end the probes.
	Faults []fault `json:"faults,omitempty"`
	// Draining are the ports whose direct return has ended, and of which the host still has open connections.
	Draining []uint32 `json:"draining,omitempty"`
}

func fingerprint(port forward.Key) uint32 { return crc32.ChecksumIEEE([]byte(port.String())) }

// member is another host.
type member struct {
	// marker is the one in its metadata, and heard the one for which it has answered. Without a marker, it offers nothing.
	marker, heard string
	asking        bool
	failure       string // of the last question
	next          question
	able          map[uint32]bool
	obstacles     map[uint32]string
	faults        []fault
	draining      []uint32
	gone          time.Time // zero while it is a member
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

// Answer is the other end of Config.Ask.
func (k *Keeper) Answer(text []byte) ([]byte, error) {
	var q question
	if err := json.Unmarshal(text, &q); err != nil {
		return nil, err
	}
	k.Rest()
	k.mu.Lock()
	defer k.mu.Unlock()
	if q.Boot != k.boot {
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
		if a.Last = e.sequence; p.sequence != e.sequence || !p.own && !q.All || !p.until.After(now) {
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
		l.Hashes, l.Seconds, size = append(l.Hashes, e.hash), append(l.Seconds, uint32(p.until.Sub(now)/time.Second)), size+pinBytes
	}
	if len(a.Pins) == 0 {
		a.Offer = new(k.offer())
	}
	return json.Marshal(a)
}

// followMembers returns the hosts that have to be asked. It needs the lock.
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
		if m.marker, m.gone = marker, (time.Time{}); marker == "" {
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

// Informed reports that the kernel has the pins of all members. Until then, this host may send an open connection to the wrong node.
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

// ask gets all that is new from a member.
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
	if m.asking, m.next, m.failure = false, q, ""; err != nil {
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

// doubt is why a member keeps a port from direct return.
type doubt struct {
	text string
	// said is set if the member has named an obstacle, and known if it has at least not offered the port.
	said, known bool
}

// doubtOf returns the weightiest doubt, or the zero value if all members offer the port.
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

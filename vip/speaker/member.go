package speaker

import (
	"bytes"
	"net"
	"slices"
	"time"

	"headgate/vip/election"
	"headgate/vip/grade"
)

// member is another host, as far as this one knows.
type member struct {
	host   election.Host
	id     uint32
	alive  bool
	since  time.Time // when alive last changed
	reason string
	proven bool      // its speaker is proven to have ended
	quiet  time.Time // the time of the last MemberQuiet
	state  *message
	err    string           // its last state could not be read
	grade  grade.Assessment // decoded from state
	text   []byte           // the encoded state, to recognize repeats

	able     map[uint32]time.Time // by VIP: since when it could own it without a break
	claiming map[uint32]time.Time // by VIP: since when it probes or adopts
	older    bool                 // its last state came from a release without the ring; kept after it ends
	keeping  map[uint32]time.Time // by VIP: since when it drains connections of it; kept after it ends
	requests []uint32             // the nonces of its requests that were handled
}

// maxNonces bounds what is remembered of a member's requests.
const maxNonces = 16

func newMember(host election.Host, now time.Time) *member {
	return &member{host: host, id: hostID(host), since: now, able: map[uint32]time.Time{}, claiming: map[uint32]time.Time{}, keeping: map[uint32]time.Time{}}
}

// hear stores a new state. It returns the previous one, and false if the new one is outdated.
func (p *member) hear(now time.Time, m *message, text []byte) (*message, bool) {
	old := p.state
	if old != nil {
		switch {
		case m.Boot == old.Boot && m.Sequence < old.Sequence:
			return nil, false // a newer one came first by another path
		case m.Boot != old.Boot:
			clear(p.able)
			clear(p.claiming)
		}
	}
	p.state = m
	p.grade = m.assessment()
	p.text = text
	p.err = ""
	p.older = !m.Ring
	p.markAlive(now)
	for _, e := range m.Entries {
		note(p.able, e.ID, now, func() bool { return p.can(&e) })
		note(p.claiming, e.ID, now, e.claiming)
		note(p.keeping, e.ID, now, func() bool { return p.keeps(&e) })
	}
	return old, true
}

// note records since when a condition has held.
func note(since map[uint32]time.Time, id uint32, now time.Time, while func() bool) {
	if _, known := since[id]; !while() {
		delete(since, id)
	} else if !known {
		since[id] = now
	}
}

// can reports that the host could own the VIP of e, wherever it is now.
func (p *member) can(e *entry) bool {
	return e != nil && p.readyFor(e) && !p.state.Leaving && e.Able
}

func (p *member) markAlive(now time.Time) {
	if !p.alive {
		p.alive = true
		p.proven = false
		p.since = now
		p.reason = ""
	}
}

// markDead marks the member as not alive.
func (p *member) markDead(now time.Time, reason string) {
	if p.alive {
		p.since = now
	}
	p.alive = false
	p.reason = reason
	clear(p.able)
	clear(p.claiming)
}

// has reports whether a hardware address is one of the member's.
func (p *member) has(hardware net.HardwareAddr) bool {
	return p.state != nil && slices.ContainsFunc(p.state.Hardware, func(a net.HardwareAddr) bool { return bytes.Equal(a, hardware) })
}

// fresh returns the requests that were not handled before.
func (p *member) fresh() []request {
	var list []request
	for _, r := range p.state.Requests {
		if !slices.Contains(p.requests, r.Nonce) {
			p.requests = append(p.requests, r.Nonce)
			list = append(list, r)
		}
	}
	p.requests = p.requests[max(0, len(p.requests)-maxNonces):]
	return list
}

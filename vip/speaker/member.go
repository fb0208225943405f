package speaker

import (
	"bytes"
	"net"
	"slices"
	"time"

	"headgate/vip/election"
	"headgate/vip/grade"
)

// member is this host's view of another host in the group that shares the virtual IPs (VIPs). Each member publishes its state in a
// message, with one entry per VIP.
type member struct {
	host   election.Host
	id     uint32 // identifies the host in messages
	alive  bool
	since  time.Time // when alive last changed
	reason string    // why the member is not alive
	proven bool      // the member's process is known to have ended, and is not merely unreachable
	quiet  time.Time // when its heartbeats last became overdue
	state  *message
	err    string           // why its last message could not be decoded, or ""
	grade  grade.Assessment // decoded from state
	text   []byte           // the last message as received, to recognize repeats

	able     map[uint32]time.Time // by VIP ID: when the member became able to own the VIP
	claiming map[uint32]time.Time // by VIP ID: when the member began trying to take the VIP
	older    bool                 // its release cannot forward other hosts' connections; markDead keeps this
	keeping  map[uint32]time.Time // by VIP ID: when it began draining old connections; markDead keeps this
	requests []uint32             // the IDs of its move requests that have been handled
}

// maxNonces limits the length of handledNonces.
const maxNonces = 16

func newMember(host election.Host, now time.Time) *member {
	return &member{host: host, id: hostID(host), since: now, able: map[uint32]time.Time{}, claiming: map[uint32]time.Time{}, keeping: map[uint32]time.Time{}}
}

// updateState stores a message from the member, and returns the previous message. It returns false if the new message is outdated.
func (p *member) hear(now time.Time, m *message, text []byte) (*message, bool) {
	old := p.state
	if old != nil {
		switch {
		case m.Boot == old.Boot && m.Sequence < old.Sequence:
			return nil, false // a newer message has already arrived by another path
		case m.Boot != old.Boot: // the member has restarted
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

// trackSince keeps in since[id] the time at which the condition became true, and deletes the key when the condition is false.
func note(since map[uint32]time.Time, id uint32, now time.Time, while func() bool) {
	if _, known := since[id]; !while() {
		delete(since, id)
	} else if !known {
		since[id] = now
	}
}

// canOwn reports whether the member could own the VIP that its entry e describes.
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

// takeNewRequests returns the member's move requests that have not been handled yet, and marks them as handled.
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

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
// message, with one entry per VIP. The message can also carry move requests, which ask a VIP's owner to hand it to another host.
//
// After a VIP has moved, its previous owner may go on serving (draining) the connections that it already has. For that, the hosts
// form a ring, in which each host passes the packets of other hosts' connections on to the next host.
type member struct {
	host           election.Host
	id             uint32 // identifies the host in messages
	alive          bool
	aliveChangedAt time.Time
	downReason     string           // why the member is not alive
	crashed        bool             // the member's process is known to have ended, and is not merely unreachable
	overdueSince   time.Time        // when its heartbeats last became overdue
	lastMessage    *message         // nil if none has arrived, or if it could not be decoded
	decodeError    string           // why its last message could not be decoded, or ""
	grade          grade.Assessment // the member's health, decoded from lastMessage
	encoded        []byte           // the last message as received, to recognize repeats

	canOwnSince      map[uint32]time.Time // by VIP ID: when the member became able to own the VIP
	claimingSince    map[uint32]time.Time // by VIP ID: when the member began trying to take the VIP
	lacksRingSupport bool                 // its version of headgate cannot take part in the ring; kept when the member dies
	drainingSince    map[uint32]time.Time // by VIP ID: when it began draining old connections; kept when the member dies
	handledNonces    []uint32             // the IDs of its move requests that have been handled
}

// maxNonces limits the length of handledNonces.
const maxNonces = 16

func newMember(host election.Host, now time.Time) *member {
	return &member{
		host: host, id: hostID(host), aliveChangedAt: now, canOwnSince: map[uint32]time.Time{}, claimingSince: map[uint32]time.Time{},
		drainingSince: map[uint32]time.Time{},
	}
}

// updateState stores a message from the member, and returns the previous message. It returns false if the new message is outdated.
func (m *member) updateState(now time.Time, msg *message, encoded []byte) (*message, bool) {
	old := m.lastMessage
	if old != nil {
		switch {
		case msg.BootID == old.BootID && msg.Sequence < old.Sequence:
			return nil, false // a newer message has already arrived by another path
		case msg.BootID != old.BootID: // the member has restarted
			clear(m.canOwnSince)
			clear(m.claimingSince)
		}
	}
	m.lastMessage = msg
	m.grade = msg.assessment()
	m.encoded = encoded
	m.decodeError = ""
	m.lacksRingSupport = !msg.SupportsRing
	m.markAlive(now)
	for _, e := range msg.Entries {
		trackSince(m.canOwnSince, e.ID, now, func() bool { return m.canOwn(&e) })
		trackSince(m.claimingSince, e.ID, now, e.claiming)
		trackSince(m.drainingSince, e.ID, now, func() bool { return m.isDraining(&e) })
	}
	return old, true
}

// trackSince keeps in since[id] the time at which the condition became true, and deletes the key when the condition is false.
func trackSince(since map[uint32]time.Time, id uint32, now time.Time, condition func() bool) {
	if !condition() {
		delete(since, id)
		return
	}
	if _, known := since[id]; !known {
		since[id] = now
	}
}

// canOwn reports whether the member could own the VIP that its entry e describes. e may be nil. There are three conditions: the member's
// proxy is ready if the VIP needs one (readyFor), the member is not shutting down (Leaving), and it reports no obstacle such as a link that
// is down (CanServe).
func (m *member) canOwn(e *entry) bool {
	if e == nil {
		return false
	}
	return m.readyFor(e) && !m.lastMessage.Leaving && e.CanServe
}

func (m *member) markAlive(now time.Time) {
	if !m.alive {
		m.alive = true
		m.crashed = false
		m.aliveChangedAt = now
		m.downReason = ""
	}
}

func (m *member) markDead(now time.Time, reason string) {
	if m.alive {
		m.aliveChangedAt = now
	}
	m.alive = false
	m.downReason = reason
	clear(m.canOwnSince)
	clear(m.claimingSince)
}

// hasMAC reports whether a hardware address is one of the member's.
func (m *member) hasMAC(hardware net.HardwareAddr) bool {
	return m.lastMessage != nil && slices.ContainsFunc(m.lastMessage.MACAddresses, func(a net.HardwareAddr) bool {
		return bytes.Equal(a, hardware)
	})
}

// takeNewRequests returns the member's move requests that have not been handled yet, and marks them as handled.
func (m *member) takeNewRequests() []moveRequest {
	var list []moveRequest
	for _, r := range m.lastMessage.Requests {
		if !slices.Contains(m.handledNonces, r.Nonce) {
			m.handledNonces = append(m.handledNonces, r.Nonce)
			list = append(list, r)
		}
	}
	m.handledNonces = m.handledNonces[max(0, len(m.handledNonces)-maxNonces):] // keep only the newest
	return list
}

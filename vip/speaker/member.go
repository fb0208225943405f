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
	host           election.Host
	id             uint32 // identifies the host in messages
	alive          bool
	aliveChangedAt time.Time
	downReason     string           // why the member is not alive
	crashed        bool             // the member's process is known to have ended, and is not merely unreachable
	quietSince     time.Time        // when its heartbeats last became overdue
	lastMessage    *message         // nil if none has arrived, or if it could not be decoded
	decodeError    string           // why its last message could not be decoded, or ""
	grade          grade.Assessment // the member's health, decoded from lastMessage
	encoded        []byte           // the last message as received, to recognize repeats

	ableSince        map[uint32]time.Time // by VIP ID: when the member became able to own the VIP
	claimingSince    map[uint32]time.Time // by VIP ID: when the member began trying to take the VIP
	lacksRingSupport bool                 // its release cannot forward other hosts' connections; markDead keeps this
	drainingSince    map[uint32]time.Time // by VIP ID: when it began draining old connections; markDead keeps this
	handledNonces    []uint32             // the IDs of its move requests that have been handled
}

// maxNonces limits the length of handledNonces.
const maxNonces = 16

func newMember(host election.Host, now time.Time) *member {
	return &member{
		host: host, id: hostID(host), aliveChangedAt: now, ableSince: map[uint32]time.Time{}, claimingSince: map[uint32]time.Time{},
		drainingSince: map[uint32]time.Time{},
	}
}

// updateState stores a message from the member, and returns the previous message. It returns false if the new message is outdated.
func (p *member) updateState(now time.Time, msg *message, encoded []byte) (*message, bool) {
	old := p.lastMessage
	if old != nil {
		switch {
		case msg.BootID == old.BootID && msg.Sequence < old.Sequence:
			return nil, false // a newer message has already arrived by another path
		case msg.BootID != old.BootID: // the member has restarted
			clear(p.ableSince)
			clear(p.claimingSince)
		}
	}
	p.lastMessage = msg
	p.grade = msg.assessment()
	p.encoded = encoded
	p.decodeError = ""
	p.lacksRingSupport = !msg.SupportsRing
	p.markAlive(now)
	for _, e := range msg.Entries {
		trackSince(p.ableSince, e.ID, now, func() bool { return p.canOwn(&e) })
		trackSince(p.claimingSince, e.ID, now, e.claiming)
		trackSince(p.drainingSince, e.ID, now, func() bool { return p.isDraining(&e) })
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

// canOwn reports whether the member could own the VIP that its entry e describes. Its proxy must be ready if the VIP needs one, it
// must not be shutting down, and it must report no obstacle such as a link that is down (Able). e may be nil.
func (p *member) canOwn(e *entry) bool {
	if e == nil {
		return false
	}
	return p.readyFor(e) && !p.lastMessage.Leaving && e.Able
}

func (p *member) markAlive(now time.Time) {
	if !p.alive {
		p.alive = true
		p.crashed = false
		p.aliveChangedAt = now
		p.downReason = ""
	}
}

func (p *member) markDead(now time.Time, reason string) {
	if p.alive {
		p.aliveChangedAt = now
	}
	p.alive = false
	p.downReason = reason
	clear(p.ableSince)
	clear(p.claimingSince)
}

// hasMAC reports whether a hardware address is one of the member's.
func (p *member) hasMAC(hardware net.HardwareAddr) bool {
	return p.lastMessage != nil && slices.ContainsFunc(p.lastMessage.MACAddresses, func(a net.HardwareAddr) bool {
		return bytes.Equal(a, hardware)
	})
}

// takeNewRequests returns the member's move requests that have not been handled yet, and marks them as handled.
func (p *member) takeNewRequests() []request {
	var list []request
	for _, r := range p.lastMessage.Requests {
		if !slices.Contains(p.handledNonces, r.Nonce) {
			p.handledNonces = append(p.handledNonces, r.Nonce)
			list = append(list, r)
		}
	}
	p.handledNonces = p.handledNonces[max(0, len(p.handledNonces)-maxNonces):] // keep only the newest
	return list
}

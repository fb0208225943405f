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
	host               election.Host
	id                 uint32 // identifies the host in messages
	alive              bool
	aliveChangedAt     time.Time
	downReason         string           // why the member is not alive
	crashed            bool             // the member's process is known to have ended, and is not merely unreachable
	overdueSince       time.Time        // when its heartbeats last became overdue
	lastMessage        *message         // nil if none has arrived, or if it could not be decoded
	decodeError        string           // why its last message could not be decoded, or ""
	grade              grade.Assessment // the member's health, decoded from lastMessage
	lastEncodedMessage []byte           // the last message as received, to recognize repeats

	canOwnSince            map[uint32]time.Time // by VIP ID: when the member became able to own the VIP
	claimingSince          map[uint32]time.Time // by VIP ID: when the member began trying to take the VIP
	lacksRingSupport       bool                 // its version of headgate cannot take part in the ring; kept when the member dies
	drainsConnectionsSince map[uint32]time.Time // by VIP ID: when it began draining old connections; kept when the member dies
	handledRequestIDs      []uint32             // the IDs (moveRequest.Nonce) of its move requests that have been handled
}

// maxHandledRequestIDs limits the length of handledRequestIDs.
const maxHandledRequestIDs = 16

func newMember(host election.Host, now time.Time) *member {
	return &member{
		host: host, id: hostID(host), aliveChangedAt: now, canOwnSince: map[uint32]time.Time{}, claimingSince: map[uint32]time.Time{},
		drainsConnectionsSince: map[uint32]time.Time{},
	}
}

// storeMessage stores a message from the member, and returns the previous message. It returns false if the new message is outdated.
func (peer *member) storeMessage(now time.Time, msg *message, encoded []byte) (*message, bool) {
	old := peer.lastMessage
	if old != nil {
		switch {
		case msg.BootID == old.BootID && msg.Sequence < old.Sequence:
			return nil, false // a newer message has already arrived by another path
		case msg.BootID != old.BootID: // the member has restarted
			clear(peer.canOwnSince)
			clear(peer.claimingSince)
		}
	}
	peer.lastMessage = msg
	peer.grade = msg.assessment()
	peer.lastEncodedMessage = encoded
	peer.decodeError = ""
	peer.lacksRingSupport = !msg.SupportsRing
	peer.markAlive(now)
	for _, e := range msg.Entries {
		trackSince(peer.canOwnSince, e.ID, now, func() bool { return peer.canOwn(&e) })
		trackSince(peer.claimingSince, e.ID, now, e.claiming)
		trackSince(peer.drainsConnectionsSince, e.ID, now, func() bool { return peer.drainsConnections(&e) })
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
func (peer *member) canOwn(e *entry) bool {
	if e == nil {
		return false
	}
	return peer.readyFor(e) && !peer.lastMessage.Leaving && e.CanServe
}

func (peer *member) markAlive(now time.Time) {
	if !peer.alive {
		peer.alive = true
		peer.crashed = false
		peer.aliveChangedAt = now
		peer.downReason = ""
	}
}

func (peer *member) markDead(now time.Time, reason string) {
	if peer.alive {
		peer.aliveChangedAt = now
	}
	peer.alive = false
	peer.downReason = reason
	clear(peer.canOwnSince)
	clear(peer.claimingSince)
}

// hasMAC reports whether a hardware address is one of the member's.
func (peer *member) hasMAC(hardware net.HardwareAddr) bool {
	return peer.lastMessage != nil && slices.ContainsFunc(peer.lastMessage.MACAddresses, func(a net.HardwareAddr) bool {
		return bytes.Equal(a, hardware)
	})
}

// takeNewRequests returns the member's move requests that have not been handled yet, and marks them as handled.
func (peer *member) takeNewRequests() []moveRequest {
	var list []moveRequest
	for _, r := range peer.lastMessage.Requests {
		if !slices.Contains(peer.handledRequestIDs, r.Nonce) {
			peer.handledRequestIDs = append(peer.handledRequestIDs, r.Nonce)
			list = append(list, r)
		}
	}
	peer.handledRequestIDs = peer.handledRequestIDs[max(0, len(peer.handledRequestIDs)-maxHandledRequestIDs):] // keep only the newest
	return list
}

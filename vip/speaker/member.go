package speaker

import (
	"bytes"
	"net"
	"slices"
	"time"

	"headgate/vip/election"
	"headgate/vip/grade"
)

type member struct {
	host               election.Host
	id                 uint32 // identifies the host in messages
	alive              bool
	aliveChangedAt     time.Time
	downReason         string
	crashed            bool             // the member's process is known to have ended, and is not merely unreachable
	overdueSince       time.Time        // when its heartbeats last became overdue
	deafSince          stopwatch        // runs while its messages have AllowsTakeover
	lastMessage        *message         // nil if none has arrived, or if it could not be decoded
	decodeError        string           // why its last message could not be decoded, or ""
	grade              grade.Assessment // the member's health, decoded from lastMessage
	lastEncodedMessage []byte           // the last message as received, to recognize repeats

	canOwnSince            map[uint32]time.Time // by VIP ID: when the member became able to own the VIP
	claimingSince          map[uint32]time.Time // by VIP ID: when the member began trying to take the VIP
	drainsConnectionsSince map[uint32]time.Time // by VIP ID: when it began draining old connections; kept when the member dies
	ownsSince              map[uint32]time.Time // by VIP ID: when it became an owner with a ring; kept when the member dies
	holdUntil              time.Time            // until then, it stays in the rings although it has fallen silent or crashed
	handledRequestIDs      []uint32             // the IDs (moveRequest.Nonce) of its move requests that have been handled
}

const maxHandledRequestIDs = 16

func newMember(host election.Host, now time.Time) *member {
	return &member{
		host: host, id: hostID(host), aliveChangedAt: now, canOwnSince: map[uint32]time.Time{}, claimingSince: map[uint32]time.Time{},
		drainsConnectionsSince: map[uint32]time.Time{}, ownsSince: map[uint32]time.Time{},
	}
}

// storeMessage returns the previous message, and false if the new one is outdated.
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
	peer.markAlive(now)
	if msg.AllowsTakeover {
		peer.deafSince.keepRunning(now)
	} else {
		peer.deafSince.stop()
	}
	for _, e := range msg.Entries {
		trackSince(peer.canOwnSince, e.ID, now, func() bool { return peer.canOwn(&e) })
		trackSince(peer.claimingSince, e.ID, now, e.claiming)
		trackSince(peer.drainsConnectionsSince, e.ID, now, func() bool { return peer.drainsConnections(&e) })
		trackSince(peer.ownsSince, e.ID, now, func() bool { return peer.isOwnerWithRing(&e) })
	}
	return old, true
}

func trackSince(since map[uint32]time.Time, id uint32, now time.Time, condition func() bool) {
	if !condition() {
		delete(since, id)
		return
	}
	if _, known := since[id]; !known {
		since[id] = now
	}
}

// e may be nil.
func (peer *member) canOwn(e *entry) bool {
	if e == nil {
		return false
	}
	return peer.readyFor(e) && !peer.lastMessage.Leaving && e.CanServe
}

func (peer *member) isSilent() bool { return !peer.alive && !peer.crashed }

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

func (peer *member) hasMAC(hardware net.HardwareAddr) bool {
	return peer.lastMessage != nil && slices.ContainsFunc(peer.lastMessage.MACAddresses, func(a net.HardwareAddr) bool {
		return bytes.Equal(a, hardware)
	})
}

func (peer *member) takeNewRequests() []moveRequest {
	var list []moveRequest
	for _, r := range peer.lastMessage.Requests {
		if !slices.Contains(peer.handledRequestIDs, r.Nonce) {
			peer.handledRequestIDs = append(peer.handledRequestIDs, r.Nonce)
			list = append(list, r)
		}
	}
	peer.handledRequestIDs = peer.handledRequestIDs[max(0, len(peer.handledRequestIDs)-maxHandledRequestIDs):]
	return list
}

package speaker

import (
	"bytes"
	"time"
)

// This file is the heartbeat layer of the failover simulation in world_test.go, and stands in for vip/heartbeat. It carries each host's
// state to the other hosts with random loss, duplication and delay, and reports hosts whose heartbeats stop.

// These timings match the defaults of vip/heartbeat.
const (
	heartbeatInterval = 50 * time.Millisecond
	deadAfter         = 3 * heartbeatInterval
	quietAfter        = 2 * heartbeatInterval // the early warning before deadAfter
)

func (h *simHost) Publish(state []byte) {
	if len(state) > MaxMessageBytes {
		h.sim.fail("%s publishes %d bytes", h.name, len(state))
	}
	h.publishedState = state
	h.sendState()
}

func (h *simHost) heartbeatLoop(boot uint64) {
	if h.bootNumber != boot || h.machine == nil {
		return
	}
	if h.running() {
		h.sendState()
	}
	h.sim.after(heartbeatInterval, func() { h.heartbeatLoop(boot) })
}

func (h *simHost) sendState() {
	if h.publishedState == nil || h.dying { // a dying process is about to be killed, before it can send another heartbeat
		return
	}
	for _, other := range h.sim.hosts {
		if other == h || !h.reaches(other) || !h.heartbeatsTo[other.index] {
			continue
		}
		isLost := h.sim.chance(h.sim.lossProbability)
		if isLost {
			continue
		}
		copies := 1
		if h.sim.chance(h.sim.duplicateProbability) {
			copies = 2
		}
		state := bytes.Clone(h.publishedState)
		boot := h.bootNumber
		for range copies {
			delay := h.sim.randomDuration(50*time.Microsecond, h.sim.maxDelay)
			h.sim.after(delay, func() { other.receive(h, boot, state) })
		}
	}
}

func (h *simHost) receive(from *simHost, senderBoot uint64, state []byte) {
	h.deliver(h.bootNumber, func(m *machine) {
		// Like vip/heartbeat, drop the packet in three cases: the sending process is known to have crashed, a newer process has replaced it, or
		// it has ended before any of its packets was accepted.
		senderAlive := from.machine != nil && from.bootNumber == senderBoot
		knownCrashed := h.crashedBoot[from.index] == senderBoot
		replaced := senderBoot < h.acceptedBoot[from.index]
		endedUnheard := !senderAlive && senderBoot != h.acceptedBoot[from.index]
		if knownCrashed || replaced || endedUnheard {
			return
		}
		h.acceptedBoot[from.index] = senderBoot
		h.lastHeard[from.index] = h.sim.now
		h.alive[from.index] = true
		m.handleMemberEvent(h.clock(), MemberEvent{Host: from.name, Kind: MemberHeard, State: state})
	})
}

// timeoutLoop checks every 10 ms for hosts whose heartbeats are overdue (MemberQuiet) or have timed out (MemberSilent).
func (h *simHost) timeoutLoop(boot uint64) {
	if h.bootNumber != boot || h.machine == nil {
		return
	}
	for i, other := range h.sim.hosts {
		isQuiet := h.alive[i] && h.sim.now-h.lastHeard[i] > quietAfter
		// A quiet host is reported only once.
		if h.running() && isQuiet && !h.wasQuiet[i] {
			h.deliver(boot, func(m *machine) {
				m.handleMemberEvent(h.clock(), MemberEvent{Host: other.name, Kind: MemberQuiet, Reason: "nothing for 100ms"})
			})
		}
		h.wasQuiet[i] = isQuiet
		if h.running() && h.alive[i] && h.sim.now-h.lastHeard[i] > deadAfter {
			h.alive[i] = false
			h.deliver(boot, func(m *machine) {
				m.handleMemberEvent(h.clock(), MemberEvent{Host: other.name, Kind: MemberSilent, Reason: "nothing for 150ms"})
			})
		}
	}
	h.sim.after(10*time.Millisecond, func() { h.timeoutLoop(boot) })
}

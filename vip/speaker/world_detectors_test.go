package speaker

import (
	"bytes"
	"time"
)

// This file is the heartbeat layer of the failover simulation in world_test.go, and stands in for vip/heartbeat. It carries each
// host's state to the other hosts with random loss, duplication and delay, and reports hosts whose heartbeats stop. A boot number
// identifies one run of a host's process, so that timers and packets of an earlier run can be ignored.
//
// These timings match the defaults of vip/heartbeat.
const (
	heartbeat  = 50 * time.Millisecond
	deadAfter  = 3 * heartbeat
	quietAfter = 2 * heartbeat // the early warning before deadAfter
)

// Publish implements Publisher. If the host simulates an older release, it first removes the fields that this release lacks.
func (h *simHost) Publish(state []byte) {
	if len(state) > MaxMessageBytes {
		h.w.fail("%s publishes %d bytes", h.name, len(state))
	}
	if h.older {
		m, err := decode(state)
		if err != nil {
			h.w.fail("%v", err)
		}
		m.Ring, m.Sharing = false, false
		state = m.encode()
	}
	if h.ungraded {
		state = h.w.withoutGrade(state)
	}
	h.state = state
	h.send()
}

// heartbeatLoop sends the host's newest state at every interval, until this run of the process ends.
func (h *simHost) beat(boot uint64) {
	if h.boot != boot || h.machine == nil {
		return
	}
	if h.running() {
		h.send()
	}
	h.w.after(heartbeat, func() { h.beat(boot) })
}

func (h *simHost) send() {
	if h.state == nil || h.dying {
		return
	}
	for _, other := range h.w.hosts {
		if other == h || !h.reaches(other) || !h.sessionTo[other.index] || h.w.chance(h.w.loss) {
			continue
		}
		copies := 1
		if h.w.chance(h.w.duplicates) {
			copies = 2
		}
		state, boot := bytes.Clone(h.state), h.boot
		for range copies {
			h.w.after(h.w.between(50*time.Microsecond, h.w.slowest), func() { other.receive(h, boot, state) })
		}
	}
}

func (h *simHost) receive(from *simHost, boot uint64, state []byte) {
	h.give(h.boot, func(m *machine) {
		// Like vip/heartbeat, drop a packet if its process is known to have crashed, if a newer process has replaced it, or if it ended
		// before any of its packets was accepted.
		if lives := from.machine != nil && from.boot == boot; h.dead[from.index] == boot || boot < h.believed[from.index] || !lives && boot != h.believed[from.index] {
			return
		}
		h.believed[from.index] = boot
		h.heard[from.index], h.alive[from.index] = h.w.now, true
		if h.ungraded {
			state = h.w.withoutGrade(state)
		}
		m.memberEvent(h.clock(), MemberEvent{Host: from.name, Kind: MemberHeard, State: state})
	})
}

// timeoutLoop checks every 10 ms for hosts whose heartbeats are overdue (MemberQuiet) or have timed out (MemberSilent).
func (h *simHost) detect(boot uint64) {
	if h.boot != boot || h.machine == nil {
		return
	}
	for i, other := range h.w.hosts {
		quiet := h.alive[i] && h.w.now-h.heard[i] > quietAfter
		if h.running() && quiet && !h.quiet[i] {
			h.give(boot, func(m *machine) {
				m.memberEvent(h.clock(), MemberEvent{Host: other.name, Kind: MemberQuiet, Reason: "nothing for 100ms"})
			})
		}
		h.quiet[i] = quiet
		if h.running() && h.alive[i] && h.w.now-h.heard[i] > deadAfter {
			h.alive[i] = false
			h.give(boot, func(m *machine) {
				m.memberEvent(h.clock(), MemberEvent{Host: other.name, Kind: MemberSilent, Reason: "nothing for 150ms"})
			})
		}
	}
	h.w.after(10*time.Millisecond, func() { h.detect(boot) })
}

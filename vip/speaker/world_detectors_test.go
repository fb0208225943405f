package speaker

import (
	"bytes"
	"time"
)

// What the detectors of the world do; vip/heartbeat does the same with its defaults.
const (
	heartbeat  = 50 * time.Millisecond
	deadAfter  = 3 * heartbeat
	quietAfter = 2 * heartbeat
)

// Publish implements Publisher.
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

// beat sends the newest state to everybody.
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
		// The detectors believe a process once it proved that it lives, and then no earlier one; nor one whose end was proven.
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

// detect says who fell silent.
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

package speaker

import (
	"log/slog"
	"net"
	"net/netip"
	"time"

	"headgate/vip/election"
	"headgate/vip/grade"
)

// simHost is one host: a kernel, a proxy, and a speaker that may be dead or asleep.
type simHost struct {
	w        *world
	index    int
	name     election.Host
	hardware net.HardwareAddr
	offset   time.Duration // of its clock
	rate     float64       // of its clock
	frozen   time.Duration // of its clock: the time that the whole host did not exist

	machine  *machine
	boot     uint64
	asleep   bool // the process is stopped; the kernel lives
	vanished bool // the whole host is stopped, like a virtual machine that moves
	off      bool
	waiting  []func() // what the process finds in its queues when it wakes up
	wake     uint64   // serial of the timer that counts

	proxy  bool
	hangs  bool // the proxy says nothing, and serves nobody
	linkUp bool
	kernel map[netip.Addr]simAddress
	watch  []Address
	refuse error
	// diesAfterAnnouncing ends the process after its next announcement, before its word about it is out.
	diesAfterAnnouncing, dying bool
	// linkErr is what the kernel says of the interface.
	linkErr error

	kept   map[string]time.Time // by VIP: until when its connections go on here; outlives the process
	shared map[string][]Holder  // as told last
	older  bool                 // of a version that knows nothing of that

	ungraded bool             // of release 0.3, which neither sends nor reads a grade
	grade    grade.Assessment // outlives the process, as the daemon does

	routers simRouters

	state []byte
	heard []time.Duration // by host; 0 is never
	alive []bool
	quiet []bool
	dead  []uint64 // by host: the boot whose end was proven
	// believed is, by host, the boot that proved that it lives.
	believed []uint64

	sessionTo, l2To []bool // by host: what is sent arrives
}

func (h *simHost) running() bool {
	return h.machine != nil && !h.asleep && !h.vanished && !h.off
}

func (h *simHost) vipState(v VIP) *vipState {
	for _, u := range h.machine.vipStates {
		if u.Name == v.Name {
			return u
		}
	}
	panic("no VIP " + v.Name)
}

// clock is the host's own monotonic clock.
func (h *simHost) clock() time.Time {
	return time.Unix(0, 0).Add(h.offset + time.Duration(float64(h.kernelNow())*h.rate))
}

// start begins a new run of the speaker.
func (h *simHost) start() {
	if h.machine != nil || h.off {
		return
	}
	h.boot++
	h.waiting = nil
	c := Config{
		Host: h.name, VIPs: h.w.vips, Members: len(h.w.hosts) - 1, Timing: h.w.timing, Kernel: h, Wire: h, Publisher: h,
		Log: slog.New(slog.DiscardHandler), Observe: h.observe,
		KeepFlows: h.w.keepFlows, Kept: h.kept, Share: func(vip string, holders []Holder) { h.shared[vip] = holders },
		Grade: h.grade, Routers: &h.routers, Serve: h.routers.serve, Resumed: h.boot > 1,
	}
	h.routers.routes, h.routers.first, h.routers.servers = nil, nil, map[string][]Server{}
	for i := range h.heard {
		h.heard[i], h.alive[i], h.believed[i] = 0, false, 0
	}
	h.machine = newMachine(c, uint64(h.index+1)<<32|h.boot)
	h.machine.probe = h.ask
	h.w.note("%s starts", h.name)
	h.machine.begin(h.clock())
	boot := h.boot
	h.beat(boot)
	h.detect(boot)
	h.w.after(h.w.between(time.Millisecond, 60*time.Millisecond), func() { h.checkProxy(boot) })
	h.step()
}

// give hands something to the process; while it is stopped, it waits in a queue.
func (h *simHost) give(boot uint64, do func(m *machine)) {
	switch {
	case h.machine == nil || h.boot != boot || h.off:
	case h.asleep || h.vanished:
		if len(h.waiting) < 1000 {
			h.waiting = append(h.waiting, func() { h.give(boot, do) })
		}
	default:
		do(h.machine)
		h.step()
	}
}

func (h *simHost) step() {
	next := h.machine.step(h.clock())
	if h.dying {
		h.w.note("%s dies after announcing", h.name)
		h.kill()
		h.dying = false
		return
	}
	if h.machine.stopped {
		h.w.note("%s has stopped", h.name)
		h.kill()
		return
	}
	wait := time.Duration(float64(min(next.Sub(h.clock()), maxSleep))/h.rate) + h.w.between(0, 2*time.Millisecond)
	boot := h.boot
	var serial uint64
	serial = h.w.after(max(wait, time.Microsecond), func() {
		if h.wake == serial && h.boot == boot && h.running() {
			h.step()
		}
	})
	h.wake = serial
}

// checkProxy asks the proxy every now and then.
func (h *simHost) checkProxy(boot uint64) {
	if h.boot != boot || h.machine == nil {
		return
	}
	h.give(boot, func(m *machine) { m.setHealth(h.health()) })
	h.w.after(50*time.Millisecond, func() { h.checkProxy(boot) })
}

// fit reports that the proxy serves.
func (h *simHost) fit() bool { return h.proxy && !h.hangs }

func (h *simHost) health() Health {
	health := Health{Ready: h.fit(), Reason: "simulated"}
	switch {
	case !h.proxy:
		health.Why = Dead
	case h.hangs:
		health.Why = Silent
	}
	return health
}

// kill ends the process; its kernel keeps what it has. The members that it talks to find out quickly.
func (h *simHost) kill() {
	if h.machine == nil {
		return
	}
	boot := h.boot
	h.machine, h.asleep, h.state = nil, false, nil
	for _, other := range h.w.hosts {
		if other == h || !h.reaches(other) || !other.reaches(h) || !h.sessionTo[other.index] || !other.sessionTo[h.index] || h.vanished {
			continue
		}
		h.w.after(h.w.between(5*time.Millisecond, 15*time.Millisecond), func() {
			if !h.reaches(other) || !other.reaches(h) || h.boot != boot && h.machine != nil {
				return // it cannot be proven any more
			}
			other.give(other.boot, func(m *machine) {
				if other.dead[h.index] == boot || !other.alive[h.index] {
					return
				}
				other.dead[h.index], other.alive[h.index] = boot, false
				m.memberEvent(other.clock(), MemberEvent{Host: h.name, Kind: MemberCrashed, Reason: "connection refused"})
			})
		})
	}
}

// powerOff ends everything on the host.
func (h *simHost) powerOff() {
	h.off, h.machine, h.asleep, h.vanished, h.state = true, nil, false, false, nil
	h.kernel = map[netip.Addr]simAddress{}
	clear(h.kept)
}

func (h *simHost) sleep() { h.asleep = h.machine != nil }

func (h *simHost) vanish() { h.vanished = !h.off }

// wakeUp ends sleep and vanish. What waited is handled before anything is judged: so does vip/heartbeat.
func (h *simHost) wakeUp(since time.Duration) {
	if !h.asleep && !h.vanished {
		return
	}
	if h.vanished {
		h.frozen += h.w.now - since
	}
	h.asleep, h.vanished = false, false
	if h.machine == nil {
		return
	}
	for i := range h.heard {
		h.heard[i] = h.w.now
	}
	waiting := h.waiting
	h.waiting = nil
	if h.w.chance(0.5) { // the timer may win against the queues
		h.step()
	}
	for _, do := range waiting {
		do()
	}
	if h.machine != nil {
		h.step()
	}
}

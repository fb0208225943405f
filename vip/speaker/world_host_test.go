package speaker

import (
	"log/slog"
	"net"
	"net/netip"
	"time"

	"headgate/vip/election"
	"headgate/vip/grade"
)

// simHost is one host in the failover simulation of world_test.go. It has a fake kernel, a fake proxy, and a process that runs the
// real state machine for virtual IPs (VIPs). Tests can kill or pause the process, and freeze or power off the whole host.
type simHost struct {
	w        *world
	index    int
	name     election.Host
	hardware net.HardwareAddr
	offset   time.Duration
	rate     float64       // simulates drift; 1 is exact
	frozen   time.Duration // the total time for which the host and its clock were frozen

	machine  *machine // nil while there is no process
	boot     uint64   // counts the starts of the process, so that events for an earlier process can be dropped
	asleep   bool     // the process is paused, but the kernel still works
	vanished bool     // the whole host is frozen, like a virtual machine during a migration
	off      bool
	waiting  []func() // the events that the process will handle when it resumes
	wake     uint64   // the ID of the latest timer; earlier timers are ignored

	proxy  bool
	hangs  bool // the proxy runs, but does not respond
	linkUp bool
	kernel map[netip.Addr]simAddress
	watch  []Address
	refuse error // if set, the kernel refuses to add or refresh addresses
	// diesAfterAnnouncing kills the process after its next ARP announcement, before it can send a heartbeat. dying is set in between.
	diesAfterAnnouncing, dying bool
	// linkErr is the error that Link returns.
	linkErr error

	kept   map[string]time.Time // by VIP name: when connection draining ends; survives a restart
	shared map[string][]Holder  // by VIP name: the last list passed to Config.Share
	older  bool                 // simulates a release that cannot forward other hosts' connections

	ungraded bool             // simulates release 0.3, which neither sends nor reads a health grade
	grade    grade.Assessment // survives a restart, because it comes from the separate daemon

	routers simRouters

	state []byte // the last published message
	// The remaining slices are indexed by the other host's index.
	heard []time.Duration // 0 means never
	alive []bool
	quiet []bool   // the other host's heartbeats are overdue
	dead  []uint64 // the boot that is known to have crashed
	// acceptedBoot is the boot whose heartbeats were last accepted.
	believed []uint64

	// heartbeatsTo is false if heartbeats to the other host are blocked. l2To is false if all traffic is blocked, including ARP.
	sessionTo, l2To []bool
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

// start starts a new process, unless one is running or the host is off.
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

// deliver passes an event to the process with the given boot number, and runs a step. A paused process gets the event when it resumes.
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

// step runs the state machine once, and schedules the next step with up to 2 ms of timer jitter.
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

// checkProxy reports the proxy's health to the state machine every 50 ms.
func (h *simHost) checkProxy(boot uint64) {
	if h.boot != boot || h.machine == nil {
		return
	}
	h.give(boot, func(m *machine) { m.setHealth(h.health()) })
	h.w.after(50*time.Millisecond, func() { h.checkProxy(boot) })
}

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

// kill ends the process, but leaves its addresses in the kernel. Hosts that can reach this host detect the crash within 15 ms.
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
				return // the crash cannot be detected if the network has failed or a new process has started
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

// resume ends pause and freeze. since is the time at which the freeze began. As in vip/heartbeat, the timeouts of all other hosts
// restart, so that queued heartbeats are handled before any host is declared dead.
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
	if h.w.chance(0.5) { // in a real process, the timer may fire before the queued events are read
		h.step()
	}
	for _, do := range waiting {
		do()
	}
	if h.machine != nil {
		h.step()
	}
}

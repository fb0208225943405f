package speaker

import (
	"log/slog"
	"net"
	"net/netip"
	"time"

	"headgate/vip/election"
	"headgate/vip/grade"
)

// simHost is one host in the failover simulation of world_test.go. It has a fake kernel, a fake proxy, and a process that runs the real
// state machine for virtual IPs (VIPs).
type simHost struct {
	sim         *simulation
	index       int
	name        election.Host
	mac         net.HardwareAddr
	clockOffset time.Duration
	clockRate   float64       // simulates drift; 1 is exact
	frozenFor   time.Duration // the total time for which the host and its clock were frozen

	machine      *machine // nil while there is no process
	bootNumber   uint64   // the boot number: 1 for the first process, 2 after a restart; events for an earlier process are dropped
	paused       bool     // the process is paused, but the kernel still works
	isFrozen     bool     // the whole host is frozen, like a virtual machine during a migration
	poweredOff   bool
	queuedEvents []func() // the events that the process will handle when it resumes
	timerID      uint64   // the ID of the latest timer; earlier timers are ignored

	proxyUp          bool
	proxyHangs       bool // the proxy runs, but does not respond
	linkUp           bool
	kernelAddresses  map[netip.Addr]simAddress // the addresses that are configured in the fake kernel
	watchedAddresses []Address                 // another machine's announcement of one of these addresses is reported as a conflict
	applyErr         error                     // if set, the kernel refuses to add or refresh addresses
	// A test sets diesAfterAnnouncing to kill the process after its next ARP announcement, before it can send a heartbeat. That announcement
	// sets dying, and step then kills the process.
	diesAfterAnnouncing, dying bool
	// linkErr is the error that the fake kernel returns when the process looks up its network interface.
	linkErr error

	drainDeadlines    map[string]time.Time // by VIP name: when connection draining ends; survives a restart
	ringHolders       map[string][]Holder  // by VIP name: the other hosts that may still have connections, as last reported
	holdersReportedAt time.Duration

	isCutOff bool // no frame reaches the host or leaves it, although it has a carrier
	// flowCopyTime is how long the host needs to copy its flows to a host that it has begun to hear.
	flowCopyTime time.Duration
	probeDelay   time.Duration // how late a busy host reads the responses to its probes
	conflictsWon int

	grade grade.Assessment // survives a restart, because it comes from the separate daemon

	withheld []netip.Addr // at the next start

	routers simRouters // the fake BGP side of this host

	publishedState []byte // the last message that the state machine has published, in encoded form; each heartbeat carries it

	// The remaining slices have one element for each other host.
	lastHeard []time.Duration // when the other host's last heartbeat arrived; 0 means never
	alive     []bool
	wasQuiet  []bool // at the last check, no heartbeat had arrived for 100 ms; after 150 ms the host counts as dead
	// These two hold boot numbers of the other host. This host drops late heartbeats from a process that is known to have crashed
	// (crashedBoot), and from a process that is older than the one that it has last heard (acceptedBoot).
	crashedBoot  []uint64
	acceptedBoot []uint64

	// heartbeatsTo is false if heartbeats to the other host are blocked. l2To is false if all traffic is blocked, including ARP.
	heartbeatsTo, l2To []bool
}

func (h *simHost) running() bool {
	suspended := h.paused || h.isFrozen
	return h.machine != nil && !suspended && !h.poweredOff
}

func (h *simHost) vipState(v VIP) *vipState {
	for _, state := range h.machine.vipStates {
		if state.Name == v.Name {
			return state
		}
	}
	panic("no VIP " + v.Name)
}

// clock returns the time on the host's own monotonic clock, which has its own offset and drift. The clock stands still during a freeze,
// because kernelNow leaves out that time.
func (h *simHost) clock() time.Time {
	elapsed := time.Duration(float64(h.kernelNow()) * h.clockRate)
	return time.Unix(0, 0).Add(h.clockOffset + elapsed)
}

func (h *simHost) start() {
	if h.machine != nil || h.poweredOff {
		return
	}
	h.bootNumber++
	h.queuedEvents = nil
	c := Config{
		Host: h.name, VIPs: h.sim.vips, ExpectedMembers: len(h.sim.hosts) - 1, Timing: h.sim.timing, Kernel: h, Wire: h, Publisher: h,
		Log: slog.New(slog.DiscardHandler), Observe: h.observe, Withheld: h.withheld,
		DrainTime: h.sim.drainTime, DrainDeadlines: h.drainDeadlines,
		OnDrainExtended: func(vip string, d time.Duration) { h.drainDeadlines[vip] = h.clock().Add(d) },
		OnHoldersChange: func(vip string, holders []Holder) { h.ringHolders[vip], h.holdersReportedAt = holders, h.sim.now },
		Grade:           h.grade, Routers: &h.routers, OnServersChange: h.routers.recordServers, Resumed: h.bootNumber > 1,
		FlowsCopiedTo: h.hasCopiedFlowsTo, OnConflictWon: func(string) { h.conflictsWon++ },
	}
	h.routers.routes = nil
	h.routers.firstRoutes = nil
	h.routers.servers = map[string][]Server{}
	clear(h.lastHeard)
	clear(h.alive)
	clear(h.acceptedBoot)
	bootID := uint64(h.index+1)<<32 | h.bootNumber // unique across hosts and restarts
	h.machine = newMachine(c, bootID)
	h.machine.launchProbe = h.simulateProbe
	h.sim.addTrace("%s starts", h.name)
	h.machine.start(h.clock())
	boot := h.bootNumber
	// These loops do not block. They schedule recurring events that send heartbeats and detect silent hosts.
	h.heartbeatLoop(boot)
	h.timeoutLoop(boot)
	h.sim.after(h.sim.randomDuration(time.Millisecond, 60*time.Millisecond), func() { h.checkProxy(boot) })
	h.step()
}

func (h *simHost) hasCopiedFlowsTo(other election.Host) bool {
	return h.clock().Sub(h.machine.members[other].aliveChangedAt) >= h.flowCopyTime
}

// deliver passes an event to the process with the given boot number, and runs a step. A paused process gets the event when it resumes.
func (h *simHost) deliver(boot uint64, do func(m *machine)) {
	switch {
	case h.machine == nil || h.bootNumber != boot || h.poweredOff: // That process has ended, so the event is dropped.
	case h.paused || h.isFrozen:
		const maxQueuedEvents = 1000 // further events are dropped
		if len(h.queuedEvents) < maxQueuedEvents {
			h.queuedEvents = append(h.queuedEvents, func() { h.deliver(boot, do) })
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
		h.sim.addTrace("%s dies after announcing", h.name)
		h.kill()
		h.dying = false
		return
	}
	if h.machine.stopped {
		h.sim.addTrace("%s has stopped", h.name)
		h.kill()
		return
	}
	// Like the real process, sleep for at most maxSleep. The host's clock drifts, so convert the wait into simulated time.
	waitOnOwnClock := min(next.Sub(h.clock()), maxSleep)
	jitter := h.sim.randomDuration(0, 2*time.Millisecond)
	wait := time.Duration(float64(waitOnOwnClock)/h.clockRate) + jitter
	boot := h.bootNumber
	// The timer does nothing if a later step has replaced it, or if its process has ended.
	var newTimerID uint64
	newTimerID = h.sim.after(max(wait, time.Microsecond), func() {
		if h.timerID == newTimerID && h.bootNumber == boot && h.running() {
			h.step()
		}
	})
	h.timerID = newTimerID
}

func (h *simHost) checkProxy(boot uint64) {
	if h.bootNumber != boot || h.machine == nil {
		return
	}
	h.deliver(boot, func(m *machine) { m.setHealth(h.health()) })
	h.sim.after(50*time.Millisecond, func() { h.checkProxy(boot) })
}

func (h *simHost) proxyServes() bool { return h.proxyUp && !h.proxyHangs }

func (h *simHost) health() Health {
	health := Health{Ready: h.proxyServes(), Reason: "simulated"}
	switch {
	case !h.proxyUp:
		health.Cause = ProxyDead
	case h.proxyHangs:
		health.Cause = ProxyUnresponsive
	}
	return health
}

// kill ends the process, but leaves its addresses in the kernel. Hosts that can reach this host detect the crash within 15 ms.
func (h *simHost) kill() {
	if h.machine == nil {
		return
	}
	boot := h.bootNumber
	h.machine = nil
	h.paused = false
	h.publishedState = nil
	// Hosts learn of a crash when this host's kernel refuses their heartbeat connection. So notify each host that can exchange heartbeats with
	// this one. A frozen kernel refuses nothing, so nobody notices a crash during a freeze.
	for _, other := range h.sim.hosts {
		if other == h || h.isFrozen {
			continue
		}
		heartbeatsFlow := h.heartbeatsTo[other.index] && other.heartbeatsTo[h.index]
		if !h.reaches(other) || !other.reaches(h) || !heartbeatsFlow {
			continue
		}
		h.sim.after(h.sim.randomDuration(5*time.Millisecond, 15*time.Millisecond), func() {
			restarted := h.bootNumber != boot && h.machine != nil
			if !h.reaches(other) || !other.reaches(h) || restarted {
				return // the crash cannot be detected if the network has failed or a new process has started
			}
			other.deliver(other.bootNumber, func(m *machine) {
				if other.crashedBoot[h.index] == boot || !other.alive[h.index] {
					return // the other host already knows
				}
				other.crashedBoot[h.index] = boot
				other.alive[h.index] = false
				m.handleMemberEvent(other.clock(), MemberEvent{Host: h.name, Kind: MemberCrashed, Reason: "connection refused"})
			})
		})
	}
}

func (h *simHost) powerOff() {
	h.poweredOff = true
	h.machine = nil
	h.paused = false
	h.isFrozen = false
	h.publishedState = nil
	h.kernelAddresses = map[netip.Addr]simAddress{}
	clear(h.drainDeadlines)
}

func (h *simHost) pause() { h.paused = h.machine != nil }

func (h *simHost) freeze() { h.isFrozen = !h.poweredOff }

// resume ends a pause or a freeze. frozenSince is the time at which the freeze began, and is ignored after a pause. As in vip/heartbeat,
// this host restarts its timeouts for all other hosts, so that it handles the queued heartbeats before it declares any host dead.
func (h *simHost) resume(frozenSince time.Duration) {
	if !h.paused && !h.isFrozen {
		return
	}
	if h.isFrozen {
		h.frozenFor += h.sim.now - frozenSince
	}
	h.paused, h.isFrozen = false, false
	if h.machine == nil {
		return
	}
	for i := range h.lastHeard {
		h.lastHeard[i] = h.sim.now
	}
	waiting := h.queuedEvents
	h.queuedEvents = nil
	if h.sim.chance(0.5) { // in a real process, the timer may fire before the queued events are read
		h.step()
	}
	for _, do := range waiting {
		do()
	}
	if h.machine != nil {
		h.step()
	}
}

package speaker

import (
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"headgate/test/kit/seed"
	"headgate/vip/election"
	"headgate/vip/grade"
)

// These tests inject random faults into a simulated group of hosts that share virtual IPs (VIPs). A schedule is one seeded sequence of
// faults.

// defaultSchedules is the number of schedules per test. HEADGATE_TEST_SCHEDULES overrides it.
const defaultSchedules = 30

func seedRange(t *testing.T) (first, n uint64) {
	t.Helper()
	n = defaultSchedules
	if testing.Short() {
		n /= 5
	}
	if more := os.Getenv("HEADGATE_TEST_SCHEDULES"); more != "" {
		var err error
		if n, err = strconv.ParseUint(more, 10, 64); err != nil {
			t.Fatal(err)
		}
	}
	return seed.Of(t), n
}

// fault is an event that a test can inject: a failure, a repair or a command. It affects the host h. Events that involve a second
// host, such as a partition, also use other.
type fault struct {
	name string
	do   func(sim *simulation, h, other *simHost)
}

func faults() []fault {
	onHost := func(f func(h *simHost)) func(*simulation, *simHost, *simHost) {
		return func(_ *simulation, h, _ *simHost) { f(h) }
	}
	return []fault{
		{"kill", onHost(func(h *simHost) { h.kill() })},
		{"kill both", onHost(func(h *simHost) { h.kill(); h.proxyUp = false })},
		{"kill and start", func(sim *simulation, h, _ *simHost) {
			h.kill()
			sim.after(sim.randomDuration(0, 3*time.Second), h.start)
		}},
		{"start", onHost(func(h *simHost) { h.poweredOff = false; h.start() })},
		{"power off", onHost(func(h *simHost) { h.powerOff() })},
		{"proxy dies", onHost(func(h *simHost) { h.proxyUp = false })},
		{"proxy is back", onHost(func(h *simHost) { h.proxyUp = true })},
		{"proxy hangs", onHost(func(h *simHost) { h.proxyHangs = true })},
		{"proxy goes on", onHost(func(h *simHost) { h.proxyHangs = false })},
		{"all proxies hang", func(sim *simulation, _, _ *simHost) {
			for _, h := range sim.hosts {
				h.proxyHangs = true
				sim.after(sim.randomDuration(0, 2*time.Second), func() { h.proxyHangs = false })
			}
		}},
		{"proxy flaps", func(sim *simulation, h, _ *simHost) { // schedules three failures and three recoveries
			for i := range 6 {
				sim.after(time.Duration(i)*sim.randomDuration(20*time.Millisecond, 200*time.Millisecond), func() { h.proxyUp = i%2 == 1 })
			}
		}},
		{"link down", onHost(func(h *simHost) { h.setLinkUp(false) })},
		{"link up", onHost(func(h *simHost) { h.setLinkUp(true) })},
		{"link flaps", func(sim *simulation, h, _ *simHost) {
			for i := range 4 {
				sim.after(time.Duration(i)*sim.randomDuration(20*time.Millisecond, 300*time.Millisecond), func() { h.setLinkUp(i%2 == 1) })
			}
		}},
		{"sleep", func(sim *simulation, h, _ *simHost) {
			begin := sim.now
			h.pause()
			sim.after(sim.randomDuration(10*time.Millisecond, 5*time.Second), func() { h.resume(begin) })
		}},
		{"vanish", func(sim *simulation, h, _ *simHost) {
			if h.isFrozen {
				return
			}
			begin := sim.now
			h.freeze()
			sim.after(sim.randomDuration(10*time.Millisecond, 5*time.Second), func() { h.resume(begin) })
		}},
		{"cut sessions", func(_ *simulation, h, other *simHost) {
			h.heartbeatsTo[other.index], other.heartbeatsTo[h.index] = false, false
		}},
		{"cut one way", func(_ *simulation, h, other *simHost) { h.heartbeatsTo[other.index] = false }},
		{"cut all", func(_ *simulation, h, other *simHost) { h.l2To[other.index], other.l2To[h.index] = false, false }},
		{"cut all one way", func(_ *simulation, h, other *simHost) { h.l2To[other.index] = false }},
		{"isolate", func(sim *simulation, h, _ *simHost) {
			for _, other := range sim.hosts {
				h.l2To[other.index], other.l2To[h.index] = false, false
			}
		}},
		{"stop receiving", func(sim *simulation, h, _ *simHost) {
			h.stopReceiving()
			h.setFaults(grade.NodesUnreachable, grade.SourceUnreadable)
			sim.run(sim.randomDuration(0, 2*deafOwnerPatience))
		}},
		{"heal", func(sim *simulation, _, _ *simHost) { sim.healNetwork() }},
		{"loss", func(sim *simulation, _, _ *simHost) {
			sim.lossProbability = 0.2 * sim.rand.Float64()
			sim.duplicateProbability = 0.3 * sim.rand.Float64()
		}},
		{"delay", func(sim *simulation, _, _ *simHost) {
			sim.maxDelay = sim.randomDuration(time.Millisecond, 60*time.Millisecond)
		}},
		{"drain", onHost(func(h *simHost) { h.command(func(m *machine) { m.drainedByAdmin = true }) })},
		{"undrain", onHost(func(h *simHost) { h.command(func(m *machine) { m.undrain() }) })},
		{"lose the nodes", onHost(func(h *simHost) { h.setFaults(grade.NodesUnreachable) })},
		{"become stale", onHost(func(h *simHost) { h.setFaults(grade.SourceUnreadable) })},
		{"become current", onHost(func(h *simHost) { h.setFaults() })},
		{"stop", onHost(func(h *simHost) { h.command(func(m *machine) { m.stop(h.clock()) }) })},
		{"move", func(sim *simulation, h, other *simHost) {
			h.command(func(m *machine) { _ = m.move(h.clock(), sim.vips[sim.rand.IntN(len(sim.vips))].Name, other.name) })
		}},
		{"release", func(sim *simulation, h, _ *simHost) {
			h.command(func(m *machine) { _ = m.release(sim.vips[sim.rand.IntN(len(sim.vips))].Name) })
		}},
		{"forged announcement", func(sim *simulation, h, _ *simHost) {
			for _, v := range sim.vips {
				h.receiveAnnouncement(Conflict{v.Addresses[0].IP, net.HardwareAddr{0xaa, 1, 2, 3, 4, 5}})
			}
		}},
		{"announcement forged for a peer", func(sim *simulation, h, other *simHost) {
			for _, v := range sim.vips {
				h.receiveAnnouncement(Conflict{v.Addresses[0].IP, other.mac})
			}
		}},
		{"address deleted", func(sim *simulation, h, _ *simHost) {
			clear(h.kernelAddresses)
			h.command(func(m *machine) { m.kernelChanged() })
		}},
		{"kernel refuses", func(sim *simulation, h, _ *simHost) {
			h.applyErr = errNoLink
			sim.after(sim.randomDuration(time.Millisecond, 3*time.Second), func() { h.applyErr = nil })
		}},
	}
}

func (h *simHost) setLinkUp(up bool) {
	h.linkUp = up
	h.command(func(m *machine) { m.kernelChanged() })
}

// command calls do on the state machine of the host's current VIP process, and then runs a step. If that process is paused, the call
// happens when it resumes.
func (h *simHost) command(do func(m *machine)) { h.deliver(h.bootNumber, do) }

func (s *simulation) healNetwork() {
	s.lossProbability = 0
	s.duplicateProbability = 0
	s.maxDelay = 2 * time.Millisecond
	for _, h := range s.hosts {
		for i := range s.hosts {
			h.heartbeatsTo[i], h.l2To[i] = true, true
		}
		h.isCutOff = false
		if !h.linkUp {
			h.setLinkUp(true)
		}
	}
}

func (s *simulation) repair() {
	s.addTrace("repair")
	s.healNetwork()
	for _, h := range s.hosts {
		h.applyErr = nil
		if h.paused || h.isFrozen {
			h.resume(s.now)
		}
		h.poweredOff = false
		h.proxyUp = true
		h.proxyHangs = false
		h.start()
		h.command(func(m *machine) { m.undrain() })
		h.setFaults()
	}
}

// wantRecovery repairs all faults, and checks that the group converges and then stays stable.
func (s *simulation) wantRecovery() {
	s.t.Helper()
	s.repair()
	s.run(4 * time.Second)
	s.repair() // a host that was still stopping must be started again
	// A host whose health grade has recovered may have to wait up to maxRecoveryDelay before it can take its VIPs back.
	s.runUntil("the group converges", time.Minute+maxRecoveryDelay, s.isConverged)
	s.run(time.Second)
	s.wantStable(5 * time.Second)
	if !s.isConverged() {
		s.fail("the group did not stay converged")
	}
}

// isConverged reports whether each VIP has one owner, and no other host has its address. Normally, the owner must also be the host that
// wins an election among healthy hosts. Any owner will do if preemption is off, or if the administrator has moved the VIP and so pinned it
// to its owner.
func (s *simulation) isConverged() bool {
	for _, v := range s.vips {
		owners := s.owners(v)
		if len(owners) != 1 || !slices.Equal(owners, s.kernelHolders(v)) {
			return false
		}
		if v.NoPreempt || s.host(owners[0]).vipState(v).pin.isSet {
			continue
		}
		var candidates []election.Candidate
		for _, h := range s.hosts {
			candidates = append(candidates, election.Candidate{Host: h.name, Ready: true, Settled: true})
		}
		const noCurrentOwner = ""
		if owners[0] != election.Owner(election.Policy{VIP: v.Name}, candidates, noCurrentOwner) {
			return false
		}
	}
	return true
}

func TestRandomSchedules(t *testing.T) {
	first, n := seedRange(t)
	// longestSplit holds the longest time for which a VIP had two owners. There is one entry for owners that could exchange heartbeats, and
	// one for owners that could reach each other by ARP.
	longestSplit := map[string]time.Duration{}
	for seed := first; seed < first+n; seed++ {
		ok := t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			sim := randomSimulation(t, seed)
			all := faults()
			for range 5 + sim.rand.IntN(25) {
				sim.run(sim.randomDuration(0, 2*time.Second))
				h := sim.hosts[sim.rand.IntN(len(sim.hosts))]
				// The second host is the next one or the one after that, but never h itself.
				other := sim.hostAfter(h)
				if sim.chance(0.5) {
					other = sim.hostAfter(other)
				}
				if other == h {
					other = sim.hostAfter(h)
				}
				f := all[sim.rand.IntN(len(all))]
				sim.addTrace("%s: %s (%s)", f.name, h.name, other.name)
				f.do(sim, h, other)
			}
			sim.wantRecovery()
			for kind, d := range sim.longestSplit {
				longestSplit[kind] = max(longestSplit[kind], d)
			}
		})
		if !ok {
			t.Fatalf("HEADGATE_TEST_SEED=%d begins with this schedule", seed)
		}
	}
	t.Logf("%d schedules; two owners at most for %v", n, longestSplit)
}

// TestAlwaysAnOwner injects only proxy failures and restarts of VIP processes, while hosts and network stay healthy. Each VIP must be
// configured on some host at all times.
func TestAlwaysAnOwner(t *testing.T) {
	first, n := seedRange(t)
	for seed := first; seed < first+n; seed++ {
		ok := t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			sim := randomSimulation(t, seed)
			for _, h := range sim.hosts {
				h.start()
			}
			sim.runUntil("one owner each", 2*time.Second, sim.oneOwnerEach)
			sim.run(2 * time.Second)
			names := []string{"proxy dies", "proxy is back", "proxy flaps", "proxy hangs", "proxy goes on", "all proxies hang"}
			proxyFaults := slices.DeleteFunc(faults(), func(f fault) bool { return !slices.Contains(names, f.name) })
			for range 20 {
				h := sim.hosts[sim.rand.IntN(len(sim.hosts))]
				f := proxyFaults[sim.rand.IntN(len(proxyFaults))]
				if sim.chance(0.2) {
					f = fault{"killed and started", func(sim *simulation, h, _ *simHost) {
						h.kill()
						sim.run(sim.randomDuration(0, time.Second))
						sim.wantAllVIPsHeld()
						h.start()
						sim.run(time.Second)
					}}
				}
				sim.addTrace("%s: %s", f.name, h.name)
				f.do(sim, h, sim.hostAfter(h))
				end := sim.now + sim.randomDuration(0, 4*time.Second)
				for sim.now < end {
					sim.wantAllVIPsHeld()
					sim.run(5 * time.Millisecond)
				}
			}
			sim.wantRecovery()
		})
		if !ok {
			t.Fatalf("HEADGATE_TEST_SEED=%d begins with this schedule", seed)
		}
	}
}

func (s *simulation) wantAllVIPsHeld() {
	s.t.Helper()
	for _, v := range s.vips {
		if len(s.kernelHolders(v)) == 0 {
			s.fail("%s has no holder", v.Name)
		}
	}
}

func randomSimulation(t *testing.T, seed uint64) *simulation {
	r := rand.New(rand.NewPCG(seed, 1))
	options := [][]func(*VIP){nil, {noPreempt}, {preemptAfter(time.Second)}}
	vips := []VIP{newVIP("192.0.2.10", options[r.IntN(3)]...)}
	if r.IntN(2) == 0 {
		vips = append(vips, newVIP("192.0.2.11", options[r.IntN(3)]...), newVIP("2001:db8::12"))
	}
	hostCount := 2 + r.IntN(3)
	sim := newSimulation(t, seed, hostCount, vips...)
	for _, h := range sim.hosts {
		sim.after(sim.randomDuration(0, 500*time.Millisecond), h.start)
	}
	return sim
}

// TestEveryPairOfFaults injects ordered pairs of faults, each in eight variants (see runFaultPair). To save time, it normally runs one
// variant of every third pair. If HEADGATE_TEST_SCHEDULES is set, it runs all variants of all pairs.
func TestEveryPairOfFaults(t *testing.T) {
	const variants = 8
	runAll := os.Getenv("HEADGATE_TEST_SCHEDULES") != ""
	for i, firstFault := range faults() {
		t.Run(firstFault.name, func(t *testing.T) {
			for j, secondFault := range faults() {
				for seedOffset := range variants {
					// The formula picks a different offset from pair to pair, so that the sampled pairs cover all variants.
					isSampled := (i+j)%3 == 0 && seedOffset == (i*7+j)%variants
					if runAll || isSampled {
						// Eight consecutive seeds cover all eight variants.
						uniqueSeed := uint64(i*1000 + j*10 + seedOffset)
						runFaultPair(t, uniqueSeed, firstFault, secondFault)
					}
				}
			}
		})
	}
}

// runFaultPair injects firstFault and then secondFault. The lowest three bits of the seed select the variant: two or three hosts, whether
// the first fault hits the owner or another host, and a short or long delay before the second fault.
func runFaultPair(t *testing.T, seed uint64, firstFault, secondFault fault) {
	t.Helper()
	hostCount := 2 + int(seed%2)
	hitsBackup := seed&2 != 0
	hasLongDelay := seed&4 != 0
	sim := newSimulation(t, seed, hostCount, newVIP("192.0.2.10"))
	for _, h := range sim.hosts {
		h.start()
	}
	sim.runUntil("an owner", time.Second, sim.oneOwnerEach)
	sim.run(time.Second)
	victim := sim.owner()
	if hitsBackup {
		victim = sim.hostAfter(victim)
	}
	sim.addTrace("%s: %s", firstFault.name, victim.name)
	firstFault.do(sim, victim, sim.hostAfter(victim))
	delay := 15 * time.Millisecond
	if hasLongDelay {
		delay = 700 * time.Millisecond
	}
	sim.run(delay)
	victim = sim.hosts[sim.rand.IntN(len(sim.hosts))]
	sim.addTrace("%s: %s", secondFault.name, victim.name)
	secondFault.do(sim, victim, sim.hostAfter(victim))
	sim.run(4 * time.Second)
	sim.wantRecovery()
}

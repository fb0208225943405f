package speaker

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"headgate/vip/grade"
)

// These tests simulate hosts that share a virtual IP (VIP), and check how their health moves it. A "fact" is a fault that lowers a
// host's health grade from current (healthy) to impaired, stale or down:
//
//   - Disk (the disk is full) makes it impaired.
//   - Source (the cluster cannot be read), Starting and NoDaemon make it stale.
//   - Network (most nodes are unreachable) makes it down.
//
// Time is simulated. runUntil takes a description, a timeout and a condition. wantStable(d) checks that no VIP changes state for d,
// and wantStableAfter(wait, d) waits first.

// setFaults replaces the host's faults, so a call without arguments makes it healthy. Release 0.3 knows only the fact Network.
func (h *simHost) has(facts ...grade.Fact) {
	a := grade.Healthy()
	for _, fact := range facts {
		if !h.ungraded || fact == grade.Network {
			a = a.With(fact, "")
		}
	}
	h.w.note("%s is %s", h.name, a)
	h.grade = a
	h.command(func(m *machine) { m.setGrade(h.clock(), a) })
}

// withoutGrade returns a message as release 0.3 writes and understands it.
func (w *world) withoutGrade(state []byte) []byte {
	m, err := decode(state)
	if err != nil {
		return state
	}
	m.Graded = false
	return m.encode()
}

// serving lists the hosts that get the traffic of the first VIP.
func (w *world) serving() (hosts []*simHost) {
	for _, h := range w.hosts {
		if h.serves(w.vips[0]) {
			hosts = append(hosts, h)
		}
	}
	return hosts
}

func (w *world) servedBy(hosts ...*simHost) func() bool {
	return func() bool { return slices.Equal(w.serving(), hosts) }
}

// servedWithout returns the condition that the first VIP is served, but not by h.
func (w *world) avoids(h *simHost) func() bool {
	return func() bool { return len(w.serving()) > 0 && !h.serves(w.vips[0]) }
}

// gradedGroup starts a group with one VIP. The hosts with the indexes in ungraded run release 0.3.
func gradedGroup(t *testing.T, hosts int, v VIP, ungraded ...int) *world {
	w := newWorld(t, 1, hosts, v)
	for i, h := range w.hosts {
		h.ungraded = slices.Contains(ungraded, i)
		h.start()
	}
	w.run(3 * time.Second)
	clear(w.gaps)
	return w
}

func inEachMode(t *testing.T, test func(t *testing.T, v VIP)) {
	for name, mode := range map[string]Mode{"ARP": ByARP, "BGP": ByOwner, "ECMP": ByAll} {
		t.Run(name, func(t *testing.T) { test(t, vip("192.0.2.10", by(mode))) })
	}
}

func TestWorseHostHandsOverAndReturns(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		for _, fact := range []grade.Fact{grade.Source, grade.Disk, grade.Network} {
			w := gradedGroup(t, 2, v)
			before := w.serving()
			faulty := before[0]
			faulty.has(fact)
			w.until("the healthy host serves alone", 6*time.Second, w.avoids(faulty))
			if own, seen := faulty.machine.assessment(), w.other(faulty).machine.members[faulty.name].assessment(); !own.Equal(seen) {
				w.fail("the host says %q, and its partner shows %q", own, seen)
			}
			w.quietAfter(time.Second, 5*time.Second)
			faulty.has()
			w.quiet(9 * time.Second)
			w.until("the recovered host is back", 3*time.Second, w.servedBy(before...))
			w.noGap()
		}
	})
}

func TestGradeOverridesPreemptSettings(t *testing.T) {
	for _, option := range []func(*VIP){noPreempt, preemptAfter(time.Hour), func(v *VIP) { v.Priority = 1 }} {
		w := settled(t, 2, vip("192.0.2.10", option))
		first := w.owner()
		first.has(grade.Source)
		w.until("the healthy host owns it", 6*time.Second, w.ownedBy(w.other(first)))
	}
}

// An outage of the API server makes all hosts stale. They notice its beginning and its end at different times.
func TestCommonFaultMovesNothing(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		for _, ungraded := range [][]int{nil, {0}, {1}, {2}, {0, 1}} {
			for first := range 3 {
				w := gradedGroup(t, 3, v, ungraded...)
				for i, h := range w.hosts {
					delay := time.Duration((first+i)%3) * 2250 * time.Millisecond
					w.after(delay, func() { h.has(grade.Source) })
					w.after(20*time.Second-delay, func() { h.has() })
				}
				w.quiet(33 * time.Second)
			}
		}
	})
}

func TestNothingMovesBackToAHostThatIsNoBetter(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		w := gradedGroup(t, 2, v)
		first := w.serving()[0]
		first.has(grade.Source)
		w.until("a handover", 6*time.Second, w.avoids(first))
		w.run(time.Second)
		w.other(first).has(grade.Source)
		w.quiet(15 * time.Second)
		w.other(first).powerOff()
		w.until("a stale host is better than none", time.Second, w.servedBy(first))
	})
}

func TestBootingHostWaitsForItsFirstSync(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		for _, partner := range []string{"current", "stale", "0.3"} {
			w := gradedGroup(t, 2, v)
			before := w.serving()
			h := before[0]
			other := w.other(h)
			other.ungraded = partner == "0.3"
			other.command(func(m *machine) { m.published = nil }) // makes the partner publish again, in the format of its release
			h.powerOff()
			w.run(2 * time.Second)
			if partner == "stale" {
				other.has(grade.Source)
			}
			h.has(grade.NoDaemon)
			h.off = false
			h.start()
			w.after(2*time.Second, func() { h.has(grade.Starting) })
			for end := w.now + 10*time.Second; w.now < end; w.run(10 * time.Millisecond) {
				if !w.servedBy(other)() {
					w.fail("beside a host that is %s, a booting host serves", partner)
				}
			}
			h.has()
			w.until("the host serves after its first sync", 6*time.Second, func() bool { return h.serves(v) })
		}
	})
}

func TestBootingHostsServeIfNobodyElseCan(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		w := newWorld(t, 1, 2, v)
		for _, h := range w.hosts {
			h.has(grade.Starting, grade.Source)
			h.start()
		}
		w.until("the last known state is served", time.Second, func() bool { return len(w.serving()) > 0 })
		w.quietAfter(time.Second, 10*time.Second)
	})
}

// A host that is still preparing, for example by opening a port, keeps the VIPs that it has, but takes none back.
func TestHostThatOpensPortsTakesNothingAndKeepsAll(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		w := gradedGroup(t, 2, v)
		before := w.serving()
		h := before[0]
		h.command(func(m *machine) { m.preparing = true })
		w.quiet(8 * time.Second)
		h.drain()
		w.run(time.Second)
		h.command(func(m *machine) { m.undrain() })
		w.quiet(2 * time.Second)
		h.command(func(m *machine) { m.preparing = false })
		w.until("the host is back", time.Second, w.servedBy(before...))
	})
}

// A fault of 4 s is too short to move the VIP. After a longer fault, the host waits 10 s before it takes the VIP back, and 20 s after
// the next fault. So a host that stays healthy for only 15 s at a time gets the VIP back only once.
func TestFlappingFaultIsDamped(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		w := gradedGroup(t, 2, v)
		h := w.serving()[0]
		flap := func(times int, bad, good time.Duration) (departures int) {
			for range times {
				served := h.serves(v)
				h.has(grade.Source)
				w.run(bad)
				if served && !h.serves(v) {
					departures++
				}
				h.has()
				w.run(good)
			}
			return departures
		}
		if n := flap(3, 4*time.Second, time.Second); n != 0 {
			w.fail("short faults caused %d moves", n)
		}
		if n := flap(6, 8*time.Second, 15*time.Second); n != 2 {
			w.fail("the host handed over %d times, want 2: after that it must wait for longer than it stays healthy", n)
		}
		w.noGap()
	})
}

func TestImpairmentLeavesHalfOfAnECMPGroup(t *testing.T) {
	for hosts := 2; hosts <= 5; hosts++ {
		for impaired := 1; impaired <= hosts; impaired++ {
			for _, ungraded := range [][]int{nil, {hosts - 1}} {
				t.Run(fmt.Sprintf("%d of %d, ungraded %v", impaired, hosts, ungraded), func(t *testing.T) {
					w := gradedGroup(t, hosts, vip("192.0.2.10", by(ByAll)), ungraded...)
					for _, h := range w.hosts[:impaired] {
						h.has(grade.Disk)
					}
					for end := w.now + 8*time.Second; w.now < end; w.run(20 * time.Millisecond) {
						if n := len(w.serving()); 2*n < hosts {
							w.fail("only %d hosts announce", n)
						}
					}
					want := hosts - min(impaired, hosts/2)
					if impaired == hosts {
						want = hosts
					}
					if got := len(w.serving()); ungraded == nil && got != want {
						w.fail("%d hosts announce, want %d", got, want)
					}
				})
			}
		}
	}
}

func TestStaleHostsAllLeaveAnECMPGroup(t *testing.T) {
	w := gradedGroup(t, 4, vip("192.0.2.10", by(ByAll)))
	for _, h := range w.hosts[1:] {
		h.has(grade.Source)
	}
	w.until("only the current host announces", 6*time.Second, w.servedBy(w.hosts[0]))
}

func TestLostNodesMoveVIPsBetweenReleases(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		for ungraded := range 2 {
			w := gradedGroup(t, 2, v, ungraded)
			first := w.serving()[0]
			first.has(grade.Network)
			w.until("the other host serves alone", 3*time.Second, w.avoids(first))
		}
	})
}

// A host that cannot fully serve a VIP (it is "impeded") must not get the VIP back, even from a stale host.
func TestNoVIPGoesToAHostThatCannotServeIt(t *testing.T) {
	w := settled(t, 2, vip("192.0.2.10"))
	first := w.owner()
	second := w.other(first)
	first.command(func(m *machine) { m.setImpeded([]string{"192.0.2.10"}) })
	w.until("an impeded VIP moves at once", 100*time.Millisecond, w.ownedBy(second))
	second.has(grade.Source)
	w.quietAfter(time.Second, 8*time.Second)
	w.until("it stays", 0, w.ownedBy(second))
}

func TestAdministratorOverridesTheGrade(t *testing.T) {
	w := settled(t, 2, vip("192.0.2.10"))
	first := w.owner()
	second := w.other(first)
	first.has(grade.Source)
	w.until("a handover", 6*time.Second, w.ownedBy(second))
	second.command(func(m *machine) { _ = m.move(second.clock(), "192.0.2.10", first.name) })
	w.until("the move", time.Second, w.ownedBy(first))
	w.quiet(8 * time.Second)
	first.has(grade.Source, grade.Network)
	w.until("a worse grade counts again", 3*time.Second, w.ownedBy(second))
	second.drain()
	w.until("a drained host gives way to any other", time.Second, w.ownedBy(first))
	w.quiet(8 * time.Second)
}

package speaker

import (
	"container/heap"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"headgate/vip/election"
)

// simulation is a discrete-event simulation of hosts that share virtual IPs (VIPs). Each host runs the real state machine, with a fake
// kernel, network and clock. All randomness comes from one seed, so that a run can be repeated.
type simulation struct {
	t      *testing.T
	rand   *rand.Rand
	now    time.Duration
	queue  eventQueue
	serial uint64 // the ID of the last scheduled event
	hosts  []*simHost
	vips   []VIP
	timing Timing
	// drainTime is how long a host drains the connections of a VIP that it has handed over.
	drainTime time.Duration

	lossProbability, duplicateProbability float64                 // the probabilities that a packet is lost or duplicated
	maxDelay                              time.Duration           // the longest delay of a heartbeat
	usedByForeignMachine                  map[netip.Addr]bool     // the addresses that a machine outside the group uses
	arpCache                              map[netip.Addr]*simHost // a client's ARP cache: the host that last announced each address
	trace                                 []string                // the log of events, which is printed if the test fails
	transitions                           int                     // counts the state changes of all VIPs on all hosts
	lastChange                            time.Duration           // the time of the last of those changes

	afterEachEvent func() // a further invariant, or nil

	// These fields track split brains, in which two hosts own the same VIP, and outages, in which no host serves a VIP.
	splitWithHeartbeats map[ownerPair]time.Duration // when two hosts that exchange heartbeats began to own the same VIP
	splitOnSameLink     map[ownerPair]time.Duration // the same for two hosts that can reach each other by ARP
	longestSplit        map[string]time.Duration    // the longest split brain of each of these two kinds
	longestOutage       map[string]time.Duration    // by VIP name: the longest time in which no host served it
	outageStart         map[string]time.Duration    // by VIP name: when the current outage began
}

type event struct {
	at     time.Duration
	serial uint64
	do     func()
}

// eventQueue is a heap of events, ordered by time and then by the order in which they were scheduled.
type eventQueue []event

func (e eventQueue) Len() int { return len(e) }
func (e eventQueue) Less(i, j int) bool {
	if e[i].at != e[j].at {
		return e[i].at < e[j].at
	}
	return e[i].serial < e[j].serial
}
func (e eventQueue) Swap(i, j int) { e[i], e[j] = e[j], e[i] }
func (e *eventQueue) Push(x any)   { *e = append(*e, x.(event)) }
func (e *eventQueue) Pop() any {
	last := (*e)[len(*e)-1]
	*e = (*e)[:len(*e)-1]
	return last
}

// newSimulation creates healthy, fully connected hosts, but does not start them. Their clocks differ, and drift by up to 2%.
func newSimulation(t *testing.T, seed uint64, hosts int, vips ...VIP) *simulation {
	sim := &simulation{
		t: t, rand: rand.New(rand.NewPCG(seed, 42)), vips: vips, maxDelay: 2 * time.Millisecond,
		usedByForeignMachine: map[netip.Addr]bool{}, arpCache: map[netip.Addr]*simHost{}, splitWithHeartbeats: map[ownerPair]time.Duration{},
		splitOnSameLink: map[ownerPair]time.Duration{},
		longestSplit:    map[string]time.Duration{}, longestOutage: map[string]time.Duration{}, outageStart: map[string]time.Duration{},
		timing: Timing{}.WithDefaults(), drainTime: time.Minute,
	}
	for i := range hosts {
		h := &simHost{
			sim:         sim,
			index:       i,
			name:        election.Host(fmt.Sprintf("edge%d", i+1)),
			mac:         net.HardwareAddr{2, 0, 0, 0, 0, byte(i + 1)},
			clockOffset: time.Duration(sim.rand.Int64N(int64(time.Hour))),
			clockRate:   0.98 + 0.04*sim.rand.Float64(),
			proxyUp:     true,
			linkUp:      true,

			kernelAddresses: map[netip.Addr]simAddress{},
			drainDeadlines:  map[string]time.Time{},
			ringHolders:     map[string][]Holder{},

			lastHeard:    make([]time.Duration, hosts),
			alive:        make([]bool, hosts),
			wasQuiet:     make([]bool, hosts),
			crashedBoot:  make([]uint64, hosts),
			acceptedBoot: make([]uint64, hosts),
		}
		h.routers.host = h
		for range hosts {
			h.heartbeatsTo = append(h.heartbeatsTo, true)
			h.l2To = append(h.l2To, true)
		}
		sim.hosts = append(sim.hosts, h)
	}
	return sim
}

func (s *simulation) after(d time.Duration, do func()) uint64 {
	s.serial++
	heap.Push(&s.queue, event{at: s.now + d, serial: s.serial, do: do})
	return s.serial
}

// randomDuration returns a duration from low to high, inclusive.
func (s *simulation) randomDuration(low, high time.Duration) time.Duration {
	return low + time.Duration(s.rand.Int64N(int64(high-low)+1))
}

func (s *simulation) chance(p float64) bool { return p > 0 && s.rand.Float64() < p }

// run advances the simulation by d, and checks the invariants after each event.
func (s *simulation) run(d time.Duration) {
	end := s.now + d
	for len(s.queue) > 0 && s.queue[0].at <= end {
		e := heap.Pop(&s.queue).(event)
		s.now = e.at
		e.do()
		s.checkInvariants()
	}
	s.now = end
	s.checkInvariants()
}

func (s *simulation) runUntil(description string, timeout time.Duration, condition func() bool) time.Duration {
	s.t.Helper()
	begin := s.now
	for !condition() {
		if len(s.queue) == 0 || s.queue[0].at > begin+timeout {
			s.fail("%s: not within %s", description, timeout)
		}
		s.run(s.queue[0].at - s.now)
	}
	return s.now - begin
}

func (s *simulation) addTrace(format string, args ...any) {
	s.trace = append(s.trace, fmt.Sprintf("%9.3fs  ", s.now.Seconds())+fmt.Sprintf(format, args...))
}

func (s *simulation) fail(format string, args ...any) {
	s.t.Helper()
	lastLines := s.trace[max(0, len(s.trace)-80):]
	s.t.Fatalf("at %.3fs: %s\n%s", s.now.Seconds(), fmt.Sprintf(format, args...), strings.Join(lastLines, "\n"))
}

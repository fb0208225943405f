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

// The world is a simulation of hosts, their kernels and their network on one clock. The speakers in it are the real
// machine; a seed makes every run of it the same again.

type world struct {
	t      *testing.T
	rand   *rand.Rand
	now    time.Duration
	queue  events
	serial uint64
	hosts  []*simHost
	vips   []VIP
	timing Timing
	// keepFlows is how long connections go on at a host that gave a VIP away.
	keepFlows time.Duration

	loss, duplicates float64
	slowest          time.Duration           // of a message
	foreign          map[netip.Addr]bool     // addresses that a machine that is not one of our hosts has
	cache            map[netip.Addr]*simHost // of a client: who announced the address last
	trace            []string
	transitions      int
	lastChange       time.Duration

	together map[couple]time.Duration // owners that hear each other → since when
	shadowed map[couple]time.Duration // owners that share only the L2 → since when
	longest  map[string]time.Duration // of the two
	gaps     map[string]time.Duration // VIP → longest time without a reachable owner
	gapFrom  map[string]time.Duration
}

type event struct {
	at     time.Duration
	serial uint64
	do     func()
}

type events []event

func (e events) Len() int { return len(e) }
func (e events) Less(i, j int) bool {
	return e[i].at < e[j].at || e[i].at == e[j].at && e[i].serial < e[j].serial
}
func (e events) Swap(i, j int) { e[i], e[j] = e[j], e[i] }
func (e *events) Push(x any)   { *e = append(*e, x.(event)) } //nolint:forcetypeassert // only events are pushed
func (e *events) Pop() any {
	last := (*e)[len(*e)-1]
	*e = (*e)[:len(*e)-1]
	return last
}

func newWorld(t *testing.T, seed uint64, hosts int, vips ...VIP) *world {
	w := &world{
		t: t, rand: rand.New(rand.NewPCG(seed, 42)), vips: vips, slowest: 2 * time.Millisecond,
		foreign: map[netip.Addr]bool{}, cache: map[netip.Addr]*simHost{}, together: map[couple]time.Duration{}, shadowed: map[couple]time.Duration{},
		longest: map[string]time.Duration{}, gaps: map[string]time.Duration{}, gapFrom: map[string]time.Duration{},
		timing: Timing{}.withDefaults(), keepFlows: time.Minute,
	}
	for i := range hosts {
		h := &simHost{
			w: w, index: i, name: election.Host(fmt.Sprintf("edge%d", i+1)), hardware: net.HardwareAddr{2, 0, 0, 0, 0, byte(i + 1)},
			offset: time.Duration(w.rand.Int64N(int64(time.Hour))), rate: 0.98 + 0.04*w.rand.Float64(),
			proxy: true, linkUp: true, kernel: map[netip.Addr]simAddress{}, kept: map[string]time.Time{}, shared: map[string][]Holder{},
			heard: make([]time.Duration, hosts), alive: make([]bool, hosts), quiet: make([]bool, hosts), dead: make([]uint64, hosts), believed: make([]uint64, hosts),
		}
		h.routers.host = h
		for range hosts {
			h.sessionTo, h.l2To = append(h.sessionTo, true), append(h.l2To, true)
		}
		w.hosts = append(w.hosts, h)
	}
	return w
}

func (w *world) after(d time.Duration, do func()) uint64 {
	w.serial++
	heap.Push(&w.queue, event{w.now + d, w.serial, do})
	return w.serial
}

// between draws a time.
func (w *world) between(low, high time.Duration) time.Duration {
	return low + time.Duration(w.rand.Int64N(int64(high-low)+1))
}

func (w *world) chance(p float64) bool { return p > 0 && w.rand.Float64() < p }

// run lets the world go on for d.
func (w *world) run(d time.Duration) {
	end := w.now + d
	for len(w.queue) > 0 && w.queue[0].at <= end {
		e := heap.Pop(&w.queue).(event) //nolint:forcetypeassert // only events are pushed
		w.now = e.at
		e.do()
		w.checkInvariants()
	}
	w.now = end
	w.checkInvariants()
}

// until lets the world go on until so, and says how long that took. It fails after most.
func (w *world) until(what string, most time.Duration, so func() bool) time.Duration {
	w.t.Helper()
	begin := w.now
	for !so() {
		if len(w.queue) == 0 || w.queue[0].at > begin+most {
			w.fail("%s: not within %s", what, most)
		}
		w.run(w.queue[0].at - w.now)
	}
	return w.now - begin
}

func (w *world) note(format string, args ...any) {
	w.trace = append(w.trace, fmt.Sprintf("%9.3fs  ", w.now.Seconds())+fmt.Sprintf(format, args...))
}

func (w *world) fail(format string, args ...any) {
	w.t.Helper()
	w.t.Fatalf("at %.3fs: %s\n%s", w.now.Seconds(), fmt.Sprintf(format, args...), strings.Join(w.trace[max(0, len(w.trace)-80):], "\n"))
}

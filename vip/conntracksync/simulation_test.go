package conntracksync

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"headgate/test/kit/seed"
	"headgate/vip/conntrack"
)

const (
	simulationTick = 10 * time.Millisecond
	// blindSpot is the time before a fault whose events a host may fail to pass on.
	blindSpot = 100 * time.Millisecond
	// The ports are few, so that most new connections meet the entry of an earlier one.
	simulatedClients, clientPorts, sourcePorts = 3, 400, 2400
)

// The simulation checks the promises of docs/design/copies.md under cuts, pauses, restarts and moves:
//
//   - No connection breaks, unless it has begun in the blind spot of a fault or a rehash.
//   - Soon after a fault, every host has every open connection.
//   - By then, no host has a connection that has ended, unless its only witness could not report that.
//
// The seed fixes the traffic and the faults. It does not fix the order of goroutines that wake up at the same instant.
func TestSimulation(t *testing.T) {
	first, schedules := seed.Of(t), uint64(12)
	if more, err := strconv.ParseUint(os.Getenv("HEADGATE_TEST_SCHEDULES"), 10, 64); err == nil {
		schedules = more
	}
	for seed := first; seed < first+schedules; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSimulation(t, seed)
				s.run(3 * time.Second)
				for range 4 {
					faults := []func(*simulatedHost){s.cut, s.cut, s.pause, s.restart, s.move}
					targets := slices.Concat(s.hosts, s.routes, s.routes) // mostly the owner
					faults[s.random.IntN(len(faults))](targets[s.random.IntN(len(targets))])
					s.run(s.between(2500*time.Millisecond, 5*time.Second))
					s.checkTables()
				}
			})
		})
	}
}

type simulation struct {
	*simulatedGroup
	random *rand.Rand
	routes []*simulatedHost // the hosts to which the network sends the address's packets
	pod    netip.AddrPort   // where new connections go
	open   []*simulatedConnection
	latest map[conntrack.Key]*simulatedConnection // by both tuples
	// unreported has the connections whose entries may stay behind.
	unreported map[connectionID]bool
	seen       []sighting
	blindUntil map[*simulatedHost]time.Time
}

type simulatedConnection struct {
	conntrack.Flow
	name                   string
	began, nextPacket, end time.Time
	mayBreak, hasFinished  bool
}

// sighting is a handshake or an end that has passed through a host.
type sighting struct {
	*simulatedConnection
	host *simulatedHost
	at   time.Time
}

func newSimulation(t *testing.T, seed uint64) *simulation {
	s := &simulation{
		simulatedGroup: newSimulatedGroup(t, 2+int(seed/2%2)), random: rand.New(rand.NewPCG(seed, 0)), pod: flowFrom(0).Backend,
		latest: map[conntrack.Key]*simulatedConnection{}, unreported: map[connectionID]bool{}, blindUntil: map[*simulatedHost]time.Time{},
	}
	s.isSpread = seed%2 == 0
	s.routes = s.hosts[:1]
	if s.isSpread {
		s.routes = s.hosts
	}
	s.start()
	time.Sleep(2 * time.Second) // the links come up
	s.logf("%d hosts, spread: %t", len(s.hosts), s.isSpread)
	return s
}

func (s *simulation) logf(format string, args ...any) {
	s.t.Helper()
	s.t.Logf("%s %s", clock(), fmt.Sprintf(format, args...))
}

func clock() string { return time.Now().Format("04:05.000") }

func (s *simulation) between(least, most time.Duration) time.Duration {
	return least + time.Duration(s.random.Int64N(int64(most-least)))
}

func (s *simulation) othersThan(h *simulatedHost) []*simulatedHost {
	return slices.DeleteFunc(slices.Clone(s.hosts), func(other *simulatedHost) bool { return other == h })
}

// run opens 200 connections a second.
func (s *simulation) run(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); {
		synctest.Sleep(simulationTick)
		s.connect()
		s.connect()
		for _, c := range s.open {
			if time.Now().After(c.nextPacket) {
				s.exchangePackets(c)
			}
		}
		s.open = slices.DeleteFunc(s.open, func(c *simulatedConnection) bool { return c.hasFinished })
	}
}

// routeOf returns the host that gets the packets with a tuple, or nil if they are lost.
func (s *simulation) routeOf(k conntrack.Key) *simulatedHost {
	if h := s.routes[int(k.Client.Port()/3+k.Service.Port()/7)%len(s.routes)]; !h.isCut.Load() {
		return h
	}
	return nil
}

func (s *simulation) connect() {
	client := netip.AddrFrom4([4]byte{198, 51, 100, byte(s.random.IntN(simulatedClients))})
	k := flowFrom(0).Key
	k.Client = netip.AddrPortFrom(client, uint16(1+s.random.IntN(clientPorts)))
	h := s.routeOf(k)
	if previous := s.latest[k]; h == nil || (previous != nil && (!previous.hasFinished || time.Since(previous.end) < blindSpot)) {
		return
	}
	f, isReused := h.table.Find(k)
	if isReused = isReused && f.State == conntrack.Established; !isReused {
		_ = h.table.Delete(k) // A SYN replaces a closed entry.
		f = s.translate(h, k)
	}
	life := []time.Duration{100 * time.Millisecond, 2 * time.Second, 2 * time.Second, 10 * time.Second}[s.random.IntN(4)]
	c := &simulatedConnection{Flow: f, began: time.Now(), end: time.Now().Add(s.between(0, life))}
	c.name = fmt.Sprintf("%s via %s to %s (opened at %s through %s)", f.Client, f.Source, f.Backend, clock(), h.name)
	c.mayBreak = isReused && s.unreported[idOf(f)]
	if rival := s.latest[podSideOf(f)]; rival != nil && !rival.hasFinished { // The pod can keep only one of the two.
		s.breakConnection(rival, "another connection has got its source port")
		c.mayBreak = true
	}
	s.open, s.latest[k], s.latest[podSideOf(f)] = append(s.open, c), c, c
	// A kernel notices a handshake on an established entry only if it sees both directions.
	if !isReused || s.routeOf(podSideOf(f)) == h {
		s.witness(h, conntrack.Opened, c)
	}
}

func (s *simulation) translate(h *simulatedHost, k conntrack.Key) conntrack.Flow {
	keepsPort := !s.isSpread
	return h.table.translate(k, s.pod, func() uint16 {
		if keepsPort {
			keepsPort = false
			return k.Client.Port()
		}
		for {
			if port := uint16(1 + s.random.IntN(sourcePorts)); !s.isSpread || s.homeOf(port) == h {
				return port
			}
		}
	})
}

func (s *simulation) witness(h *simulatedHost, change conntrack.Change, c *simulatedConnection) {
	f, _ := h.table.Find(c.Key)
	h.process.Load().events.emit(change, f)
	s.seen = append(s.seen, sighting{c, h, time.Now()})
	if time.Now().Before(s.blindUntil[h]) {
		s.excuse(c)
	}
}

func (s *simulation) excuse(c *simulatedConnection) {
	c.mayBreak, s.unreported[idOf(c.Flow)] = true, true
}

// blind excuses what a host has just seen, and what it will see for some time.
func (s *simulation) blind(h *simulatedHost, d time.Duration) {
	for _, seen := range s.seen {
		if seen.host == h && time.Since(seen.at) <= blindSpot {
			s.excuse(seen.simulatedConnection)
		}
	}
	s.seen, s.blindUntil[h] = nil, time.Now().Add(d)
}

func (s *simulation) breakConnection(c *simulatedConnection, why string) {
	if !c.mayBreak {
		s.t.Fatalf("%s the connection %s breaks: %s", clock(), c.name, why)
	}
	c.hasFinished, c.end = true, time.Now()
	s.excuse(c)
}

// deliver returns the host that translates a packet, or nil if the packet is lost or has broken the connection.
func (s *simulation) deliver(c *simulatedConnection, k conntrack.Key) *simulatedHost {
	first := s.routeOf(k)
	if first == nil || c.hasFinished {
		return nil
	}
	ring := []*simulatedHost{first}
	if s.isSpread {
		ring = append(ring, s.homeOf(c.Source.Port()))
		ring = append(ring, s.hosts...)
	}
	for _, h := range ring {
		f, found := h.table.Find(k)
		if !found && !s.isSpread && k == c.Key { // The kernel picks the connection up, perhaps with the same translation.
			f, found = s.translate(h, k), true
			h.process.Load().events.emit(conntrack.Opened, f)
			s.unreported[idOf(f)] = s.unreported[idOf(f)] || idOf(f) != idOf(c.Flow)
		}
		switch {
		case !found || h.isCut.Load() || (f.IsRetired && idOf(f) != idOf(c.Flow)):
		case idOf(f) == idOf(c.Flow):
			if f.State == conntrack.Established {
				_ = h.table.Renew(withTimeout(f, unacknowledgedTimeout))
			}
			return h
		default:
			// A host keeps a closing entry while its home is away. That is in the way if the home gives the port out again early.
			isLeftover := s.isSpread && f.State != conntrack.Established && s.homeOf(f.Source.Port()) != h
			c.mayBreak = c.mayBreak || ((isLeftover || s.unreported[idOf(f)]) && time.Since(c.began) < blindSpot)
			s.breakConnection(c, fmt.Sprintf("%s translates it as %+v", h.name, f))
			return nil
		}
	}
	s.breakConnection(c, "no host has it")
	return nil
}

func (s *simulation) exchangePackets(c *simulatedConnection) {
	c.nextPacket = time.Now().Add(s.between(simulationTick, 500*time.Millisecond))
	forth, back := s.deliver(c, c.Key), s.deliver(c, podSideOf(c.Flow))
	if forth == nil || back == nil || time.Now().Before(c.end) {
		return
	}
	c.hasFinished, c.end = true, time.Now()
	state, change, witnesses := uint8(conntrack.TimeWait), conntrack.Closed, []*simulatedHost{forth}
	if s.random.IntN(3) == 0 {
		state = conntrack.Reset
	} else if forth != back {
		state, change, witnesses = finWait, conntrack.HalfClosed, []*simulatedHost{forth, back}
	}
	for _, h := range witnesses {
		_ = h.table.setClosingState(c.Key, state) // deliver has found the entry
		s.witness(h, change, c)
	}
}

// A connection without copies may meet the entry of a predecessor that has closed too recently to be retired.
func (s *simulation) rehash(routes []*simulatedHost) {
	s.routes = routes
	for _, c := range s.open {
		c.mayBreak = c.mayBreak || time.Since(c.began) < blindSpot
	}
}

// leave lets the other hosts and the network notice that a host is away.
func (s *simulation) leave(h *simulatedHost) {
	s.run(100 * time.Millisecond)
	others := s.othersThan(h)
	if s.isSpread {
		s.rehash(others)
	} else if s.routes[0] == h {
		s.routes = others[:1]
	}
	for _, other := range others {
		other.miss(h)
		other.believeIn(s.routes[0])
	}
	if s.random.IntN(4) == 0 {
		s.run(blindSpot)
		s.pod = netip.AddrPortFrom(s.pod.Addr().Next(), s.pod.Port())
	}
}

// rejoin lets the hosts hear each other again, one after the other. If both claim the address, either may keep it.
func (s *simulation) rejoin(h *simulatedHost) {
	for _, other := range s.othersThan(h) {
		s.run(s.between(0, 150*time.Millisecond))
		other.notice(h)
		s.run(s.between(0, 50*time.Millisecond))
		h.notice(other)
	}
	switch {
	case s.isSpread:
		s.run(300 * time.Millisecond)
		s.rehash(s.hosts)
	case h.owner.Load() == h && s.random.IntN(3) > 0:
		s.move(h)
	default:
		s.run(s.between(0, 300*time.Millisecond))
		h.believeIn(s.routes[0])
	}
}

func (s *simulation) cut(h *simulatedHost) {
	d := s.between(200*time.Millisecond, 7*time.Second)
	s.logf("%s is cut off for %s", h.name, d)
	s.blind(h, 0)
	h.isCut.Store(true)
	s.leave(h)
	for _, other := range s.othersThan(h) {
		h.miss(other)
	}
	s.run(d)
	h.isCut.Store(false)
	s.rejoin(h)
}

// pause freezes the process. Its kernel keeps forwarding until the network sends the packets elsewhere.
func (s *simulation) pause(h *simulatedHost) {
	d := s.between(300*time.Millisecond, 7*time.Second)
	s.logf("%s is paused for %s", h.name, d)
	until := time.Now().Add(d)
	s.blind(h, d)
	h.process.Load().pausedUntil.Store(&until)
	s.leave(h)
	s.run(time.Until(until))
	s.rejoin(h)
}

func (s *simulation) restart(h *simulatedHost) {
	d := s.between(200*time.Millisecond, 3*time.Second)
	s.logf("the process of %s is killed for %s", h.name, d)
	s.blind(h, d+time.Second)
	h.kill()
	s.leave(h)
	s.run(d)
	h.members.Store(new(map[string]netip.Addr))
	h.owner.Store(s.routes[0])
	h.start()
	s.rejoin(h)
	if s.random.IntN(2) == 0 {
		s.move(h)
	}
}

// move waits for the copies as the election does.
func (s *simulation) move(to *simulatedHost) {
	from := s.routes[0]
	if s.isSpread || from == to {
		return
	}
	for deadline := time.Now().Add(1500 * time.Millisecond); !from.process.Load().HasCopiedTo(to.name) && time.Now().Before(deadline); {
		s.run(simulationTick)
	}
	s.logf("the address moves from %s to %s", from.name, to.name)
	s.blind(from, 0)
	for _, h := range s.hosts {
		h.believeIn(to)
	}
	s.routes = []*simulatedHost{to}
}

func (s *simulation) checkTables() {
	s.t.Helper()
	synctest.Sleep(2 * blindSpot) // the latest events arrive
	for _, h := range s.hosts {
		for _, c := range s.open {
			if f, _ := h.table.Find(c.Key); !c.mayBreak && (idOf(f) != idOf(c.Flow) || !f.IsOpen()) {
				s.t.Fatalf("%s %s lacks the connection %s, and has %+v", clock(), h.name, c.name, f)
			}
		}
		_ = h.table.open().List(conntrack.Mark, func(f conntrack.Flow) {
			c := s.latest[f.Key]
			if isOpen := !c.hasFinished && idOf(c.Flow) == idOf(f); f.State == conntrack.Established && !isOpen && !s.unreported[idOf(f)] {
				s.t.Fatalf("%s %s has kept the ended connection %+v; the latest from that port is %s", clock(), h.name, f, c.name)
			}
		})
	}
}

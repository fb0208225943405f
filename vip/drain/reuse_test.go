package drain_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"headgate/test/kit/netns"
	"headgate/vip/drain"
)

// hostRing is a lab in which a virtual IP address (VIP) moves between two or three hosts. Each host forwards the packets of unknown
// connections to the next host that may have them. Hosts are identified by their index, and host 0 owns the VIP at the start.
type hostRing struct {
	*lab
	hosts []*edge
	own   []netip.Addr
	owner int
	kept  []bool // by host: whether it keeps the VIP on its loopback for old connections
	take  uint32 // increases with each move

	leaving int
	midway  func() // called during a move, while two hosts have the VIP
}

func newRing(t *testing.T, n network, hosts int) *hostRing {
	t.Helper()
	l := newLab(t, n)
	c := &hostRing{lab: l, hosts: []*edge{l.old, l.fresh}, own: []netip.Addr{n.old.Addr(), n.fresh.Addr()}, kept: make([]bool, hosts), midway: func() {}}
	if hosts == 3 {
		c.hosts, c.own = append(c.hosts, newEdge(t, l.lan, "third", n.third, n)), append(c.own, n.third.Addr())
	}
	for _, e := range c.hosts {
		e.serve()
	}
	l.old.take(n.vip)
	return c
}

// configureForwarding makes a host forward to the next of the hosts that may have connections.
func (c *hostRing) pass(host int) {
	c.t.Helper()
	var ring []int
	// A host that is unsure about a packet may process it and also send the others a copy. That is safe only if all of them keep the VIP,
	// because they would otherwise respond to the copy with a reset.
	known := true
	for i := range c.hosts {
		if i == c.owner || i == host || i == c.leaving || c.kept[i] {
			ring = append(ring, i)
			known = known && (i == c.owner || c.kept[i])
		}
	}
	next := ring[(slices.Index(ring, host)+1)%len(ring)]
	e, ahead := c.hosts[host], drain.Ring{Hosts: len(ring), Copies: known}
	if host == c.owner {
		ahead.Take = c.take
	}
	e.do(func() error { return e.flows.Pass([]netip.Addr{c.net.vip}, c.own[next], ahead, time.Now().Add(keep)) })
}

// moveTo performs a planned move, in which the new owner gets the VIP before the old owner gives it up.
func (c *hostRing) moveTo(host int) {
	c.t.Helper()
	from := c.owner
	e := c.hosts[host]
	c.take++
	c.leaving, c.kept[host], c.owner = from, false, host
	c.pass(host) // no copies yet, because the previous owner does not keep the VIP yet
	e.take(c.net.vip)
	e.announce(c.net.vip)
	c.midway()
	c.hosts[from].keep(keep)
	c.kept[from] = true
	c.hosts[from].leave(c.net.vip)
	for i := range c.hosts {
		if i == host || c.kept[i] {
			c.pass(i)
		}
	}
}

// A host that has closed a connection first keeps its socket in TIME_WAIT for a minute. A busy client may reuse the same port in that
// time, for a connection to another host. The stale socket must not swallow that connection's packets.
//
// Each path lists the hosts to which the VIP moves. The connection under test is opened just before the last move. Each earlier owner
// is left with a TIME_WAIT socket for the same client port.
func TestAFlowFromAPortThatWasUsedBefore(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		for _, path := range [][]int{{1, 0}, {1, 2, 0}, {1, 2, 1}, {2, 1, 0}, {2, 0, 1}} {
			c := newRing(t, n, 1+slices.Max(path))
			const from = 40_000
			var again *flow
			for i, host := range path {
				if i < len(path)-1 {
					c.closedByServer(from)
				} else {
					again = c.dialAgain(from)
				}
				c.moveTo(host)
			}
			if again.server == c.hosts[c.owner].name || !again.lives(waitTimeout) {
				t.Errorf("%v: the connection to %s is cut", path, again.server)
			}
			if err := bulk(again, 1<<20); err != nil {
				t.Errorf("%v: %v", path, err)
			}
		}
	})
}

// The same must work if the other host runs an older release, which does not recognize copies and resets unknown connections. Here the
// VIP moves from the host "old" to the host "fresh", which plays the older release, and back.
func TestAFlowFromAPortThatWasUsedBeforeAtAnEarlierVersion(t *testing.T) {
	const from, others = 40_000, 200
	bothFamilies(t, func(t *testing.T, n network) {
		l := newLab(t, n)
		l.old.serve()
		l.fresh.serve()
		l.old.take(n.vip)
		l.closedByServer(from)
		l.fresh.take(n.vip) // this host gets no nftables table
		l.fresh.announce(n.vip)
		l.old.keep(keep)
		l.old.leave(n.vip)
		again := l.dialAgain(from)
		l.old.do(func() error {
			return l.old.flows.Pass([]netip.Addr{n.vip}, n.fresh.Addr(), drain.Ring{Take: 1}, time.Now().Add(keep))
		})
		l.old.take(n.vip)
		l.old.announce(n.vip)
		l.fresh.AddAddress(t, "lo", netip.PrefixFrom(n.vip, n.vip.BitLen()))
		l.fresh.leave(n.vip)
		if again.server != "fresh" || !again.lives(waitTimeout) {
			t.Errorf("the connection to %s is cut", again.server)
		}
		for _, f := range l.open(others) {
			if f.server != "old" || !f.lives(waitTimeout) {
				t.Fatalf("a new connection to %s is cut", f.server)
			}
		}
		sent := l.old.sentOn()
		l.closedByServer(0)
		if l.old.sentOn() != sent {
			t.Error("packets of a new connection were forwarded")
		}
	})
}

// flushRuleset removes all nftables tables, as a reload of the host's firewall does.
func (e *edge) flush() {
	e.t.Helper()
	e.do(func() error {
		conn, err := nftables.New()
		if err != nil {
			return err
		}
		conn.FlushRuleset()
		return conn.Flush()
	})
}

// A former owner that has lost its nftables table must not reset the new connections of the current owner, whichever host the VIP came
// from.
func TestNewFlowsBesideAHostWithoutATable(t *testing.T) {
	const many = 20
	bothFamilies(t, func(t *testing.T, n network) {
		c := newRing(t, n, 3)
		for _, host := range []int{1, 2, 1} {
			c.moveTo(host)
			for i, e := range c.hosts {
				if i != host {
					e.flush()
				}
			}
			for _, f := range c.open(many) {
				if f.server != c.hosts[host].name || !f.lives(waitTimeout) {
					t.Fatalf("a new connection to %s is cut", f.server)
				}
			}
		}
	})
}

// After an upgrade, a new process may find VIPs on the loopback, but no rules that recognize copies. It must install these rules,
// because the other hosts learn that it keeps the VIPs, and send it copies.
func TestCopiesToANewProcess(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		c := newRing(t, n, 2)
		c.moveTo(1)
		old := c.hosts[0]
		old.flush()
		old.flows.Close()
		old.flows = old.open()
		c.take = 0 // the owner then records no new connections, and so copies their handshakes
		c.pass(c.owner)
		for _, f := range c.open(20) {
			if f.server != c.hosts[1].name || !f.lives(waitTimeout) {
				t.Fatalf("a new connection to %s is cut", f.server)
			}
		}
	})
}

// dialWhenPortIsFree connects from a client port, and retries while the previous connection still occupies that port.
func (l *lab) dialAgain(from int) *flow {
	l.t.Helper()
	var f *flow
	netns.Eventually(l.t, limit, "the port is free", func() bool {
		var err error
		f, err = l.dialFrom(from)
		if err != nil && !errors.Is(err, syscall.EADDRINUSE) && !errors.Is(err, syscall.EADDRNOTAVAIL) {
			l.t.Fatal(err)
		}
		return err == nil
	})
	return f
}

// leaveTimeWait opens a connection and lets the server close it, which leaves a TIME_WAIT socket on the VIP's owner.
func (l *lab) closedByServer(from int) {
	l.t.Helper()
	f := l.dialAgain(from)
	if _, err := io.WriteString(f.conn, closeCommand); err != nil {
		l.t.Fatal(err)
	}
	if _, err := io.Copy(io.Discard, f.reader); err != nil {
		l.t.Fatal(err)
	}
	if err := f.conn.Close(); err != nil {
		l.t.Fatal(err)
	}
}

// The connections of all hosts must survive any sequence of moves, both during and after each move.
func TestFlowsSurviveAnyPath(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		c := newRing(t, n, 3)
		var all []*flow
		var trace strings.Builder
		c.midway = func() {
			if got := alive(all, waitTimeout); got != len(all) {
				t.Fatalf("%d of %d flows live during the move that follows %s", got, len(all), trace.String())
			}
		}
		for _, host := range []int{1, 2, 1, 0, 2, 0, 1, 0, 2, 1} {
			all = append(all, c.open(2)...)
			c.moveTo(host)
			trace.WriteString(c.hosts[host].name + " ")
			if got := alive(all, waitTimeout); got != len(all) {
				t.Fatalf("%d of %d flows live after the moves to %s", got, len(all), trace.String())
			}
		}
	})
}

// A packet that belongs to no connection on any host must get a reset, as it does without draining. Otherwise the client would hang.
func TestWhatNobodyKnowsIsReset(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		c := newRing(t, n, 3)
		for _, host := range []int{1, 2, 0, 2} {
			c.moveTo(host)
		}
		if flags := c.answerToUnknown(); flags&flagRST == 0 {
			t.Errorf("answered with the flags %#x", flags)
		}
	})
}

// With SYN cookies, the owner has no socket for a connection until the final ACK of the handshake. That ACK is therefore forwarded
// around the ring, and must be accepted when it returns.
func TestHandshakesWithCookies(t *testing.T) {
	const always = "2"
	bothFamilies(t, func(t *testing.T, n network) {
		c := newRing(t, n, 3)
		for _, e := range c.hosts {
			e.Sysctl(t, "net/ipv4/tcp_syncookies", always)
		}
		for _, host := range []int{1, 2, 0} {
			c.moveTo(host)
			for _, f := range c.open(5) {
				if f.server != c.hosts[host].name || !f.lives(waitTimeout) {
					t.Errorf("a new connection to %s went to %s", c.hosts[host].name, f.server)
				}
			}
		}
	})
}

// A new process must adopt the table of an older release, whose map values have no hop limits.
func TestATableOfAnEarlierVersion(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		l := newLab(t, n)
		l.old.serve()
		l.fresh.serve()
		l.fresh.do(func() error { return earlierTable(n, l.fresh.Link(t, iface).Attrs().Index) })
		l.fresh.flows.Close()
		l.fresh.flows = l.fresh.open()
		l.fresh.do(l.fresh.flows.Sweep)
		status := l.fresh.flows.Status()
		if len(status) != 1 || status[0].VIP != n.vip || status[0].To != n.old.Addr() {
			t.Fatalf("adopted %+v", status)
		}
		l.old.take(n.vip)
		before := l.open(5)
		l.move(l.old, l.fresh, n.old.Addr())
		if got := alive(before, waitTimeout); got != len(before) {
			t.Errorf("%d of %d flows live", got, len(before))
		}
	})
}

func earlierTable(n network, index int) error {
	conn, err := nftables.New()
	if err != nil {
		return err
	}
	key := nftables.TypeIPAddr
	if n.vip.Is6() {
		key = nftables.TypeIP6Addr
	}
	value, err := nftables.ConcatSetType(key, nftables.TypeIFIndex)
	if err != nil {
		return err
	}
	owners := &nftables.Set{
		Table: conn.AddTable(&nftables.Table{Family: n.table, Name: "headgate_flows"}), Name: "old_owner",
		IsMap: true, HasTimeout: true, KeyType: key, DataType: value,
	}
	target := binary.NativeEndian.AppendUint32(n.old.Addr().AsSlice(), uint32(index)) //nolint:gosec // small
	if err := conn.AddSet(owners, []nftables.SetElement{{Key: n.vip.AsSlice(), Val: target, Timeout: keep}}); err != nil {
		return err
	}
	return conn.Flush()
}

const flagRST = 0x04

// responseToUnknownACK sends the VIP an ACK that belongs to no connection, and returns the TCP flags of the response.
func (l *lab) answerToUnknown() byte {
	l.t.Helper()
	const from, ack, flags = 0xf000, 0x10, 13
	header := []byte{from >> 8, 0, port >> 8, port & 0xff, 0, 0, 0, 1, 0, 0, 0, 1, 5 << 4, ack, 1, 0, 0, 0, 0, 0}
	// Compute the TCP checksum over the pseudo-header and the header.
	sum := uint32(unix.IPPROTO_TCP + len(header)) //nolint:gosec // small
	for _, part := range [][]byte{l.net.client.Addr().AsSlice(), l.net.vip.AsSlice(), header} {
		for i := 0; i < len(part); i += 2 {
			sum += uint32(part[i])<<8 | uint32(part[i+1])
		}
	}
	sum = sum>>16 + sum&0xffff
	sum += sum >> 16
	binary.BigEndian.PutUint16(header[16:], ^uint16(sum)) //nolint:gosec // the carry is added
	var answer byte
	err := l.client.Do(func() error {
		kind := "ip4:tcp"
		if l.net.vip.Is6() {
			kind = "ip6:tcp"
		}
		conn, err := net.DialIP(kind, nil, &net.IPAddr{IP: l.net.vip.AsSlice()})
		if err != nil {
			return err
		}
		defer func() { _ = conn.Close() }()
		if err := conn.SetDeadline(time.Now().Add(limit)); err != nil {
			return err
		}
		if _, err := conn.Write(header); err != nil {
			return err
		}
		for b := make([]byte, 1500); ; {
			n, _, err := conn.ReadFrom(b) // strips the IPv4 header
			if err != nil {
				return fmt.Errorf("no answer: %w", err)
			}
			if n > flags && binary.BigEndian.Uint16(b[2:]) == from {
				answer = b[flags]
				return nil
			}
		}
	})
	if err != nil {
		l.t.Fatal(err)
	}
	return answer
}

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

// hostRing is a test network in which a virtual IP address (VIP) moves between two or three hosts. Hosts are identified by their index, and
// host 0 owns the VIP at the start.
//
// After a move, the former owner "keeps" the VIP: it puts the address on its loopback, so that its connections go on. The owner and the
// hosts that keep the VIP form a ring. Each of them forwards the packets of unknown connections to the next one.
//
// A host with a socket in TIME_WAIT cannot tell whether a packet is for that socket, or for a newer connection on another host. So it
// processes the packet, and also sends a marked "copy" around the ring.
type hostRing struct {
	*lab
	hosts     []*edge
	addresses []netip.Addr // by host: its own address
	owner     int
	keepsVIP  []bool // by host
	// takeoverID numbers the moves. The owner records each new connection under this number, and so knows that the connection is its own.
	takeoverID uint32

	previousOwner int
	duringMove    func() // called during a move, while two hosts have the VIP
}

func newRing(t *testing.T, n network, hostCount int) *hostRing {
	t.Helper()
	l := newLab(t, n)
	r := &hostRing{
		lab: l, hosts: []*edge{l.oldOwner, l.newOwner}, addresses: []netip.Addr{n.oldOwner.Addr(), n.newOwner.Addr()},
		keepsVIP: make([]bool, hostCount), duringMove: func() {},
	}
	if hostCount == 3 {
		r.hosts = append(r.hosts, newEdge(t, l.lan, "third", n.thirdHost, n))
		r.addresses = append(r.addresses, n.thirdHost.Addr())
	}
	for _, e := range r.hosts {
		e.startServer()
	}
	l.oldOwner.addVIP(n.vip)
	return r
}

// configureForwarding makes a host forward to the next of the hosts that may have connections.
func (r *hostRing) configureForwarding(host int) {
	r.t.Helper()
	var hostsInRing []int
	// Copies are allowed only if every host in the ring owns or keeps the VIP. Any other host lacks the nftables rules that recognize a copy,
	// and would respond to it with a reset.
	copiesAllowed := true
	for i := range r.hosts {
		ownsOrKeepsVIP := i == r.owner || r.keepsVIP[i]
		// During a move, the previous owner does not keep the VIP yet, but it still has connections.
		mayHaveConnections := ownsOrKeepsVIP || i == r.previousOwner
		if mayHaveConnections || i == host {
			hostsInRing = append(hostsInRing, i)
			copiesAllowed = copiesAllowed && ownsOrKeepsVIP
		}
	}
	next := hostsInRing[(slices.Index(hostsInRing, host)+1)%len(hostsInRing)]
	e := r.hosts[host]
	ringConfig := drain.Ring{Hosts: len(hostsInRing), Copies: copiesAllowed}
	if host == r.owner {
		ringConfig.TakeoverID = r.takeoverID
	}
	e.mustDo(func() error {
		return e.drainer.ForwardInRing([]netip.Addr{r.network.vip}, r.addresses[next], ringConfig, time.Now().Add(drainTime))
	})
}

// moveTo performs a planned move, in which the new owner gets the VIP before the old owner gives it up.
func (r *hostRing) moveTo(host int) {
	r.t.Helper()
	from := r.owner
	e := r.hosts[host]
	r.takeoverID++
	r.previousOwner = from
	r.owner = host
	r.keepsVIP[host] = false
	r.configureForwarding(host) // no copies yet, because the previous owner does not keep the VIP yet
	e.addVIP(r.network.vip)
	e.announce(r.network.vip)
	r.duringMove()
	r.hosts[from].keepVIP(drainTime)
	r.keepsVIP[from] = true
	r.hosts[from].removeVIP(r.network.vip)
	for i := range r.hosts {
		if i == host || r.keepsVIP[i] {
			r.configureForwarding(i)
		}
	}
}

// A host that has closed a connection first keeps its socket in TIME_WAIT for a minute. A busy client may reuse the same port in that
// time, for a connection to another host. The stale socket must not swallow that connection's packets.
//
// Each path lists the hosts to which the VIP moves. All connections use the same client port. For example, the path {1, 0} has these steps:
//  1. Host 0 closes a connection, and is left with a TIME_WAIT socket.
//  2. The VIP moves to host 1, and the client opens the connection under test.
//  3. The VIP moves back to host 0. That host must forward the connection's packets to host 1, despite its stale socket.
//
// In a longer path, each further move leaves another TIME_WAIT socket before the client opens the connection under test.
func TestAFlowFromAPortThatWasUsedBefore(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		for _, path := range [][]int{{1, 0}, {1, 2, 0}, {1, 2, 1}, {2, 1, 0}, {2, 0, 1}} {
			hostCount := slices.Max(path) + 1
			r := newRing(t, n, hostCount)
			const clientPort = 40_000
			var reusedFlow *flow
			for i, host := range path {
				if moreMovesFollow := i < len(path)-1; moreMovesFollow {
					r.leaveTimeWait(clientPort)
				} else {
					reusedFlow = r.dialWhenPortIsFree(clientPort)
				}
				r.moveTo(host)
			}
			if reusedFlow.server == r.hosts[r.owner].name {
				t.Errorf("%v: the connection leads to the current owner %s, want the previous owner", path, reusedFlow.server)
			}
			if !reusedFlow.isAlive(waitTimeout) {
				t.Errorf("%v: the connection to %s is cut", path, reusedFlow.server)
			}
			if err := echoBytes(reusedFlow, 1<<20); err != nil {
				t.Errorf("%v: %v", path, err)
			}
		}
	})
}

// A reused client port must also work if the other host does not recognize copies, and resets unknown connections, as a second owner does.
// The test never uses that host's Drainer.
func TestAFlowFromAPortThatWasUsedBeforeWithoutCopies(t *testing.T) {
	const clientPort, newFlowCount = 40_000, 200
	bothFamilies(t, func(t *testing.T, n network) {
		l := newLab(t, n)
		withRules, withoutRules := l.oldOwner, l.newOwner
		withoutRulesIP := n.newOwner.Addr()
		withRules.startServer()
		withoutRules.startServer()
		withRules.addVIP(n.vip)
		l.leaveTimeWait(clientPort)
		// Move the VIP to the other host, and connect to that host from the same client port.
		withoutRules.addVIP(n.vip)
		withoutRules.announce(n.vip)
		withRules.keepVIP(drainTime)
		withRules.removeVIP(n.vip)
		reusedFlow := l.dialWhenPortIsFree(clientPort)
		// Move the VIP back, without allowing copies. The other host keeps the VIP by simply adding it to its loopback.
		withRules.mustDo(func() error {
			return withRules.drainer.ForwardInRing([]netip.Addr{n.vip}, withoutRulesIP, drain.Ring{TakeoverID: 1}, time.Now().Add(drainTime))
		})
		withRules.addVIP(n.vip)
		withRules.announce(n.vip)
		withoutRules.AddAddress(t, "lo", netip.PrefixFrom(n.vip, n.vip.BitLen()))
		withoutRules.removeVIP(n.vip)
		if reusedFlow.server != withoutRules.name || !reusedFlow.isAlive(waitTimeout) {
			t.Errorf("the connection to %s is cut", reusedFlow.server)
		}
		for _, f := range l.openFlows(newFlowCount) {
			if f.server != withRules.name || !f.isAlive(waitTimeout) {
				t.Fatalf("a new connection to %s is cut", f.server)
			}
		}
		// The owner must handle a whole new connection by itself, including its closing packets.
		forwardedBefore := withRules.forwardedPackets()
		l.leaveTimeWait(0)
		if withRules.forwardedPackets() != forwardedBefore {
			t.Error("packets of a new connection were forwarded")
		}
	})
}

// flushRuleset removes all nftables tables, as a reload of the host's firewall does.
func (e *edge) flushRuleset() {
	e.t.Helper()
	e.mustDo(func() error {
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
		r := newRing(t, n, 3)
		for _, host := range []int{1, 2, 1} {
			r.moveTo(host)
			for i, e := range r.hosts {
				if i != host {
					e.flushRuleset()
				}
			}
			for _, f := range r.openFlows(many) {
				if f.server != r.hosts[host].name || !f.isAlive(waitTimeout) {
					t.Fatalf("a new connection to %s is cut", f.server)
				}
			}
		}
	})
}

// A restarted Drainer must install the rules that recognize copies if its host already keeps a VIP. After an upgrade, for example, the VIP
// may be on the loopback without these rules. The other hosts would still send copies, and this host would answer them with resets.
// The test imitates that upgrade: it removes the rules, and restarts the Drainer.
func TestCopiesToANewProcess(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		r := newRing(t, n, 2)
		r.moveTo(1)
		formerOwner := r.hosts[0]
		formerOwner.flushRuleset()
		formerOwner.drainer.Close()
		formerOwner.drainer = formerOwner.newDrainer()
		// The owner normally recognizes its new connections by the takeover ID, and sends no copies of their packets. The test needs such copies
		// to reach the restarted host, so it removes the ID.
		r.takeoverID = 0
		r.configureForwarding(r.owner)
		for _, f := range r.openFlows(20) {
			if f.server != r.hosts[1].name || !f.isAlive(waitTimeout) {
				t.Fatalf("a new connection to %s is cut", f.server)
			}
		}
	})
}

func (l *lab) dialWhenPortIsFree(clientPort int) *flow {
	l.t.Helper()
	var f *flow
	netns.Eventually(l.t, longTimeout, "the port is free", func() bool {
		var err error
		f, err = l.dialFrom(clientPort)
		if err != nil && !errors.Is(err, syscall.EADDRINUSE) && !errors.Is(err, syscall.EADDRNOTAVAIL) {
			l.t.Fatal(err)
		}
		return err == nil
	})
	return f
}

// leaveTimeWait opens a connection and lets the server close it, which leaves a TIME_WAIT socket on the VIP's owner.
func (l *lab) leaveTimeWait(clientPort int) {
	l.t.Helper()
	f := l.dialWhenPortIsFree(clientPort)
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
		r := newRing(t, n, 3)
		var all []*flow
		var trace strings.Builder
		r.duringMove = func() {
			if got := countAlive(all, waitTimeout); got != len(all) {
				t.Fatalf("%d of %d flows live during the move that follows %s", got, len(all), trace.String())
			}
		}
		for _, host := range []int{1, 2, 1, 0, 2, 0, 1, 0, 2, 1} {
			all = append(all, r.openFlows(2)...)
			r.moveTo(host)
			trace.WriteString(r.hosts[host].name + " ")
			if got := countAlive(all, waitTimeout); got != len(all) {
				t.Fatalf("%d of %d flows live after the moves to %s", got, len(all), trace.String())
			}
		}
	})
}

// A packet that belongs to no connection on any host must get a reset, as it does without draining. Otherwise the client would hang.
func TestUnknownConnectionIsReset(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		r := newRing(t, n, 3)
		for _, host := range []int{1, 2, 0, 2} {
			r.moveTo(host)
		}
		if flags := r.responseToUnknownACK(); flags&flagRST == 0 {
			t.Errorf("answered with the flags %#x", flags)
		}
	})
}

// With SYN cookies, the owner has no socket for a connection until the final ACK of the handshake. That ACK is therefore forwarded
// around the ring, and must be accepted when it returns.
func TestHandshakesWithCookies(t *testing.T) {
	const always = "2"
	bothFamilies(t, func(t *testing.T, n network) {
		r := newRing(t, n, 3)
		for _, e := range r.hosts {
			e.Sysctl(t, "net/ipv4/tcp_syncookies", always)
		}
		for _, host := range []int{1, 2, 0} {
			r.moveTo(host)
			for _, f := range r.openFlows(5) {
				if f.server != r.hosts[host].name || !f.isAlive(waitTimeout) {
					t.Errorf("a new connection to %s went to %s", r.hosts[host].name, f.server)
				}
			}
		}
	})
}

const flagRST = 0x04

// responseToUnknownACK sends the VIP an ACK that belongs to no connection, and returns the TCP flags of the response.
func (l *lab) responseToUnknownACK() byte {
	l.t.Helper()
	const clientPort, flagACK = 0xf000, 0x10
	const destinationPortOffset, flagsOffset, checksumOffset = 2, 13, 16 // in the TCP header
	header := []byte{
		clientPort >> 8, 0, // source port
		port >> 8, port & 0xff, // destination port
		0, 0, 0, 1, // sequence number
		0, 0, 0, 1, // acknowledgment number
		5 << 4, flagACK, // a header of five words, and the flags
		1, 0, // window
		0, 0, 0, 0, // checksum (set below) and urgent pointer
	}
	// Compute the TCP checksum over the pseudo-header and the header.
	sum := uint32(unix.IPPROTO_TCP + len(header))
	for _, part := range [][]byte{l.network.client.Addr().AsSlice(), l.network.vip.AsSlice(), header} {
		for i := 0; i < len(part); i += 2 {
			sum += uint32(part[i])<<8 | uint32(part[i+1])
		}
	}
	// Fold the carries into the low 16 bits, and store the one's complement (RFC 1071).
	sum = sum>>16 + sum&0xffff
	sum += sum >> 16
	binary.BigEndian.PutUint16(header[checksumOffset:], ^uint16(sum))
	var responseFlags byte
	err := l.client.Do(func() error {
		kind := "ip4:tcp"
		if l.network.vip.Is6() {
			kind = "ip6:tcp"
		}
		conn, err := net.DialIP(kind, nil, &net.IPAddr{IP: l.network.vip.AsSlice()})
		if err != nil {
			return err
		}
		defer func() { _ = conn.Close() }()
		if err := conn.SetDeadline(time.Now().Add(longTimeout)); err != nil {
			return err
		}
		if _, err := conn.Write(header); err != nil {
			return err
		}
		b := make([]byte, 1500)
		for {
			n, _, err := conn.ReadFrom(b) // strips the IPv4 header
			if err != nil {
				return fmt.Errorf("no answer: %w", err)
			}
			if n > flagsOffset && binary.BigEndian.Uint16(b[destinationPortOffset:]) == clientPort {
				responseFlags = b[flagsOffset]
				return nil
			}
		}
	})
	if err != nil {
		l.t.Fatal(err)
	}
	return responseFlags
}

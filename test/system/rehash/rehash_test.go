package rehash_test

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/savedrules"
	"headgate/vip/conntrack"
	"headgate/vip/drain"
)

// These tests check that two kinds of flows survive a rehash:
//   - A flow to proxyPort ends at a socket on one host. The other hosts must pass its packets to that host. For that, the hosts form a
//     "ring" of tunnels, and a packet travels from host to host until one of them has the socket.
//   - A flow to servicePort is forwarded to a pod. Any host can do that, once it has a copy of the connection tracking entry.

var groupSize = flag.Int("hosts", 3, "how many hosts share one subnet in TestConnectionsSurvive")

func (l *lab) openAllKinds(perFamily int) (flows []*flow) {
	for _, protocol := range []string{"tcp", "udp"} {
		flows = append(flows, l.openFlows(protocol, proxyPort, perFamily, anyClientPort)...)
		flows = append(flows, l.openFlows(protocol, servicePort, perFamily, anyClientPort)...)
	}
	return append(flows, l.openFlows("tcp", streamPort, perFamily, anyClientPort)...)
}

func (f *flow) isService() bool { return strings.HasPrefix(f.server, "pod") }

// awaitCopies waits until every host has a connection tracking entry for each flow to servicePort.
// It keeps using the flows meanwhile, because a UDP flow is copied only after it has lasted two seconds.
func (l *lab) awaitCopies(flows []*flow) {
	l.Helper()
	type flowID struct {
		client string
		udp    bool
	}
	deadline := time.Now().Add(waitTimeout)
	for _, h := range l.running() {
		missing := slices.Clone(flows)
		for {
			// countTracked serves only to visit each of the host's entries. An entry is usable once the kernel has marked it as assured.
			hasCopy := map[flowID]bool{}
			l.countTracked(h, func(entry conntrack.Flow) bool {
				id := flowID{client: entry.Client.String(), udp: entry.Protocol == unix.IPPROTO_UDP}
				hasCopy[id] = entry.IsOpen() && entry.Assured
				return true
			})
			missing = slices.DeleteFunc(missing, func(f *flow) bool {
				return !f.isService() || hasCopy[flowID{client: f.LocalAddr().String(), udp: f.isUDP()}]
			})
			if len(missing) == 0 {
				break
			}
			if time.Now().After(deadline) {
				l.failWithDump("at "+h.Name, missing[0], errors.New("there is no copy"))
			}
			l.verifyFlows("while waiting for copies", missing)
			<-time.After(50 * time.Millisecond)
		}
	}
}

// Hosts join, drain, restart and die. Only the flows whose socket was on the dead host may break, and TCP must then get a reset.
func TestConnectionsSurvive(t *testing.T) {
	const ipv6 = 1 // the default family, 0, is IPv4
	for name, opts := range map[string]options{
		"two subnets":       {hosts: 4, subnets: 2},
		"a tunnel of IPv6":  {hosts: 3, subnets: 2, tunnelFamily: ipv6},
		"pods see the host": {hosts: 3, subnets: 2, hostSource: true}, // packets to the pod come from a host's own address, not from the VIP
		"one subnet":        {hosts: *groupSize, subnets: 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newLab(t, opts)
			first, restarting, last := l.edges[0], l.edges[1], l.edges[opts.hosts-1]
			l.start(l.edges[:opts.hosts-1]...)
			l.routeTo(l.running()...)
			flows := l.openAllKinds(5)
			idle := l.openFlows("tcp", proxyPort, 5, anyClientPort) // these flows stay unused until after the restart

			l.start(last)
			l.routeTo(l.edges...)
			l.verifyFlows("after a join", flows)
			flows = append(flows, l.openAllKinds(5)...)
			l.routeTo(l.edges[1:]...)
			flows = append(flows, l.openAllKinds(2)...)
			l.routeTo(l.edges[2:]...)
			l.verifyFlows("after two drains", flows)

			// The process that manages the ring on one host restarts. Meanwhile, that host's kernel keeps forwarding, so the ring keeps its size.
			restarting.kill()
			l.updateMembership(opts.hosts)
			l.routeTo(l.running()...)
			l.verifyFlows("while a process is stopped", flows)
			l.start(restarting)
			l.routeTo(l.edges...)
			l.verifyFlows("after a restart", slices.Concat(flows, idle))
			if opts.hostSource {
				return // flows whose source is a host's own address cannot survive that host's death
			}

			l.routeTo(first)
			flows = append(flows, l.openAllKinds(2)...)
			l.awaitCopies(flows)
			first.kill()
			first.Down(t, "eth0")
			l.updateMembership(opts.hosts - 1)
			l.routeTo(l.running()...)
			for _, f := range flows {
				err := f.verify()
				endedAtDeadHost := strings.HasPrefix(f.server, first.Name)
				// A flow that did not end at the dead host must survive. Of the others, TCP must get a reset, and UDP is not checked.
				switch {
				case !endedAtDeadHost:
					if err != nil {
						l.failWithDump("after a death", f, err)
					}
				case !f.isUDP() && !errors.Is(err, syscall.ECONNRESET):
					t.Fatalf("%v: want a reset, got %v", f, err)
				}
			}
			l.openAllKinds(2)
		})
	}
}

// The hosts must pass packets to each other only when necessary.
func TestSteadyState(t *testing.T) {
	t.Parallel()
	l := newLab(t, options{hosts: 4, subnets: 2})
	l.start(l.edges...)
	l.routeTo(l.edges...)
	proxyFlows := l.openFlows("tcp", proxyPort, 10, anyClientPort)
	serviceFlows := l.openFlows("tcp", servicePort, 10, anyClientPort)
	l.awaitCopies(serviceFlows)
	// ringPackets sums a counter over the hosts. "searched" counts the packets that travel around the ring to find their connection.
	// "forwarded" counts those that go straight to the host that is known to have it.
	packetsBetweenHosts := func() int { return l.ringPackets("searched") + l.ringPackets("forwarded") }
	// awaitNoIncrease waits for a round of traffic during which the counter does not change.
	// Several rounds may be needed, because on these virtual links a retransmission can change a flow's hash.
	awaitNoIncrease := func(description string, flows []*flow, counter func() int) {
		product.Until(t, description, func() bool {
			before := counter()
			l.verifyFlows(description, flows)
			return counter() == before
		})
	}
	awaitNoIncrease("no packet passes between the hosts", slices.Concat(proxyFlows, serviceFlows), packetsBetweenHosts)

	// After a rehash, the first packets of a moved connection travel around the ring. Later ones go straight to the connection's host.
	l.routeTo(l.edges...) // the same hosts in another order, so most flows move
	awaitNoIncrease("services need no other host after a rehash", serviceFlows, packetsBetweenHosts)
	before := l.ringPackets("forwarded")
	awaitNoIncrease("connections that were found are not searched again", proxyFlows, func() int { return l.ringPackets("searched") })
	if l.ringPackets("forwarded") == before {
		t.Error("the router has moved no connection")
	}

	// The client and then the pod close each connection. The hosts must then delete their copies of the connection tracking entry. Only the
	// host that allocated the connection's NAT source port keeps its entry, in TIME_WAIT.
	for _, f := range serviceFlows {
		l.must(f.Conn.(*net.TCPConn).CloseWrite())
		if _, err := f.read(1); !errors.Is(err, io.EOF) {
			t.Fatalf("%v: want its end, got %v", f, err)
		}
	}
	product.Until(t, "one host remembers each closed connection", func() bool {
		const timeWait = 7 // TCP_CONNTRACK_TIME_WAIT in Linux
		entries, inTimeWait := 0, 0
		for _, h := range l.edges {
			inTimeWait += l.countTracked(h, func(f conntrack.Flow) bool {
				entries++
				return f.State == timeWait
			})
		}
		return entries == len(serviceFlows) && inTimeWait == entries
	})
}

// The link to the client has a small MTU. The router's ICMP errors can arrive at any host, and must still reach the flow's sender.
func TestPathMTU(t *testing.T) {
	t.Parallel()
	l := newLab(t, options{hosts: 4, subnets: 2})
	l.start(l.edges...)
	l.routeTo(l.edges[0])
	flows := slices.Concat(l.openFlows("tcp", proxyPort, 1, anyClientPort), l.openFlows("tcp", servicePort, 1, anyClientPort))
	l.routeTo(l.edges[1:]...)
	const clientMachine = 2
	for _, client := range addressesOf(clientNet, clientMachine) {
		l.shell(l.router, fmt.Sprintf("ip route add %s dev net%d mtu lock 1300", client, clientNet))
	}
	l.verifyFlows("behind a narrow link", flows)
}

// A host with an old connection in TIME_WAIT must not take the packets of a new connection from the same client port.
func TestReusedPorts(t *testing.T) {
	t.Parallel()
	const firstClientPort = 20000
	l := newLab(t, options{hosts: 3, subnets: 1})
	l.start(l.edges...)
	// Leave connections from the same client ports in TIME_WAIT on the first two hosts. Then open new ones at the third host.
	for _, h := range l.edges[:2] {
		l.routeTo(h)
		l.closeAtServer(h, l.openFlows("tcp", proxyPort, 2, firstClientPort))
	}
	l.routeTo(l.edges[2])
	flows := l.openFlows("tcp", proxyPort, 2, firstClientPort)
	for _, h := range l.edges[:2] {
		l.routeTo(h)
		l.verifyFlows("at a host that remembers the port", flows)
	}
}

// Conntrack remembers a closed connection for longer than its socket exists. The listener must not reset the next one from that port.
func TestReusedPortsAtABoundListener(t *testing.T) {
	t.Parallel()
	const firstClientPort = 20000
	l := newLab(t, options{hosts: 3, subnets: 1})
	l.start(l.edges...)
	for _, owner := range slices.Repeat(l.edges, 2) {
		l.routeTo(owner)
		flows := l.openFlows("tcp", streamPort, 2, firstClientPort)
		for _, h := range l.edges {
			l.routeTo(h)
			l.verifyFlows("through "+h.Name, flows)
		}
		l.routeTo(owner)
		for _, f := range flows {
			conn, _ := f.Conn.(*net.TCPConn)
			l.must(errors.Join(conn.SetLinger(0), conn.Close())) // a reset leaves neither side in TIME_WAIT
		}
	}
}

// A client that never reads, such as a sender of logs, learns only from a reset that its connection is gone.
func TestAClosedConnectionIsResetAtABoundListener(t *testing.T) {
	t.Parallel()
	l := newLab(t, options{hosts: 2, subnets: 1})
	l.start(l.edges...)
	l.routeTo(l.edges[0])
	for _, f := range l.openFlows("tcp", streamPort, 1, anyClientPort) {
		_, err := io.WriteString(f, closeCommand)
		l.must(err)
		_, err = io.Copy(io.Discard, f)
		l.must(err)
		product.Until(l, "a write fails", func() bool {
			_, err := io.WriteString(f, ".")
			return errors.Is(err, syscall.EPIPE)
		})
	}
}

// TCP handshakes that are unfinished during a rehash must still finish.
//
// To nftables, a half-open socket looks the same as an old socket in TIME_WAIT. This test has both for the same client ports: the third
// host has the half-open sockets, and the other two have the old ones. The third host is unsure whether a packet is its own, so it sends
// the packet around the ring. The other hosts must pass the packet on despite their old sockets, so that it returns to the third host.
func TestHandshakesDuringARehash(t *testing.T) {
	t.Parallel()
	const firstClientPort = 20000
	l := newLab(t, options{hosts: 3, subnets: 1})
	l.start(l.edges...)
	// The first host gets the client ports 20000 to 20003 in TIME_WAIT, and the second host gets 20002 to 20005.
	for i, h := range l.edges[:2] {
		l.routeTo(h)
		l.closeAtServer(h, l.openFlows("tcp", proxyPort, 2, firstClientPort+2*i))
	}
	l.routeTo(l.edges[2])
	// Connect from all six client ports: three flows over IPv4, and three over IPv6.
	flows := l.dialAcrossRehash(proxyPort, 3, firstClientPort, l.edges[2]) // the next hop stays, but the hosts are told to expect a rehash
	l.verifyFlows("after the handshake", flows)
}

// dialAcrossRehash keeps the TCP handshakes unfinished until the router leads to nextHop, by dropping the client's ACKs.
func (l *lab) dialAcrossRehash(port uint16, perFamily, firstClientPort int, nextHop *host) []*flow {
	l.Helper()
	l.shell(l.client, fmt.Sprintf(
		"nft 'table inet slow { chain out { type filter hook output priority 0; tcp dport %d tcp flags != syn drop; }; }'", port))
	flows := l.dial("tcp", port, perFamily, firstClientPort)
	l.routeTo(nextHop)
	l.shell(l.client, "nft delete table inet slow")
	return l.readGreetings(flows)
}

// askServerToClose makes the server close the connections first, so that the client can reuse its ports at once.
func (l *lab) askServerToClose(flows []*flow) {
	for _, f := range flows {
		_, err := io.WriteString(f, closeCommand)
		l.must(err)
		_, err = io.Copy(io.Discard, f)
		l.must(errors.Join(err, f.Close()))
	}
	product.Until(l, "the connections have ended", func() bool { return l.shell(l.client, "ss -Htan") == "" })
}

func (l *lab) closeAtServer(h *host, flows []*flow) {
	l.askServerToClose(flows)
	product.Until(l, "the connections are in TIME_WAIT", func() bool {
		return strings.Count(l.shell(h.Namespace, "ss -Htan state time-wait"), "\n") == len(flows)
	})
}

// The tunnel must refuse packets from a machine outside the group, from a member's unprivileged port, and to another address of the host.
func TestTunnelAcceptsOnlyMembers(t *testing.T) {
	t.Parallel()
	l := newLab(t, options{hosts: 2, subnets: 1})
	l.start(l.edges...)
	l.routeTo(l.edges...)
	target, member := l.edges[0], l.edges[1]
	// The target's tunnel uses the address target.Own. Give the target a second address. That address is in the hosts' subnet, so that the
	// member sends to it from its usual source address.
	secondAddress := netip.MustParseAddr("10.0.0.77")
	l.shell(target.Namespace, fmt.Sprintf("ip address add %s/32 dev lo", secondAddress))
	refusedBefore := l.ringPackets("refused") // At startup, the hosts may have refused each other's first probes.
	for i, sender := range []struct {
		*netns.Namespace
		port int
		to   netip.Addr
	}{
		// The tunnel listens on the UDP port tunnelPort. It accepts a packet only from a member, from a source port below 1024, and to the host's
		// own address. Each case breaks one of these conditions, in that order.
		{Namespace: l.client, port: 1000, to: target.Own},
		{Namespace: member.Namespace, port: 40000, to: target.Own},
		{Namespace: member.Namespace, port: 1000, to: secondAddress},
	} {
		l.must(sender.Do(func() error {
			conn, err := net.DialUDP("udp", &net.UDPAddr{Port: sender.port}, net.UDPAddrFromAddrPort(netip.AddrPortFrom(sender.to, tunnelPort)))
			if err != nil {
				return err
			}
			_, err = conn.Write([]byte("not from the tunnel"))
			return errors.Join(err, conn.Close())
		}))
		product.Until(t, "the packet is refused", func() bool { return l.ringPackets("refused") == refusedBefore+i+1 })
	}

	// A Service's source ranges must also apply to packets from the tunnel. The Service on guardedPort admits no client. Delete the member's
	// rules for Services, so that the member passes a client's datagram on through the tunnel. The target must then deny the datagram.
	ipv4VIP := target.Shared[0]
	l.shell(member.Namespace, "nft delete table ip headgate_services")
	l.routeTo(member)
	l.must(l.client.Do(func() error {
		conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(ipv4VIP, guardedPort)))
		if err != nil {
			return err
		}
		_, err = conn.Write([]byte("from outside the ranges"))
		return errors.Join(err, conn.Close())
	}))
	product.Until(t, "the datagram is denied", func() bool {
		return strings.Contains(l.shell(target.Namespace,
			fmt.Sprintf("nft list counter ip headgate_services udp/%s/%d/denied", ipv4VIP, guardedPort)), "packets 1 ")
	})
	if n := l.countTracked(target, func(f conntrack.Flow) bool { return f.Protocol == unix.IPPROTO_UDP }); n > 0 {
		t.Errorf("%d flows were forwarded", n)
	}
}

// A saved nftables rule set must load on a machine without the tunnel device, as happens at boot.
// The tunnel must also recover when the rules are reloaded or flushed, and when its device is deleted.
func TestFirewallReloads(t *testing.T) {
	t.Parallel()
	l := newLab(t, options{hosts: 3, subnets: 1})
	l.start(l.edges...)
	h := l.edges[0]
	// Open the flows at the second host, and then route their packets to h. The flows then depend on the tunnel of h.
	l.routeTo(l.edges[1])
	flows := l.openFlows("tcp", proxyPort, 2, anyClientPort)
	l.routeTo(h)
	l.verifyFlows("before the reload", flows)
	savedRules := savedrules.LoadAtBoot(t, h.Namespace)
	for _, damage := range []string{
		"nft flush ruleset; nft -f " + savedRules, "nft flush ruleset", "ip link del " + drain.TunnelName,
	} {
		// Wait for silence before the damage. While h has no rules, it would answer a delayed acknowledgement with a reset.
		product.Until(t, "the client has acknowledged everything", func() bool {
			return !strings.Contains(l.shell(l.edges[1].Namespace, "ss -Htni"), "unacked:")
		})
		l.shell(h.Namespace, damage)
		product.Until(t, "the tunnel is back after "+damage, func() bool {
			// Each IP family has one table, and one neighbor entry for each of the two other hosts.
			return strings.Count(l.shell(h.Namespace, "nft list tables"), "headgate_ring") == 2 &&
				strings.Count(l.shell(h.Namespace, "ip neigh show nud permanent"), drain.TunnelName) == 4
		})
		l.updateMembership(len(l.edges))
		l.verifyFlows("after "+damage, flows)
	}
}

// If a host's nftables rules are flushed while its process is stopped, nothing restores them. Its tunnel must then fail closed, and drop
// every packet. That includes the probes of the other host, whose ring therefore shrinks from two hosts to one.
func TestAFlushClosesTheTunnel(t *testing.T) {
	t.Parallel()
	l := newLab(t, options{hosts: 2, subnets: 1})
	l.start(l.edges...)
	l.edges[0].kill()
	l.updateMembership(2) // the ring still has two hosts, because the kernel of the stopped host keeps forwarding
	l.shell(l.edges[0].Namespace, "nft flush ruleset")
	l.updateMembership(1)
	l.start(l.edges[0]) // waits until the ring has two hosts again
}

// A client's full-size packet does not fit into one tunnel packet, so the tunnel needs IP fragments. If the network drops fragments, small
// packets still pass and the ring looks healthy. The receiving host must detect the loss, and list the sender in FullSizeLost.
func TestDroppedFragmentsAreReported(t *testing.T) {
	t.Parallel()
	l := newLab(t, options{hosts: 2, subnets: 1})
	l.start(l.edges...)
	awaitLost := func(want ...string) {
		product.Until(t, fmt.Sprint("the full-size packets of these hosts are lost: ", want), func() bool {
			s := l.sendCommand(l.edges[0], hostCommand{}).Tunnel
			return s.Hosts == 2 && slices.Equal(s.FullSizeLost, want)
		})
	}
	// Drop each fragment with a non-zero offset. The priority -450 puts the rule before the kernel's reassembly.
	l.shell(l.edges[0].Namespace, `nft 'add table ip network; add chain ip network in { type filter hook prerouting priority -450; }
		add rule ip network in ip frag-off & 0x1fff != 0 drop'`)
	awaitLost(l.edges[1].Name)
	if lost := l.sendCommand(l.edges[1], hostCommand{}).Tunnel.FullSizeLost; len(lost) > 0 {
		t.Errorf("the direction that works is reported as well: %v", lost)
	}
	l.shell(l.edges[0].Namespace, "nft delete table ip network")
	awaitLost()
}

func TestABlockedTunnelIsReported(t *testing.T) {
	t.Parallel()
	l := newLab(t, options{hosts: 2, subnets: 1})
	l.start(l.edges...)
	l.shell(l.edges[1].Namespace, "nft insert rule inet filter input udp dport 7948 drop") // the tunnel's port
	product.Until(t, "the other host is unreachable", func() bool {
		s := l.sendCommand(l.edges[0], hostCommand{}).Tunnel
		return s.Hosts == 1 && slices.Equal(s.Unreachable, []string{l.edges[1].Name})
	})
}

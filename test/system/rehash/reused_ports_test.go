package rehash_test

import (
	"net"
	"slices"
	"testing"
	"time"

	"headgate/test/kit/product"
	"headgate/vip/conntrack"
)

// Conntrack remembers a forwarded connection for two minutes after its end. That entry must not translate the packets of a newer
// connection from the same client port, which another host has opened.
func TestReusedPortsOfAService(t *testing.T) {
	const firstClientPort = 20000
	for name, hostSource := range map[string]bool{"pods see the VIP": false, "pods see the host": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newLab(t, options{hosts: 3, subnets: 1, hostSource: hostSource})
			l.start(l.edges...)
			previousOwner := l.edges[0]
			for _, owner := range slices.Repeat(l.edges, 2) {
				l.routeTo(owner)
				// A connection has no copy until its handshake has ended. The host that had the previous one gets its first ACK.
				flows := l.dialAcrossRehash(servicePort, 2, firstClientPort, previousOwner)
				for _, h := range l.edges {
					l.routeTo(h)
					l.verifyFlows("opened at "+owner.Name+", through "+h.Name, flows)
				}
				l.routeTo(owner)
				l.askServerToClose(flows)
				previousOwner = owner
			}
		})
	}
}

// A host whose process restarts misses the connections that the other hosts open meanwhile, and then gets their packets.
func TestReusedPortsOfAServiceDuringARestart(t *testing.T) {
	t.Parallel()
	const firstClientPort = 20000
	l := newLab(t, options{hosts: 2, subnets: 1, hostSource: true})
	restarting, other := l.edges[0], l.edges[1]
	l.start(l.edges...)
	l.routeTo(restarting)
	l.askServerToClose(l.openFlows("tcp", servicePort, 2, firstClientPort))
	restarting.kill()
	l.updateMembership(len(l.edges))
	l.routeTo(other)
	flows := l.openFlows("tcp", servicePort, 2, firstClientPort)
	l.start(restarting)
	l.routeTo(restarting)
	l.verifyFlows("after the restart", flows)
}

// The other host keeps its copy for some milliseconds after a reset. If the next connection from that client port had the same source
// port, it would be taken for the old one, and lose its entries with it.
//
// It runs alone, because a program that another test starts holds the closed sockets, and so their ports, from its fork until its exec.
func TestAClientThatReconnectsAtOnceAfterAReset(t *testing.T) {
	const firstClientPort, perFamily = 20000, 8
	l := newLab(t, options{hosts: 2, subnets: 1})
	l.start(l.edges...)
	l.routeTo(l.edges...)
	flows := l.openFlows("tcp", servicePort, perFamily, firstClientPort)
	for range 15 {
		product.Until(l, "both hosts have the connections", func() bool {
			return !slices.ContainsFunc(l.edges, func(h *host) bool { return l.countTracked(h, conntrack.Flow.IsOpen) < len(flows) })
		})
		for _, f := range flows {
			l.must(f.Conn.(*net.TCPConn).SetLinger(0))
			l.must(f.Close())
		}
		flows = l.openFlows("tcp", servicePort, perFamily, firstClientPort)
		time.Sleep(100 * time.Millisecond) // The connections' age is the test's input. The reports of the resets arrive within it.
		l.verifyFlows("after the reports of the resets", flows)
	}
}

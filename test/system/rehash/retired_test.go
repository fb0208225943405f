package rehash_test

import (
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"headgate/test/kit/product"
	"headgate/vip/conntrack"
)

// awaitEntries waits until that many conntrack entries of the service on a host contain the word.
func (l *lab) awaitEntries(h *host, count int, word string) {
	l.Helper()
	product.Until(l, fmt.Sprintf("%s has %d entries with %s", h.Name, count, word), func() bool {
		entries := l.shell(h.Namespace, fmt.Sprintf("grep -w dport=%d /proc/net/nf_conntrack | grep -w %s || true", servicePort, word))
		return strings.Count(entries, "\n") == count
	})
}

var retiredMark = fmt.Sprint("mark=", conntrack.Mark|conntrack.Retired)

// closeAcrossRehash loses the pod's last data until the router leads to nextHop. Conntrack takes a connection for closed after both FINs,
// although the pod still has to retransmit.
func (l *lab) closeAcrossRehash(flows []*flow, owner, nextHop *host) {
	const size = 4000 // bytes; few enough that the pod sends its FIN without waiting for an ACK
	l.shell(l.client, "nft 'table inet loss { chain in { type filter hook input priority 0; meta length > 200 drop; }; }'")
	for _, f := range flows {
		_, err := f.Write(make([]byte, size))
		l.must(err)
		l.must(f.Conn.(*net.TCPConn).CloseWrite())
	}
	l.awaitEntries(owner, len(flows), "TIME_WAIT")
	l.routeTo(nextHop)
	l.awaitEntries(owner, len(flows), retiredMark)
	l.shell(l.client, "nft delete table inet loss")
	for _, f := range flows {
		l.must(f.SetDeadline(time.Now().Add(waitTimeout)))
		if echo, err := io.ReadAll(f); err != nil || len(echo) != size {
			l.Errorf("%v: got %d of %d bytes: %v", f, len(echo), size, err)
		}
	}
}

// leaveRetiredEntries closes a connection of each IP family on a host, and then routes to nextHop.
func (l *lab) leaveRetiredEntries(firstClientPort int, h, nextHop *host) {
	l.routeTo(h)
	closed := l.openFlows("tcp", servicePort, 1, firstClientPort)
	l.askServerToClose(closed)
	l.routeTo(nextHop)
	l.awaitEntries(h, len(closed), retiredMark)
}

func TestARetiredConnectionDeliversItsLastData(t *testing.T) {
	for name, hostSource := range map[string]bool{"pods see the VIP": false, "pods see the host": true} {
		for nextHop := range 3 {
			t.Run(fmt.Sprintf("%s, through host %d", name, nextHop), func(t *testing.T) {
				t.Parallel()
				l := newLab(t, options{hosts: 3, subnets: 1, hostSource: hostSource})
				l.start(l.edges...)
				l.routeTo(l.edges[0])
				l.closeAcrossRehash(l.openFlows("tcp", servicePort, 1, anyClientPort), l.edges[0], l.edges[nextHop])
			})
		}
	}
}

func TestARetiredConnectionKeepsItsPacketsFromAnOlderOne(t *testing.T) {
	t.Parallel()
	const firstClientPort = 20000
	l := newLab(t, options{hosts: 2, subnets: 1, hostSource: true})
	l.start(l.edges...)
	owner := l.edges[0]
	l.leaveRetiredEntries(firstClientPort, l.edges[1], owner)
	l.closeAcrossRehash(l.openFlows("tcp", servicePort, 1, firstClientPort), owner, owner)
}

// Searches are rate-limited, so a connection must not need one for each packet.
func TestAConnectionIsFoundBehindRetiredEntries(t *testing.T) {
	t.Parallel()
	const firstClientPort = 20000
	l := newLab(t, options{hosts: 4, subnets: 1, hostSource: true})
	l.start(l.edges...)
	for _, h := range l.edges[:3] {
		l.leaveRetiredEntries(firstClientPort, h, l.edges[3])
	}
	flows := l.openFlows("tcp", servicePort, 1, firstClientPort)
	for _, h := range l.edges[:3] {
		l.routeTo(h)
		product.Until(t, h.Name+" searches no more", func() bool {
			before := l.ringPackets("searched")
			l.verifyFlows("through "+h.Name, flows)
			return l.ringPackets("searched") == before
		})
	}
}

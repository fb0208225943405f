package conntracksync

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"headgate/vip/conntrack"
)

func masqueradedFrom(port uint16) conntrack.Flow {
	f := flowFrom(port)
	f.Source, f.State = netip.AddrPortFrom(netip.MustParseAddr("192.0.2.3"), port), conntrack.Established
	return f
}

func (l *sweepLab) expectPurge(after time.Duration, want ...string) {
	l.Helper()
	l.now = l.now.Add(after)
	l.sender.purgeIfDue(l.now)
	var got []string
	l.must(l.sender.table.List(conntrack.Mark, func(f conntrack.Flow) {
		entry := fmt.Sprint(f.Client.Port())
		if f.IsRetired {
			entry += " retired"
		}
		got = append(got, entry)
	}))
	if slices.Sort(got); !slices.Equal(got, want) {
		l.Errorf("the table has the client ports %q, want %q", got, want)
	}
}

func TestARehashRetiresClosedConnections(t *testing.T) {
	l := newSweepLab(t)
	table := l.sender.table
	open, halfClosed, closed := masqueradedFrom(1), masqueradedFrom(2), masqueradedFrom(3)
	l.must(errors.Join(table.Add(open), table.Add(halfClosed), table.Add(closed), table.RecordFIN(halfClosed), table.RecordClose(closed)))
	l.sender.NotifyRehash()
	l.expectPurge(0, "1", "2", "3") // the address is still one of ARP
	l.sender.IsRouted = func(netip.Addr) bool { return true }
	l.sender.NotifyRehash()
	l.expectPurge(0, "1", "2", "3 retired")
	l.must(table.RecordClose(halfClosed))
	l.expectPurge(settleDelay, "1", "2 retired", "3 retired")
	l.must(table.RecordClose(open))
	l.expectPurge(time.Minute, "1", "2 retired", "3 retired")
}

func TestARehashDeletesClosedConnectionsOfOtherHomes(t *testing.T) {
	l := newSweepLab(t)
	table := l.sender.table
	l.sender.IsRouted = func(netip.Addr) bool { return true }
	l.sender.IsSpread = l.sender.IsRouted
	l.sender.HomeOfPort = func(port uint16) string { return map[uint16]string{1: l.sender.Host}[port] }
	own, foreign, open := flowFrom(1), flowFrom(2), flowFrom(3)
	l.must(errors.Join(table.Add(own), table.Add(foreign), table.Add(open), table.RecordClose(own), table.RecordClose(foreign)))
	l.sender.NotifyRehash()
	l.expectPurge(0, "1 retired", "3")
}

func TestARehashDeletesConnectionsThatWereReset(t *testing.T) {
	l := newSweepLab(t)
	l.sender.IsRouted = func(netip.Addr) bool { return true }
	l.must(l.sender.table.Add(masqueradedFrom(1)))
	l.resetAllFlows()
	l.must(l.sender.table.Add(masqueradedFrom(2)))
	l.expectPurge(0, "1", "2")
	l.sender.NotifyRehash()
	l.expectPurge(0, "2")
}

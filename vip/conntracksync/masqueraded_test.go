package conntracksync

import (
	"errors"
	"net/netip"
	"testing"

	"headgate/vip/conntrack"
)

func masqueradedFrom(port uint16) conntrack.Flow {
	f := flowFrom(port)
	f.Source = netip.AddrPortFrom(netip.MustParseAddr("192.0.2.3"), port)
	return f
}

func TestANewLinkLearnsOfOpenMasqueradedConnections(t *testing.T) {
	l := newSweepLab(t)
	table := l.sender.table
	open, closed := masqueradedFrom(2), masqueradedFrom(3)
	l.must(errors.Join(table.Add(flowFrom(1)), table.Add(open), table.Add(closed), table.RecordClose(closed)))
	l.link.needsSnapshot = true
	l.expectSweep(0, "P1") // on an address of ARP, no host passes their packets on
	l.sender.IsRouted = func(netip.Addr) bool { return true }
	l.link.needsSnapshot = true
	l.expectSweep(0, "P1", "U2")
	l.expectSweep(snapshotInterval+sweepInterval, "P1")
	l.ownsVIP, l.link.needsSnapshot = false, true
	l.expectSweep(0, "U2")
}

func TestAConnectionOfAnotherHostReplacesOnlyAClosedOne(t *testing.T) {
	l := newSweepLab(t)
	table := l.sender.table
	open, halfClosed, closed := masqueradedFrom(1), masqueradedFrom(2), masqueradedFrom(3)
	halfClosed.State = conntrack.Established
	l.must(errors.Join(table.Add(open), table.Add(halfClosed), table.Add(closed), table.RecordFIN(halfClosed), table.RecordClose(closed)))
	r := receiver{Replicator: l.sender.Replicator, senderHost: "other", table: table}
	for f, wantKept := range map[conntrack.Flow]bool{open: true, halfClosed: true, closed: false} {
		l.must(r.applyRecord(opInUse, f))
		if _, kept := table.Find(f.Key); kept != wantKept {
			t.Errorf("the entry of %v is kept: %t, want %t", f.Client, kept, wantKept)
		}
	}
}

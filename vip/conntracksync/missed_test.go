package conntracksync

import (
	"errors"
	"net/netip"
	"slices"
	"testing"
	"time"

	"headgate/vip/conntrack"
)

func (*sweepLab) IgnoresCopy(conntrack.Flow) bool { return false }

// connectFromOther returns the receiving end of a new connection from the host "other".
func (l *sweepLab) connectFromOther() *receiver {
	l.link.host = "other"
	r := &receiver{Replicator: l.sender.Replicator, senderHost: "other", table: l.sender.table, kernelTimeout: establishedTimeout()}
	r.supersedeOlderConnections()
	return r
}

func (l *sweepLab) deliver(r *receiver, records []byte) {
	l.Helper()
	for record := range slices.Chunk(records, recordBytes) {
		l.must(r.applyRecord(parseRecord((*[recordBytes]byte)(record))))
	}
}

// observe passes the sender an event of a connection that has completed its handshake.
func (l *sweepLab) observe(change conntrack.Change, f conntrack.Flow) {
	f.Assured = true
	l.sender.handleEvent(change, f, time.Now())
}

func (l *sweepLab) expectOpen(when string, want ...uint16) {
	l.Helper()
	var got []uint16
	l.must(l.sender.table.List(conntrack.Mark, func(f conntrack.Flow) {
		if f.IsOpen() {
			got = append(got, f.Client.Port())
		}
	}))
	if slices.Sort(got); !slices.Equal(got, want) {
		l.Errorf("%s, the client ports %v are open, want %v", when, got, want)
	}
}

func TestAMissedEndRemovesOnlyItsOwnConnection(t *testing.T) {
	for name, home := range map[string]string{"one owner": "", "at the home": "owner", "at another host": "other"} {
		l := newSweepLab(t)
		if home != "" {
			l.spreadWithHome(home)
		}
		l.sender.createdAt = time.Now().Add(-time.Hour)
		stale, otherPod, reopened := flowFrom(1), flowFrom(2), flowFrom(3)
		otherPod.Backend = netip.MustParseAddrPort("192.0.2.3:8080")
		l.must(errors.Join(l.sender.table.Add(stale), l.sender.table.Add(otherPod), l.sender.table.Add(reopened)))
		l.observe(conntrack.Opened, reopened)
		r := l.connectFromOther()
		for port := range uint16(4) {
			l.deliver(r, appendMissedEnd(nil, flowFrom(1+port), time.Minute))
		}
		l.expectOpen(name, 2, 3)
		if local, _ := l.sender.table.Find(stale.Key); local.IsRetired != (home == "owner") {
			t.Errorf("%s, the stale entry is %+v", name, local)
		}
	}
}

func TestCopiesOfEndedConnectionsAreRefusedUntilBothHostsHaveCaughtUp(t *testing.T) {
	l := newSweepLab(t)
	for port := range uint16(5) {
		l.observe(conntrack.Closed, flowFrom(1+port))
	}
	l.observe(conntrack.Destroyed, flowFrom(6)) // This entry has only expired. The other host may have carried the connection meanwhile.
	put := func(r *receiver, port uint16) { l.deliver(r, appendRecord(nil, opPut, flowFrom(port))) }
	r := l.connectFromOther()
	l.link.inSync = true
	l.deliver(r, appendRecord(nil, opMissedStart, flowFrom(2)))
	for _, port := range []uint16{1, 2, 6} {
		put(r, port)
	}
	l.expectOpen("in the first snapshot", 2, 6)

	l.deliver(r, appendRecord(nil, opEnd, conntrack.Flow{}))
	l.link.inSync = false
	put(r, 3)
	l.expectOpen("before the other host has the ends", 2, 6)
	l.link.inSync = true
	put(r, 4)
	l.expectOpen("afterwards", 2, 4, 6)
	l.connectFromOther()
	put(r, 5)
	l.expectOpen("on a connection that has been replaced", 2, 4, 6)
}

// A restarted process has forgotten the handshakes, so it goes by the time of each entry's last packet.
func TestAMissedEndSparesAConnectionThatWasUsedLater(t *testing.T) {
	for name, isSpread := range map[string]bool{"one owner": false, "spread": true} {
		l := newSweepLab(t)
		if isSpread {
			l.spreadWithHome("owner")
		}
		usedLately := withTimeout(flowFrom(1), unacknowledgedTimeout-10*time.Second)
		usedEarlier := withTimeout(flowFrom(2), unacknowledgedTimeout-2*time.Minute)
		l.must(errors.Join(l.sender.table.Add(usedLately), l.sender.table.Add(usedEarlier)))
		l.sender.sweepIfDue(l.now)
		l.deliver(l.connectFromOther(), appendMissedEnd(appendMissedEnd(nil, usedLately, time.Minute), usedEarlier, time.Minute))
		l.expectOpen(name, 1)
	}
}

func TestAllHostsGetTheEndsThatOneHasMissed(t *testing.T) {
	l := newSweepLab(t)
	l.link.host = "other"
	returning := &link{host: "returning", abortConnection: func(error) {}, needsSnapshot: true}
	l.sender.links[returning.host] = returning
	l.observe(conntrack.Closed, flowFrom(1))
	l.sender.queuedRecords = nil
	l.must(l.sender.table.Add(flowFrom(2)))
	l.sender.sweepIfDue(l.now)
	for _, to := range []*link{l.link, returning} {
		var ops []byte
		for record := range slices.Chunk(to.queue, recordBytes) {
			ops = append(ops, record[0])
		}
		if want := []byte{opMissedEnd, opPut, opEnd}; !slices.Equal(ops, want) {
			t.Errorf("%s gets the records %q, want %q", to.host, ops, want)
		}
	}
}

func TestANewLinkGetsNoSnapshotBeforeItsOwn(t *testing.T) {
	l := newSweepLab(t)
	l.must(l.sender.table.Add(flowFrom(1)))
	l.link.hasSnapshot = false
	l.expectSweep(0)
	l.link.needsSnapshot = true
	l.expectSweep(0, "P1")
}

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
	l.deliver(r, appendRecord(nil, opStart, flowFrom(2)))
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

func (l *sweepLab) expectQueued(want ...byte) {
	l.Helper()
	var got []byte
	for record := range slices.Chunk(l.sender.queuedRecords, recordBytes) {
		got = append(got, record[0])
	}
	if l.sender.queuedRecords = nil; !slices.Equal(got, want) {
		l.Errorf("the sender has queued the records %q, want %q", got, want)
	}
}

// The other host's kernel saw the reset while its process was paused. The client reconnected through this host's copy, before this host
// noticed the pause.
func TestALateReportSparesTheSuccessorAndCopiesItAgain(t *testing.T) {
	f := withTimeout(flowFrom(1), spreadLifetime)
	f.State = conntrack.Established
	for _, report := range [][]byte{appendMissedEnd(nil, f, 0), appendRecord(nil, opDelete, f), appendRecord(nil, opClosed, f)} {
		l := newSweepLab(t)
		l.spreadWithHome("other")
		r := l.connectFromOther()
		l.deliver(r, appendRecord(nil, opPut, f))
		l.sender.history.noteAck("other", time.Now())
		l.observe(conntrack.Opened, f)
		l.sender.queueNewFlow(l.sender.pending[f.Key].Flow, time.Now())
		l.expectQueued(opStart, opPut)
		l.sender.history.noteLoss("other", time.Now())

		l.deliver(r, report)
		l.expectOpen("after the record "+string(report[0]), 1)
		l.sender.queueCorrections(time.Now())
		l.expectQueued(opStart, opPut)

		l.sender.history.noteReturn("other", time.Now())
		l.deliver(r, appendRecord(nil, opDelete, f))
		l.expectOpen("after the successor's own end")
	}
}

func TestASuccessorThatHasEndedElsewhereIsNotCopied(t *testing.T) {
	l := newSweepLab(t)
	l.spreadWithHome("owner")
	r, f := l.connectFromOther(), withTimeout(flowFrom(1), spreadLifetime)
	l.deliver(r, appendRecord(nil, opPut, f))
	l.observe(conntrack.Opened, f)
	l.deliver(r, appendRecord(nil, opClosed, f))
	l.sender.queueNewFlow(f, time.Now())
	l.expectQueued()
}

func TestAnOldReleaseGetsNoMissedEndsAndNoRefusals(t *testing.T) {
	l := newSweepLab(t)
	r := l.connectFromOther()
	r.isOldRelease, l.link.isOldRelease = true, true
	l.observe(conntrack.Closed, flowFrom(1))
	if l.sender.sendMissedEvents([]*link{l.link}); len(l.link.queue) > 0 {
		t.Errorf("the old release gets the record %q", l.link.queue[0])
	}
	l.deliver(r, appendRecord(nil, opPut, flowFrom(1)))
	l.expectOpen("in the first snapshot", 1)
}

func TestAnEndThatIsReadAfterAPauseIsDatedBeforeIt(t *testing.T) {
	l := newSweepLab(t)
	const pause = 8 * time.Second
	l.sender.stalls.observe(time.Now().Add(-pause))
	l.observe(conntrack.Closed, flowFrom(1))
	ends, _ := l.sender.history.noteReturn("other", time.Now())
	if _, f := parseRecord((*[recordBytes]byte)(ends)); ageOfMissedEnd(f) < pause {
		t.Errorf("the end is reported with the age %s", ageOfMissedEnd(f))
	}
	var delay time.Duration
	for now, ticks := time.Now(), 0; ticks < 20; ticks++ {
		now = now.Add(retryInterval)
		delay = l.sender.stalls.maxEventDelay(now)
	}
	if delay != 0 {
		t.Errorf("two seconds later, events still count as %s old", delay)
	}
}

func TestAMissedEndSparesACopyThatANewConnectionUses(t *testing.T) {
	l := newSweepLab(t)
	l.spreadWithHome("other")
	r := l.connectFromOther()
	used, unused := withTimeout(flowFrom(1), spreadLifetime), withTimeout(flowFrom(2), spreadLifetime)
	l.deliver(r, appendRecord(appendRecord(nil, opPut, used), opPut, unused))
	l.must(l.sender.table.Renew(withTimeout(used, unacknowledgedTimeout))) // as a packet does
	l.deliver(r, appendMissedEnd(appendMissedEnd(nil, used, time.Minute), unused, time.Minute))
	l.expectOpen("after both ends", 1)
}

func TestAHostThatCannotReachTheOwnerStillTakesItsCopies(t *testing.T) {
	l := newSweepLab(t)
	l.observe(conntrack.Closed, flowFrom(1))
	r := l.connectFromOther()
	r.connectedAt = time.Now().Add(-time.Minute)
	l.deliver(r, appendRecord(appendRecord(nil, opEnd, conntrack.Flow{}), opPut, flowFrom(1)))
	l.expectOpen("without a link to the owner", 1)
}

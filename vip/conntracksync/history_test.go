package conntracksync

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"headgate/vip/conntrack"
)

// clientPortsOf lists the records' client ports in ascending order.
func clientPortsOf(records []byte) (ports []uint16) {
	for record := range slices.Chunk(records, recordBytes) {
		_, f := parseRecord((*[recordBytes]byte)(record))
		ports = append(ports, f.Client.Port())
	}
	slices.Sort(ports)
	return ports
}

// historyWithAbsentHost returns a history in which the host "away" was lost at that time.
func historyWithAbsentHost(lostAt time.Time) *history {
	h := new(history)
	h.noteAck("away", lostAt)
	h.noteLoss("away", lostAt)
	h.prune(lostAt)
	return h
}

func TestAReturningHostGetsWhatItHasMissed(t *testing.T) {
	lostAt := time.Now()
	h := historyWithAbsentHost(lostAt)
	later := lostAt.Add(time.Minute)
	h.noteEnd(flowFrom(1), event{kind: witnessedEnd, at: lostAt.Add(-time.Minute)})
	h.noteEnd(flowFrom(2), event{kind: witnessedEnd, at: lostAt.Add(-time.Second)}) // Its record may have been on its way.
	h.noteEnd(flowFrom(3), event{kind: witnessedEnd, at: later})
	h.noteEnd(flowFrom(4), event{kind: reportedEnd, at: later})
	h.noteHandshake(flowFrom(5), handshake, lostAt.Add(-time.Second))
	h.noteHandshake(flowFrom(6), handshake, later)
	// Short connections follow from three ports. Only two of those had an earlier connection, of which the other host may have a copy.
	for _, port := range []uint16{3, 4, 7} {
		h.noteHandshake(flowFrom(port), handshake, later)
		h.noteEndWithoutCopies(flowFrom(port), event{kind: witnessedEnd, at: later})
	}
	h.noteEnd(flowFrom(8), event{kind: reportedEnd, at: later})

	returnedAt := lostAt.Add(time.Hour)
	h.prune(returnedAt)
	ends, handshakes := h.noteReturn("away", returnedAt)
	if got := clientPortsOf(ends); !slices.Equal(got, []uint16{2, 3, 4}) {
		t.Errorf("the ends are those of the ports %v", got)
	}
	if got := clientPortsOf(handshakes); !slices.Equal(got, []uint16{6}) {
		t.Errorf("the handshakes are those of the ports %v", got)
	}

	h.noteAck("away", returnedAt)
	if h.prune(returnedAt); !h.hasEnded(flowFrom(3)) {
		t.Error("an end is forgotten while the other host's snapshot may be on its way")
	}
	if h.prune(returnedAt.Add(sweepInterval)); len(h.events) > 0 {
		t.Errorf("%d events remain after all hosts have heard of them", len(h.events))
	}
}

func TestTheHistoryIsBounded(t *testing.T) {
	lostAt := time.Now()
	h := historyWithAbsentHost(lostAt)
	now := lostAt.Add(time.Minute)
	endShortConnections := func(count int) {
		for i := range count {
			f := flowFrom(uint16(i))
			f.Client = netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(i >> 16)}), uint16(i))
			h.noteHandshake(f, handshake, now)
			h.noteEnd(f, event{kind: witnessedEnd, at: now})
		}
	}
	fromBeforeTheLoss := flowFrom(1)
	h.noteEnd(fromBeforeTheLoss, event{kind: witnessedEnd, at: now})
	endShortConnections(maxHistory + 1)
	if size := len(h.events); size != maxHistory || !h.prune(now) {
		t.Errorf("the history has %d events, or does not report that it is full", size)
	}
	if h.prune(now.Add(time.Minute)); len(h.events) != 1 || !h.hasEnded(fromBeforeTheLoss) {
		t.Errorf("a crowded history keeps %d events, want only the one that the absent host needs", len(h.events))
	}
	h.prune(now.Add(maxAbsence))
	if h.prune(now.Add(maxAbsence + sweepInterval)); len(h.events) > 0 {
		t.Error("an event is kept forever for a host that does not return")
	}
}

func TestWhichHandshakesAreNewerThanAnEnd(t *testing.T) {
	start := time.Now()
	at := func(milliseconds int) time.Time { return start.Add(time.Duration(milliseconds) * time.Millisecond) }
	const lost, regained = 10_000, 20_000
	for name, c := range map[string]struct {
		handshake, end int
		followsEnd     bool
		want           bool
	}{
		"it began before the absence":                {handshake: lost - 100, end: lost + 100},
		"it began after the end":                     {handshake: regained + 200, end: regained + 100, want: true},
		"a paused witness has noticed the end late":  {handshake: lost + 100, end: regained - 1, want: true},
		"it began and ended after the return":        {handshake: regained + 100, end: regained + 200},
		"the record of the previous end was delayed": {handshake: lost - 5200, end: lost - 5100, followsEnd: true, want: true},
		"it began again before a pause was noticed":  {handshake: lost - 100, end: regained - 1, followsEnd: true, want: true},
		"a second connection has ended":              {handshake: lost - 5000, end: lost + 100, followsEnd: true},
	} {
		h, f := historyWithAbsentHost(at(lost)), flowFrom(1)
		h.noteReturn("away", at(regained))
		if c.followsEnd {
			h.noteEnd(f, event{kind: reportedEnd, at: start})
		}
		h.noteHandshake(f, handshake, at(c.handshake))
		if got := h.hasBegunAgain(f, "away", at(c.end)); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
		otherPod := conntrack.Flow{Key: f.Key, Source: f.Source, Backend: netip.MustParseAddrPort("192.0.2.3:8080")}
		if h.hasBegunAgain(otherPod, "away", at(c.end)) {
			t.Errorf("%s: the handshake also counts for another pod", name)
		}
	}
}

func TestAnAbsenceLastsUntilASnapshotIsAcknowledged(t *testing.T) {
	lostAt := time.Now()
	h := historyWithAbsentHost(lostAt)
	h.noteReturn("away", lostAt.Add(time.Second))
	h.noteFailedReturn("away")
	h.noteHandshake(flowFrom(1), handshake, lostAt.Add(time.Minute))
	if !h.isUnknownTo("away", flowFrom(1)) {
		t.Error("the host is taken to know a connection that began after its link had failed again")
	}
}

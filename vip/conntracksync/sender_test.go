package conntracksync

import (
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"headgate/internal/realtime"
	"headgate/test/kit/netns"
	"headgate/vip/conntrack"
	"headgate/vip/nfnetlink"
)

// sweepLab is the fixture for the sender's sweeps. The sender has a real table in its own network namespace.
type sweepLab struct {
	*testing.T
	Edge    // the interface through which the sender learns the VIPs and their owners; sweepLab fakes it for a single VIP
	sender  *sender
	link    *link             // the connection to the other host; it never runs, so the sent records stay in its buffer
	socket  *nfnetlink.Socket // edits the conntrack table without the sender's knowledge
	now     time.Time
	ownsVIP bool

	hasJustHandedOver bool
	withheld          conntrack.Key
}

func (l *sweepLab) WithholdsCopy(key conntrack.Key) bool { return key == l.withheld }

func (*sweepLab) Addresses() []netip.Addr { return []netip.Addr{flowFrom(0).Service.Addr()} }

func (l *sweepLab) Owner(netip.Addr) (string, bool) {
	if l.ownsVIP {
		return "owner", true
	}
	return "other", l.hasJustHandedOver
}

func flowFrom(port uint16) conntrack.Flow {
	service := netip.MustParseAddrPort("192.0.2.100:80")
	return conntrack.Flow{
		Key:     conntrack.Key{Protocol: unix.IPPROTO_TCP, Client: netip.AddrPortFrom(netip.MustParseAddr("192.0.2.1"), port), Service: service},
		Backend: netip.MustParseAddrPort("192.0.2.2:8080"), Source: netip.AddrPortFrom(service.Addr(), port), TimeoutSeconds: 3600,
	}
}

func (*sweepLab) IgnoresCopy(conntrack.Flow) bool { return false }

// noEvents leaves a sender to find flows by sweeping.
type noEvents struct{ flowEvents }

func (noEvents) Drain(int, func(conntrack.Change, conntrack.Flow)) error { return nil }

// inNamespace opens the tables of a network namespace.
type inNamespace struct {
	linux
	*netns.Namespace
}

func (n inNamespace) openTable() (table flowTable, err error) {
	err = n.Do(func() (err error) { table, err = n.linux.openTable(); return err })
	return table, err
}

func newSweepLab(t *testing.T) *sweepLab {
	netns.Require(t)
	l := &sweepLab{T: t, now: time.Now(), ownsVIP: true}
	host := netns.New(t)
	l.must(host.Do(func() (err error) {
		l.socket, err = nfnetlink.Open()
		return err
	}))
	t.Cleanup(l.socket.Close)
	replicator := New(Config{Edge: l, Host: "owner", Log: slog.New(slog.DiscardHandler)})
	replicator.system = inNamespace{Namespace: host}
	l.sender = &sender{Replicator: replicator}
	l.sender = newSender(replicator, l.openTable(), l.openTable(), noEvents{}, func() {})
	l.link = l.addLink("other")
	return l
}

func (l *sweepLab) openTable() flowTable {
	table, err := l.sender.system.openTable()
	l.must(err)
	l.Cleanup(table.Close)
	return table
}

func (l *sweepLab) addLink(host string) *link {
	to := &link{Replicator: l.sender.Replicator, host: host, connection: connection{isConnected: true, hasSnapshot: true}}
	l.sender.links[host] = to
	return to
}

// receiverFrom returns the receiving end of a connection from a host.
func (l *sweepLab) receiverFrom(host string) *receiver {
	if l.sender.links[host] == nil {
		l.addLink(host)
	}
	return &receiver{Replicator: l.sender.Replicator, from: l.sender.links[host], table: l.openTable()}
}

func (l *sweepLab) deliver(r *receiver, records []byte) {
	l.Helper()
	for record := range slices.Chunk(records, recordBytes) {
		l.must(r.applyRecord(parseRecord((*[recordBytes]byte)(record))))
	}
	r.cleanups.Wait()
}

func (l *sweepLab) must(err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

// clearActiveMarks removes the bit conntrack.Active from the marks of all flows, as a FIN would. Ordinary sweeps do not list such flows.
func (l *sweepLab) clearActiveMarks() {
	const ctaMark = 8
	l.updateAllFlows(nfnetlink.Attribute(ctaMark, binary.BigEndian.AppendUint32(nil, conntrack.Mark)...))
}

func (l *sweepLab) resetAllFlows() {
	const ctaProtoInfo, infoTCP, tcpState = 4, 1, 1
	l.updateAllFlows(nfnetlink.Nested(ctaProtoInfo, nfnetlink.Nested(infoTCP, nfnetlink.Attribute(tcpState, conntrack.Reset))))
}

// updateAllFlows takes attributes of linux/netfilter/nfnetlink_conntrack.h.
func (l *sweepLab) updateAllFlows(change nfnetlink.Attributes) {
	const (
		msgNew      = unix.NFNL_SUBSYS_CTNETLINK << 8
		msgGet      = msgNew + 1
		ctaOriginal = 1
	)
	var tuples []nfnetlink.Attributes
	l.must(l.socket.Do(nfnetlink.Message{Type: msgGet, Flags: unix.NLM_F_DUMP}, func(m nfnetlink.Message) {
		tuples = append(tuples, nfnetlink.Nested(ctaOriginal, m.Attributes.At(ctaOriginal)))
	}))
	// A "new" message with an existing tuple updates that entry.
	for _, tuple := range tuples {
		l.must(l.socket.Do(nfnetlink.Message{Type: msgNew, Family: unix.AF_INET, Attributes: slices.Concat(tuple, change)}, nil))
	}
}

// expectSweep advances the clock, runs a sweep, and checks the records that it sends. "P1" is a put of flow 1, and "D2" a delete of
// flow 2.
func (l *sweepLab) expectSweep(after time.Duration, want ...string) {
	l.Helper()
	l.now = l.now.Add(after)
	l.link.unsent, l.sender.processedAt = nil, time.Now()
	l.sender.advanceSweep(l.now)
	var got []string
	for record := range slices.Chunk(l.link.unsent, recordBytes) {
		if op, f := parseRecord((*[recordBytes]byte)(record)); op == opPut || op == opDelete {
			got = append(got, fmt.Sprintf("%c%d", op, f.Client.Port()))
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		l.Errorf("the sweep has sent %v, want %v", got, want)
	}
}

func TestSweepsKeepTheCopiesOfHalfClosedConnections(t *testing.T) {
	l := newSweepLab(t)
	table := l.sender.table
	l.must(errors.Join(table.Add(flowFrom(1)), table.Add(flowFrom(2))))
	l.expectSweep(0, "P1", "P2")
	l.must(table.Add(flowFrom(3)))
	l.clearActiveMarks()
	l.must(errors.Join(table.Delete(flowFrom(2).Key), table.Add(flowFrom(4))))
	// Flows 1 and 3 are half closed, so the sweep does not list them. Flow 1 was sent before, so the sweep looks it up and keeps its copy.
	// Flow 3 was never sent, and goes unnoticed.
	l.expectSweep(sweepInterval, "D2", "P4")
	l.expectSweep(sweepInterval)
	// When the copy of flow 1 is about to expire, the sweep renews it.
	l.sender.copies[flowFrom(1).Key] = sentCopy{expires: l.now}
	l.expectSweep(sweepInterval, "P1")
	// A snapshot is a sweep that sends all flows, so it also finds flow 3.
	l.expectSweep(snapshotInterval, "P1", "P3", "P4")
}

func TestAStandbyHostListsNoFlows(t *testing.T) {
	l := newSweepLab(t)
	for port := range uint16(100) {
		l.must(l.sender.table.Add(flowFrom(1 + port)))
	}
	l.ownsVIP = false
	var yields atomic.Int64 // A listing yields once per 32 entries.
	t.Cleanup(realtime.OnYield(func() { yields.Add(1) }))
	l.expectSweep(0)
	if yields.Load() > 0 {
		t.Errorf("the table has yielded %d times, so it has read the flows", yields.Load())
	}
}

// After a partition, both hosts connect at once. The snapshot of the host that keeps the VIP may be listed before the flows of the other
// host have arrived, and be read after that host has given way.
func TestTheFirstSnapshotOfALinkDeletesNothing(t *testing.T) {
	winner, loser := newSweepLab(t), newSweepLab(t)
	loser.ownsVIP = false
	input := loser.receiverFrom("other")
	deliver := func() { loser.deliver(input, winner.link.unsent) }
	ofWinner, ofLoser, ended := flowFrom(1), flowFrom(2), flowFrom(3)
	winner.must(errors.Join(winner.sender.table.Add(ofWinner), input.table.Add(ofLoser), input.table.Add(ended)))
	winner.link.needsSnapshot = true
	winner.expectSweep(0, "P1")
	deliver()
	if _, found := input.table.Find(ofLoser.Key); !found {
		t.Error("the flow that began during the partition is deleted")
	}

	winner.must(winner.sender.table.Add(ofLoser))
	winner.sender.snapshotsAwaited.Store(1)
	winner.expectSweep(2 * settleDelay) // The other host's first snapshot is still arriving.
	winner.sender.snapshotsAwaited.Store(0)
	winner.expectSweep(0, "P1", "P2")
	deliver()
	if _, found := input.table.Find(ended.Key); found {
		t.Error("the second snapshot has left a flow that the owner does not have")
	}
}

func TestANewLinkGetsNoEndOfASnapshotBeforeItsOwn(t *testing.T) {
	l := newSweepLab(t)
	l.link.hasSnapshot = false
	for _, isAccepted := range []bool{false, true} {
		l.link.needsSnapshot = isAccepted
		l.expectSweep(0)
		if hasEnd := len(l.link.unsent) > 0 && l.link.unsent[0] == opEnd; hasEnd != isAccepted {
			t.Errorf("with needsSnapshot = %t, the link gets %q", isAccepted, l.link.unsent)
		}
	}
}

func TestASweepWaitsForTheReplayOfAHostThatHasAppeared(t *testing.T) {
	for name, release := range map[string]func(*sweepLab){
		"the replay ends":  func(l *sweepLab) { l.deliver(l.receiverFrom("other"), appendRecord(nil, opPing, conntrack.Flow{})) },
		"the host is mute": func(l *sweepLab) { l.link.changedAt = time.Now().Add(-idleTimeout) },
		"the host is gone": func(l *sweepLab) { l.link.noteAbsence() },
	} {
		t.Run(name, func(t *testing.T) {
			l := newSweepLab(t)
			l.must(l.sender.table.Add(flowFrom(1)))
			l.link.noteArrival()
			l.expectSweep(0)
			release(l)
			l.expectSweep(0, "P1")
		})
	}
}

func TestASnapshotIsSentInPortionsOfCurrentEntries(t *testing.T) {
	l := newSweepLab(t)
	for port := range uint16(portionSize + 2) {
		l.must(l.sender.table.Add(flowFrom(1 + port)))
	}
	l.sender.advanceSweep(l.now)
	rest := l.sender.sweep.due
	if len(rest) != 2 {
		t.Fatalf("%d flows are left after the first portion", len(rest))
	}
	l.expectSweep(0) // The portion is not acknowledged yet.
	l.must(l.sender.table.Delete(rest[0]))
	l.link.unacknowledged = l.link.batch
	l.expectSweep(0, fmt.Sprint("P", rest[1].Client.Port()))
}

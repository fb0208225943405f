package nat

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"headgate/vip/conntrack"
	"headgate/vip/nfnetlink"
)

// A gateway host copies its open connections to the other hosts, so that they survive a failover. This replication learns of connections
// from the kernel's conntrack events. It needs to know only when a forwarded connection opens and when it ends. These tests check that
// LimitEvents keeps those events, and suppresses the others.

type eventLab struct {
	*lab
	events  *conntrack.Events // the events as replication sees them
	updates *nfnetlink.Socket // all update events that the kernel sends, without a filter
}

func newEventLab(t *testing.T) *eventLab {
	l := &eventLab{lab: newLab(t)}
	l.apply(Network{ReplyPaths: []ReplyPath{{}}})
	l.must(l.edge.Do(func() (err error) { l.events, err = conntrack.Watch(); return err }))
	t.Cleanup(l.events.Close)
	l.must(l.edge.Do(func() (err error) { l.updates, err = nfnetlink.Open(); return err }))
	t.Cleanup(l.updates.Close)
	const updateGroup = 1 << (unix.NFNLGRP_CONNTRACK_UPDATE - 1) // In netlink's bit mask, bit n-1 stands for group n.
	const bufferBytes = 1 << 20
	acceptAll := []unix.SockFilter{{Code: unix.BPF_RET, K: 1 << 16}} // a BPF program that accepts up to 64 KiB of every message
	l.must(l.updates.Subscribe(updateGroup, acceptAll, bufferBytes))
	return l
}

// awaitEvent waits until the kernel reports the wanted change for the client's connection.
func (l *eventLab) awaitEvent(client net.Conn, want conntrack.Change) {
	l.Helper()
	ctx, cancel := context.WithTimeout(l.Context(), time.Minute)
	defer cancel()
	for seen := false; !seen; {
		l.must(l.events.Wait(ctx))
		// Read one event at a time, so that later events remain for the next call.
		l.must(l.events.Drain(1, func(c conntrack.Change, f conntrack.Flow) {
			seen = c == want && f.Client.String() == client.LocalAddr().String()
		}))
	}
}

// reportedStates returns the TCP states for which the kernel has sent events since the last call.
func (l *eventLab) reportedStates() (all []uint64) {
	const protoInfo, tcp, state = 4, 1, 1 // the nested netlink attributes that lead to the TCP state
	const maxReads = 100
	l.must(l.updates.Drain(maxReads, func(m nfnetlink.Message) {
		all = append(all, m.Attributes.At(protoInfo).At(tcp).At(state).Number())
	}))
	return all
}

// closeInTurn ends a connection normally. The initiator sends its FIN, and the responder closes its own end once it has seen that FIN.
func closeInTurn(initiator, responder *net.TCPConn) error {
	err := initiator.Close()
	_, readErr := io.ReadAll(responder)
	return errors.Join(err, readErr, responder.Close())
}

// abort ends a connection with a reset. The unused parameter gives it the same signature as closeInTurn.
func abort(conn, _ *net.TCPConn) error { return errors.Join(conn.SetLinger(0), conn.Close()) }

// The end of a forwarded connection must be reported whichever side closes or resets it, but without the intermediate states.
func TestEveryKindOfCloseIsReported(t *testing.T) {
	const synReceived, finWait, lastACK = 2, 4, 6 // conntrack's numbers for these TCP states
	l := newEventLab(t)
	// The host serves port 81 itself. Such a connection is not replicated, so it must cause no events.
	l.must(closeInTurn(l.connect(81)))
	if got := l.reportedStates(); len(got) > 0 {
		t.Errorf("a connection to the host itself has reported the states %v", got)
	}
	for _, closeConnection := range []func(first, second *net.TCPConn) error{closeInTurn, abort} {
		for _, podFirst := range []bool{false, true} {
			client, pod := l.connect(80)
			l.awaitEvent(client, conntrack.Opened)
			if podFirst {
				l.must(closeConnection(pod, client))
			} else {
				l.must(closeConnection(client, pod))
			}
			l.awaitEvent(client, conntrack.Closed)
			got := l.reportedStates()
			hasIntermediateState := slices.Contains(got, synReceived) || slices.Contains(got, finWait) || slices.Contains(got, lastACK)
			if hasIntermediateState {
				t.Errorf("pod first %t: needless states among %v", podFirst, got)
			}
		}
	}
}

// After a connection's first FIN, the rules turn its events off, to suppress the intermediate states. A reset must turn them on again.
func TestAResetOfAHalfClosedConnectionIsReported(t *testing.T) {
	l := newEventLab(t)
	client, pod := l.connect(80)
	l.awaitEvent(client, conntrack.Opened)
	l.must(client.CloseWrite())
	_, err := io.ReadAll(pod)
	l.must(errors.Join(err, abort(pod, client)))
	l.awaitEvent(client, conntrack.Closed)
}

// The rules set the bit Mark in the conntrack mark of every forwarded connection, and the bit Active only until its first FIN.
func TestOnlyConnectionsWithoutAFINAreActive(t *testing.T) {
	l := newEventLab(t)
	open, _ := l.connect(80)
	closed, pod := l.connect(80)
	l.must(closeInTurn(closed, pod))
	l.awaitEvent(closed, conntrack.Closed)
	clientsWithMark := func(mark uint32) (list []string) {
		l.must(l.table.List(mark, func(f conntrack.Flow) { list = append(list, f.Client.String()) }))
		return list
	}
	if got := clientsWithMark(conntrack.Mark | conntrack.Active); !slices.Equal(got, []string{open.LocalAddr().String()}) {
		t.Errorf("the active flows come from %v, want only %s", got, open.LocalAddr())
	}
	if got := clientsWithMark(conntrack.Mark); len(got) != 2 {
		t.Errorf("the marked flows come from %v, want both", got)
	}
}

// After a failover, a connection that was not replicated reaches the new host without a handshake. Its first packet must cause an
// event, because no further packet may follow. The test simulates this by deleting the conntrack entry.
func TestAConnectionThatArrivesInMidStreamIsReported(t *testing.T) {
	l := newEventLab(t)
	client, pod := l.connect(80)
	l.awaitEvent(client, conntrack.Opened)
	l.must(l.table.DeleteFunc(conntrack.Mark, func(conntrack.Flow) bool { return true }))
	l.awaitEvent(client, conntrack.Destroyed)
	_, err := client.Write([]byte{1})
	l.must(err)
	l.awaitEvent(client, conntrack.Opened)
	l.must(closeInTurn(client, pod))
	l.awaitEvent(client, conntrack.Closed)
}

func TestWaitingForEventsEndsWithItsContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	l := newEventLab(t)
	cancel()
	if l.events.Wait(ctx) == nil {
		t.Error("there are events without a connection")
	}
}

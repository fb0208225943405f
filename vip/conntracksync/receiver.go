package conntracksync

import (
	"bufio"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/internal/realtime"
	"headgate/internal/retry"
	"headgate/vip/conntrack"
)

const maxSessions = 32

// A connection from an address that belongs to no known host is closed before the TLS handshake.
func (rep *Replicator) acceptConnections(ctx context.Context, listener net.Listener) {
	context.AfterFunc(ctx, func() { _ = listener.Close() })
	var sessions errgroup.Group
	sessions.SetLimit(maxSessions)
	for {
		realtime.Yield()
		conn, err := listener.Accept()
		if err != nil { // The listener is closed because ctx has ended, or the error is temporary.
			stillRunning := retry.Sleep(ctx, retryInterval)
			if !stillRunning {
				break
			}
			continue
		}
		from := rep.linkTo(conn.RemoteAddr())
		if from == nil {
			_ = conn.Close() // nothing was written
			continue
		}
		serve := func() error {
			err := rep.receiveRecords(ctx, conn, from)
			rep.Log.Debug("no more copies from a host", "peer", from.host, "err", err)
			return conn.Close()
		}
		started := sessions.TryGo(serve)
		if !started {
			_ = conn.Close() // nothing was written
		}
	}
	_ = sessions.Wait() // each session has already logged its error
}

func (rep *Replicator) linkTo(remote net.Addr) (found *link) {
	address, _ := netip.ParseAddrPort(remote.String())
	rep.eachLink(func(l *link) {
		if l.address.Addr() == address.Addr() && (found == nil || l.isPresent) { // A new host may have the address of one that is gone.
			found = l
		}
	})
	return found
}

func (rep *Replicator) receiveRecords(ctx context.Context, tcpConn net.Conn, from *link) error {
	stop := context.AfterFunc(ctx, func() { _ = tcpConn.Close() })
	defer stop()
	config, err := newTLSConfig(rep.Edge.Keys())
	if err != nil {
		return err
	}
	table, err := rep.system.openTable()
	if err != nil {
		return err
	}
	defer table.Close()
	conn := tls.Server(tcpConn, config)
	r := receiver{Replicator: rep, from: from, table: table}
	defer r.cleanups.Wait()
	defer r.noteSnapshotEnd()
	input := bufio.NewReader(conn)
	checkedAt := time.Now()
	_ = conn.SetDeadline(checkedAt.Add(idleTimeout)) // on a closed connection, the next read fails too
	var record [recordBytes]byte
	for isFirst := true; ; isFirst = false {
		if _, err := io.ReadFull(input, record[:]); err != nil {
			return err
		}
		if isFirst { // The first read has authenticated the sender.
			r.awaitsSnapshot = true
			rep.snapshotsAwaited.Add(1)
		}
		op, f := parseRecord(&record)
		r.countRefusal(r.applyRecord(op, f))
		// Within a long batch, one record per pingInterval is acknowledged too, so that the sender knows that the connection is alive.
		isCheckDue := time.Since(checkedAt) >= pingInterval
		if isCheckDue {
			if err := verifyPeerKey(conn.ConnectionState(), rep.Edge.Keys()); err != nil { // a key rotation may have retired the sender's key
				return err
			}
			checkedAt = time.Now()
			_ = conn.SetDeadline(checkedAt.Add(pingInterval + idleTimeout)) // as above
		}
		if op == opPing || op == opEnd || isCheckDue {
			if _, err := conn.Write([]byte{op}); err != nil {
				return err
			}
		}
	}
}

// receiver applies the records of one incoming connection.
type receiver struct {
	*Replicator
	from           *link // this host's own link to the sender
	table          flowTable
	awaitsSnapshot bool
	snapshot       *receivedSnapshot // the latest one that covers an address, or nil
	cleanups       sync.WaitGroup
}

// receivedSnapshot is guarded by tableMu.
type receivedSnapshot struct {
	wasOwned map[netip.Addr]bool    // for each covered address, whether the sender owned it when the snapshot began
	listed   map[conntrack.Key]bool // the flows that have arrived since; nil once the others are deleted
	hasEnded bool
}

func (r *receiver) countRefusal(err error) {
	if err != nil && r.refused.Add(1) == 1 {
		r.Log.Warn("the kernel refused the copy of a connection; further ones are only counted", "peer", r.from.host, "err", err)
	}
}

func (r *receiver) noteSnapshotEnd() {
	if r.awaitsSnapshot {
		r.awaitsSnapshot = false
		r.snapshotsAwaited.Add(-1)
	}
}

func (r *receiver) senderOwnsAddress(f conntrack.Flow) bool {
	owner, _ := r.Edge.Owner(f.Service.Addr())
	return owner == r.from.host
}

func (r *receiver) applyRecord(op byte, f conntrack.Flow) error {
	r.tableMu.Lock()
	defer r.tableMu.Unlock()
	switch {
	case op == opPing:
		r.from.withLock(func() { r.from.heardAt = time.Now() })
	case op == opBind:
		r.queueBinding(f)
	case op == opCover:
		if r.snapshot == nil || r.snapshot.hasEnded {
			r.snapshot = &receivedSnapshot{wasOwned: map[netip.Addr]bool{}, listed: map[conntrack.Key]bool{}}
		}
		r.snapshot.wasOwned[f.Service.Addr()] = r.senderOwnsAddress(f)
	case op == opEnd:
		r.noteSnapshotEnd()
		if s := r.snapshot; s != nil && !s.hasEnded {
			s.hasEnded = true
			r.cleanups.Go(func() { r.countRefusal(r.deleteUnlisted(s)) }) // New copies must not wait for a listing of the table.
		}
	case !r.admit(op, f):
	case r.IsSpread(f.Service.Addr()):
		return r.applySpreadRecord(op, f)
	default:
		return r.applyOwnedRecord(op, f)
	}
	return nil
}

// admit settles a record with the backlogs, and reports whether it still applies. If one host has seen a connection end and the other has
// seen it open, nobody knows which came first. The opening wins, because a stale entry does less harm than a missing one.
func (r *receiver) admit(op byte, f conntrack.Flow) bool {
	switch op {
	case opOpened:
		r.eachLink(func(l *link) { l.backlog.drop(opEnded, f) })
		return !r.Edge.IgnoresCopy(f)
	case opPut:
		return !r.Edge.IgnoresCopy(f)
	case opEnded, opDelete, opFIN, opClosed:
		if r.anyLink(func(l *link) bool { return l == r.from && l.backlog.hasMissedOpening(f) }) {
			return false
		}
		r.eachLink(func(l *link) { l.backlog.drop(opOpened, f) })
	}
	return true
}

// applyOwnedRecord is for an address with one owner. An event is valid whichever host has seen it. An entry may be stale, so only those of
// the owner replace or delete open ones.
func (r *receiver) applyOwnedRecord(op byte, f conntrack.Flow) error {
	switch op {
	case opOpened, opPut:
		if r.snapshot != nil && r.snapshot.listed != nil {
			r.snapshot.listed[f.Key] = true
		}
		_, err := storeCopy(r.table, f, func(local conntrack.Flow) bool {
			if idOf(local) != idOf(f) {
				return op == opOpened || r.senderOwnsAddress(f) || local.IsClosed()
			}
			// Most entries of a snapshot are right already, and renewing them would double its cost.
			isRight := local.State == conntrack.Established && (timeoutOf(local)-timeoutOf(f)).Abs() < timeoutOf(f)/100
			return !isRight && (op == opOpened || r.senderOwnsAddress(f))
		})
		return err
	case opAssure:
		return r.table.AssureCopy(f.Key)
	case opEnded:
		if local, found := findConnection(r.table, f); found && local.IsOpen() {
			return r.table.Delete(f.Key)
		}
	case opDelete:
		local, _ := r.table.Find(f.Key)
		isMeant := f.Backend.Port() == 0 || idOf(local) == idOf(f)
		if local.HasHeadgateMark && isMeant && r.senderOwnsAddress(f) {
			return r.table.Delete(f.Key)
		}
	}
	return nil
}

// deleteUnlisted deletes the flows that a complete snapshot lacks, if its sender has owned their address throughout. A snapshot never
// lists the flows that cannot move between hosts, so those must stay.
func (r *receiver) deleteUnlisted(s *receivedSnapshot) error {
	table, err := r.system.openTable()
	if err != nil {
		return err
	}
	defer table.Close()
	hasEnded := func(f conntrack.Flow) bool {
		return s.wasOwned[f.Service.Addr()] && !s.listed[f.Key] && f.Movable() && r.senderOwnsAddress(f)
	}
	err = table.UpdateFunc(conntrack.Mark, func(f conntrack.Flow) bool {
		r.tableMu.Lock()
		defer r.tableMu.Unlock()
		return hasEnded(f)
	}, func(f conntrack.Flow) error {
		r.tableMu.Lock()
		defer r.tableMu.Unlock()
		if r.snapshot != s || !hasEnded(f) { // A copy, or the next snapshot, has just arrived.
			return nil
		}
		return table.Delete(f.Key)
	})
	r.tableMu.Lock()
	defer r.tableMu.Unlock()
	s.listed = nil
	return err
}

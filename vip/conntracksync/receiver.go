package conntracksync

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"headgate/internal/realtime"
	"headgate/internal/retry"
	"headgate/vip/conntrack"
)

const maxSessions = 32

// A connection from an address that belongs to no group member is closed before the TLS handshake.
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
		host := rep.memberAt(conn.RemoteAddr())
		if host == "" {
			_ = conn.Close() // nothing was written
			continue
		}
		serve := func() error {
			err := rep.receiveRecords(ctx, conn, host)
			rep.Log.Debug("no more copies from a host", "peer", host, "err", err)
			return conn.Close()
		}
		started := sessions.TryGo(serve)
		if !started {
			_ = conn.Close() // nothing was written
		}
	}
	_ = sessions.Wait() // each session has already logged its error
}

func (rep *Replicator) memberAt(remote net.Addr) string {
	from, _ := netip.ParseAddrPort(remote.String())
	for host, a := range rep.Edge.Members() {
		if a == from.Addr() {
			return host
		}
	}
	return ""
}

func (rep *Replicator) receiveRecords(ctx context.Context, tcpConn net.Conn, host string) error {
	stop := context.AfterFunc(ctx, func() { _ = tcpConn.Close() })
	defer stop()
	config, err := newTLSConfig(rep.Edge.Keys())
	if err != nil {
		return err
	}
	table, err := conntrack.Open()
	if err != nil {
		return err
	}
	defer table.Close()
	conn := tls.Server(tcpConn, config)
	r := receiver{Replicator: rep, senderHost: host, table: table, kernelTimeout: establishedTimeout()}
	input := bufio.NewReader(conn)
	lastAck := time.Now()
	_ = conn.SetDeadline(lastAck.Add(idleTimeout)) // on a closed connection, the next read fails too
	var record [recordBytes]byte
	for isFirst := true; ; isFirst = false {
		if _, err := io.ReadFull(input, record[:]); err != nil {
			return err
		}
		if isFirst { // The first read has authenticated the sender.
			r.isOldRelease = isToOldRelease(conn)
			r.supersedeOlderConnections()
		}
		op, f := parseRecord(&record)
		if err := r.applyRecord(op, f); err != nil {
			refusals := rep.refused.Add(1)
			if refusals == 1 {
				rep.Log.Warn("the kernel refused the copy of a connection; further ones are only counted", "peer", host, "err", err)
			}
		}
		// Acknowledge each keepalive (opPing) and each end of a full list of flows (opEnd). While other records keep arriving, acknowledge one of
		// them per pingInterval, so that the sender knows that the connection is alive.
		ackIsDue := op == opPing || op == opEnd || time.Since(lastAck) >= pingInterval
		if !ackIsDue {
			continue
		}
		if err := verifyPeerKey(conn.ConnectionState(), rep.Edge.Keys()); err != nil { // a key rotation may have retired the sender's key
			return err
		}
		lastAck = time.Now()
		_ = conn.SetDeadline(lastAck.Add(idleTimeout)) // as above
		if _, err := conn.Write([]byte{op}); err != nil {
			return err
		}
	}
}

type receiver struct {
	*Replicator
	senderHost string
	table      *conntrack.Table
	// kernelTimeout is how long this host's kernel tracks an idle connection.
	kernelTimeout time.Duration
	isOldRelease  bool // the sender does not catch up on missed events
	connectedAt   time.Time
	// hasFirstSnapshot is set once a snapshot has ended on this connection.
	hasFirstSnapshot bool
	// These maps describe the snapshot that is being received, and are nil between snapshots.
	ownedAtSnapshotStart map[netip.Addr]bool    // for each covered address, whether the sender owned it when the snapshot began
	snapshotFlows        map[conntrack.Key]bool // the flows that the snapshot has listed so far
}

func (r *receiver) senderOwnsAddress(f conntrack.Flow) bool {
	owner, _ := r.Edge.Owner(f.Service.Addr())
	return owner == r.senderHost
}

// Only the owner of a service address may replace or delete its entries. Other hosts may only add entries, because a host that was
// partitioned can have outdated flows. The exception is opMissedEnd, which rests on a packet that its sender has seen.
func (r *receiver) applyRecord(op byte, f conntrack.Flow) error {
	switch {
	case op == opPut && (r.Edge.IgnoresCopy(f) || !r.admitsCopy(f)):
		return nil
	case op == opMissedEnd:
		return r.applyMissedEnd(f)
	case op == opStart:
		r.applyStart(f)
		return nil
	case r.isEndOfPredecessor(op, f):
		r.queueCorrection(f)
		return nil
	}
	// opCover and opBind change no conntrack entry, so they are handled below for every kind of address.
	if op != opCover && op != opBind && r.IsSpread(f.Service.Addr()) {
		return r.applySpreadRecord(r.table, op, f)
	}
	switch op {
	case opCover:
		if r.ownedAtSnapshotStart == nil {
			r.ownedAtSnapshotStart = map[netip.Addr]bool{}
			r.snapshotFlows = map[conntrack.Key]bool{}
		}
		r.ownedAtSnapshotStart[f.Service.Addr()] = r.senderOwnsAddress(f)
	case opPut:
		if r.snapshotFlows != nil {
			r.snapshotFlows[f.Key] = true
		}
		if r.senderOwnsAddress(f) {
			return r.table.Put(f)
		}
		if err := r.table.Add(f); !errors.Is(err, unix.EEXIST) {
			return err
		}
	case opAssure:
		return r.table.AssureCopy(f.Key)
	case opBind:
		r.queueBinding(f)
	case opDelete:
		if r.senderOwnsAddress(f) {
			return r.table.DeleteCopy(f.Key)
		}
	case opEnd:
		r.hasFirstSnapshot = true
		// The snapshot is complete, so a local flow that it did not list has ended. Delete such a flow if the sender owned its address at the
		// start of the snapshot, and still does. A snapshot never lists the flows that cannot move between hosts, so those must stay.
		ownedAtStart := r.ownedAtSnapshotStart
		listed := r.snapshotFlows
		r.ownedAtSnapshotStart, r.snapshotFlows = nil, nil
		if ownedAtStart != nil {
			return r.table.DeleteFunc(conntrack.Mark, func(local conntrack.Flow) bool {
				missingFromSnapshot := ownedAtStart[local.Service.Addr()] && !listed[local.Key]
				return missingFromSnapshot && local.Movable() && r.senderOwnsAddress(local)
			})
		}
	}
	return nil
}

package conntracksync

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/internal/wakeup"
	"headgate/vip/conntrack"
)

const (
	retryInterval = 100 * time.Millisecond
	pingInterval  = time.Second
	idleTimeout   = 5 * time.Second
	// maxUnsentBytes limits the buffer for a slow host. Beyond it, the link reconnects, and starts over with a snapshot of all flows.
	maxUnsentBytes = 64 << 20
)

var (
	errAbsent  = errors.New("it sends no heartbeats")
	errPaused  = errors.New("this process was paused")
	errTooSlow = errors.New("it receives the copied connections too slowly")
)

// link sends records to one other host over TLS, and reconnects after errors. It outlasts that host's absence. Each connection begins with
// a replay of the backlog, and needs a snapshot.
//
// Records are sent in numbered batches. Each batch ends with an opPing, which the other host acknowledges.
type link struct {
	*Replicator
	host     string
	address  netip.AddrPort
	stop     func()
	hasBatch chan struct{} // wakes the writer
	appeared chan struct{} // ends the wait before the next attempt to connect

	mu        sync.Mutex // guards the fields below
	isPresent bool       // the host is a live member of the group
	changedAt time.Time  // when the host last appeared, vanished, or accepted a connection
	heardAt   time.Time  // when the host's own link last ended a batch
	backlog   backlog
	lastAck   time.Time
	err       error
	connection
}

// connection is the part of a link that begins anew with each attempt to connect.
type connection struct {
	abort         func(error) // nil between attempts
	isConnected   bool
	needsSnapshot bool // the host has accepted the connection, and its first snapshot has yet to begin
	hasSnapshot   bool // the first snapshot has begun
	inSync        bool // the host has acknowledged a snapshot
	unsent        []byte
	pingAt        time.Time // the latest end of the open batch
	// These are the numbers of the open batch, of the first unacknowledged one, and of the one after the latest portion of a sweep.
	batch, unacknowledged, afterPortion uint64
}

func (l *link) withLock(do func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	do()
}

// status reports an error only if the host has acknowledged nothing for idleTimeout, so that a quick reconnect goes unnoticed.
// The caller holds l.mu, as for all methods up to run.
func (l *link) status() HostStatus {
	s := HostStatus{Host: l.host, InSync: l.inSync}
	if l.err != nil && time.Since(l.lastAck) > idleTimeout {
		s.Error = l.err.Error()
	}
	return s
}

func (l *link) noteArrival() {
	if !l.isPresent {
		l.isPresent, l.changedAt, l.lastAck = true, time.Now(), time.Now()
		wakeup.Send(l.appeared)
	}
}

func (l *link) noteAbsence() {
	if l.isPresent {
		l.isPresent, l.changedAt = false, time.Now()
		l.disconnect(errAbsent) // After a cut, a new connection is faster than TCP's retransmission.
	}
}

func (l *link) disconnect(cause error) {
	if l.abort != nil {
		l.abort(cause)
		l.isConnected = false
	}
}

// awaitsReplay reports whether the host may still have events that this host has missed. Its replay precedes the end of its first batch.
func (l *link) awaitsReplay() bool {
	return l.isPresent && l.heardAt.Before(l.changedAt) && time.Since(l.changedAt) < idleTimeout
}

// remember must precede the event's send, so that a connection which begins in between does not miss it.
func (l *link) remember(op byte, f conntrack.Flow) {
	if overflows := l.backlog.add(op, f, l.batch); overflows {
		l.Log.Info("a host has missed too many connections, so it may keep some that have ended until they expire", "peer", l.host)
	}
}

func (l *link) send(op byte, f conntrack.Flow) {
	if len(l.unsent) > maxUnsentBytes {
		l.disconnect(errTooSlow)
	} else if l.isConnected {
		l.unsent, l.pingAt = appendRecord(l.unsent, op, f), time.Time{}
	}
}

func (l *link) endBatch() {
	if now := time.Now(); l.isConnected && !now.Before(l.pingAt) {
		l.send(opPing, conntrack.Flow{})
		l.batch, l.pingAt = l.batch+1, now.Add(pingInterval)
		wakeup.Send(l.hasBatch)
	}
}

func (l *link) run(ctx context.Context) {
	for ctx.Err() == nil {
		err := l.runConnection(ctx)
		var retry <-chan time.Time
		l.withLock(func() {
			if hasReplayed := l.unacknowledged > 0; hasReplayed {
				l.backlog.lostAt = time.Now()
			}
			l.backlog.keepAllForReplay()
			l.connection, l.err = connection{}, err
			if l.status().Error != "" && l.isPresent {
				retry = time.After(time.Second)
			} else if l.isPresent {
				retry = time.After(retryInterval)
			}
		})
		select {
		case <-ctx.Done():
		case <-l.appeared:
		case <-retry:
		}
	}
}

func (l *link) runConnection(ctx context.Context) error {
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	l.withLock(func() {
		if l.abort = abort; !l.isPresent {
			abort(errAbsent)
		}
	})
	conn, err := l.dial(ctx)
	if err != nil {
		return err
	}
	l.withLock(func() { l.isConnected, l.unsent = ctx.Err() == nil, l.backlog.replay() })
	wakeup.Send(l.linkChanged)
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return l.writeRecords(ctx, conn) })
	g.Go(func() error { return l.readAcks(conn) })
	<-ctx.Done()
	_ = conn.NetConn().Close() // unblocks the reader and the writer
	_ = g.Wait()               // the first error is also the context's cause
	return context.Cause(ctx)
}

func (l *link) dial(ctx context.Context) (*tls.Conn, error) {
	config, err := newTLSConfig(l.Edge.Keys())
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, idleTimeout)
	defer cancel()
	tcpConn, err := l.system.dial(ctx, l.Listen.Addr(), l.address)
	if err != nil {
		return nil, err
	}
	conn := tls.Client(tcpConn, config)
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = tcpConn.Close() // no record was written
		return nil, err
	}
	return conn, nil
}

func (l *link) writeRecords(ctx context.Context, conn *tls.Conn) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-l.hasBatch:
		}
		var records []byte
		l.withLock(func() { records, l.unsent = l.unsent, nil })
		if _, err := conn.Write(records); err != nil {
			return err
		}
	}
}

// readAcks requests the snapshot only after the first acknowledgement, because a TLS 1.3 client cannot tell earlier whether the server has
// accepted its certificate.
func (l *link) readAcks(conn net.Conn) error {
	var ack [1]byte
	for isFirst := true; ; isFirst = false {
		_ = conn.SetReadDeadline(time.Now().Add(idleTimeout)) // on a closed connection, the read below fails too
		if _, err := io.ReadFull(conn, ack[:]); err != nil {
			return err
		}
		l.withLock(func() {
			l.lastAck = time.Now()
			if isFirst { // The other host may be waiting for the end of a batch too, hence the early ping.
				l.needsSnapshot, l.changedAt, l.pingAt = true, l.lastAck, time.Time{}
				wakeup.Send(l.linkChanged)
			}
			switch ack[0] {
			case opPing:
				l.backlog.dropUpTo(l.unacknowledged)
				l.unacknowledged++
			case opEnd:
				l.inSync = true
			}
		})
	}
}

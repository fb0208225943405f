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

	"headgate/internal/retry"
	"headgate/internal/wakeup"
	"headgate/vip/conntrack"
)

const (
	retryInterval = 100 * time.Millisecond
	pingInterval  = time.Second
	idleTimeout   = 5 * time.Second
	// maxQueueBytes limits the backlog for a slow host. Beyond it, the link reconnects, and starts over with a snapshot of all flows.
	maxQueueBytes = 64 << 20
)

// link is the outgoing TLS connection over which conntrack entries are replicated to one other host. It reconnects after errors. Each
// new connection needs a snapshot of all flows, and afterwards carries the changes.
type link struct {
	Config
	host      string
	address   netip.AddrPort
	stop      func()
	wake      chan struct{}   // capacity 1; signals that queue has data
	connected chan<- struct{} // wakes the goroutine that sends the flows, after needsSnapshot has been set
	history   *history

	mu              sync.Mutex  // guards the fields below
	abortConnection func(error) // closes the connection; nil while disconnected
	needsSnapshot   bool        // the connection is new, and the other host must be sent all flows
	hasSnapshot     bool        // the sender has begun this connection's first snapshot
	isOldRelease    bool        // the other host does not catch up on missed events
	inSync          bool        // the other host has acknowledged a snapshot
	queue           []byte
	lastAck         time.Time
	err             error
}

func (l *link) withLock(do func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	do()
}

// status reports an error only if the host has acknowledged nothing for idleTimeout, so that a quick reconnect goes unnoticed.
func (l *link) status() (s HostStatus) {
	l.withLock(func() {
		s = HostStatus{Host: l.host, InSync: l.inSync}
		if l.err != nil && time.Since(l.lastAck) > idleTimeout {
			s.Error = l.err.Error()
		}
	})
	return s
}

// send drops records while the link is disconnected, because the next connection gets a snapshot.
func (l *link) send(records []byte) {
	l.withLock(func() {
		switch {
		case l.abortConnection == nil:
		case len(l.queue) > maxQueueBytes:
			l.abortConnection(errors.New("it takes the copies too slowly"))
		default:
			l.queue = append(l.queue, records...)
			wakeup.Send(l.wake)
		}
	})
}

// sendSnapshot skips a connection that waits for its own first snapshot. Both sides take the first opEnd to mean that nothing is missing.
func (l *link) sendSnapshot(records []byte) {
	var isReady bool
	l.withLock(func() { isReady = l.hasSnapshot })
	if isReady {
		l.send(records)
	}
}

func (l *link) sendMissedEvents(records []byte) {
	var isOldRelease bool
	l.withLock(func() { isOldRelease = l.isOldRelease })
	if !isOldRelease && len(records) > 0 {
		l.send(records)
	}
}

// restart ends the connection, so that the next one asks for a snapshot again.
func (l *link) restart(cause error) {
	l.withLock(func() {
		if l.abortConnection != nil {
			l.abortConnection(cause)
		}
	})
}

func (l *link) run(ctx context.Context) {
	for {
		err := l.runConnection(ctx)
		wait := retryInterval
		l.withLock(func() {
			if l.inSync {
				l.history.noteLoss(l.host, time.Now().Add(-retryInterval)) // The members are checked only that often.
			} else if l.hasSnapshot {
				l.history.noteFailedReturn(l.host)
			}
			l.abortConnection = nil
			l.queue = nil
			l.needsSnapshot, l.hasSnapshot = false, false
			l.inSync = false
			l.err = err
		})
		if l.status().Error != "" {
			wait = time.Second
		}
		if !retry.Sleep(ctx, wait) {
			return
		}
	}
}

func (l *link) runConnection(ctx context.Context) error {
	config, err := newTLSConfig(l.Edge.Keys())
	if err != nil {
		return err
	}
	dialer := tls.Dialer{Config: config, NetDialer: &net.Dialer{Timeout: idleTimeout, LocalAddr: &net.TCPAddr{IP: l.Listen.Addr().AsSlice()}}}
	conn, err := dialer.DialContext(ctx, "tcp", l.address.String())
	if err != nil {
		return err
	}
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	tlsConn, _ := conn.(*tls.Conn) // A tls.Dialer returns no other type.
	l.withLock(func() { l.abortConnection, l.isOldRelease = abort, isToOldRelease(tlsConn) })
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return l.writeRecords(ctx, conn) })
	g.Go(func() error { return l.readAcks(conn) })
	<-ctx.Done()
	_ = conn.Close() // unblocks the reader and the writer
	_ = g.Wait()     // the first error is also the context's cause
	return context.Cause(ctx)
}

// writeRecords starts with a ping, to get the first acknowledgement.
func (l *link) writeRecords(ctx context.Context, conn net.Conn) error {
	ticker := time.NewTicker(pingInterval)
	defer ticker.Stop()
	ping := appendRecord(nil, opPing, conntrack.Flow{})
	records := ping
	for {
		if _, err := conn.Write(records); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
			records = ping
		case <-l.wake:
			l.withLock(func() { records, l.queue = l.queue, nil })
		}
	}
}

// readAcks reads the other host's acknowledgements, of one byte each. It requests the snapshot only after the first of them, because a
// TLS 1.3 client cannot tell earlier whether the server has accepted its certificate.
func (l *link) readAcks(conn net.Conn) error {
	var ack [1]byte
	for first := true; ; first = false {
		_ = conn.SetReadDeadline(time.Now().Add(idleTimeout)) // on a closed connection, the read below fails too
		if _, err := io.ReadFull(conn, ack[:]); err != nil {
			return err
		}
		l.withLock(func() {
			l.lastAck = time.Now()
			if first {
				l.needsSnapshot = true
			}
			if ack[0] == opEnd { // An acknowledgement echoes a record's operation, and opEnd is the last record of a snapshot.
				l.inSync = true
			}
			if l.inSync {
				l.history.noteAck(l.host, l.lastAck)
			}
		})
		if first {
			wakeup.Send(l.connected)
		}
	}
}

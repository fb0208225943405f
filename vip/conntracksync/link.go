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
	// silenceLimit ends a connection on which nothing is heard.
	silenceLimit = 5 * time.Second
	// maxQueueBytes is how far a host may fall behind. Then it gets a new connection and a snapshot.
	maxQueueBytes = 64 << 20
)

// link sends to one member.
type link struct {
	Config
	host    string
	address netip.AddrPort
	stop    func()
	wake    chan struct{}   // capacity 1: one token is enough
	linked  chan<- struct{} // tells the sender that fresh was set

	mu     sync.Mutex  // guards the rest
	abort  func(error) // ends the connection; nil without one
	fresh  bool        // the connection needs a snapshot
	inSync bool
	queue  []byte
	heard  time.Time
	err    error
}

func (l *link) locked(do func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	do()
}

func (l *link) status() (s HostStatus) {
	l.locked(func() {
		s = HostStatus{Host: l.host, InSync: l.inSync}
		if l.err != nil && time.Since(l.heard) > silenceLimit {
			s.Error = l.err.Error()
		}
	})
	return s
}

func (l *link) send(records []byte) {
	l.locked(func() {
		switch {
		case l.abort == nil:
		case len(l.queue) > maxQueueBytes:
			l.abort(errors.New("it takes the copies too slowly"))
		default:
			l.queue = append(l.queue, records...)
			wakeup.Send(l.wake)
		}
	})
}

// restart ends the connection, so that the next one asks for a snapshot again.
func (l *link) restart(cause error) {
	l.locked(func() {
		if l.abort != nil {
			l.abort(cause)
		}
	})
}

func (l *link) run(ctx context.Context) {
	for more := true; more; {
		err := l.session(ctx)
		wait := retryInterval
		l.locked(func() { l.abort, l.queue, l.fresh, l.inSync, l.err = nil, nil, false, false, err })
		if l.status().Error != "" {
			wait = time.Second
		}
		more = retry.Sleep(ctx, wait)
	}
}

func (l *link) session(ctx context.Context) error {
	config, err := secure(l.Edge.Keys())
	if err != nil {
		return err
	}
	dialer := tls.Dialer{Config: config, NetDialer: &net.Dialer{Timeout: silenceLimit, LocalAddr: &net.TCPAddr{IP: l.Listen.Addr().AsSlice()}}}
	conn, err := dialer.DialContext(ctx, "tcp", l.address.String())
	if err != nil {
		return err
	}
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	l.locked(func() { l.abort = abort })
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return l.write(ctx, conn) })
	g.Go(func() error { return l.read(conn) })
	<-ctx.Done()
	_ = conn.Close() // it ends both
	_ = g.Wait()     // its error is the cause
	return context.Cause(ctx)
}

func (l *link) write(ctx context.Context, conn net.Conn) error {
	ticker := time.NewTicker(pingInterval)
	defer ticker.Stop()
	ping := appendRecord(nil, opPing, conntrack.Flow{})
	for records := ping; ; {
		if _, err := conn.Write(records); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
			records = ping
		case <-l.wake:
			l.locked(func() { records, l.queue = l.queue, nil })
		}
	}
}

// read asks for the snapshot only at the first answer: a client of TLS 1.3 does not learn earlier whether it was accepted.
func (l *link) read(conn net.Conn) error {
	var answer [1]byte
	for first := true; ; first = false {
		_ = conn.SetReadDeadline(time.Now().Add(silenceLimit)) // if it is closed, the read fails
		if _, err := io.ReadFull(conn, answer[:]); err != nil {
			return err
		}
		l.locked(func() { l.heard, l.fresh, l.inSync = time.Now(), l.fresh || first, l.inSync || answer[0] == opEnd })
		if first {
			wakeup.Send(l.linked)
		}
	}
}

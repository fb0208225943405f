package conntracksync

import (
	"context"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"headgate/internal/retry"
	"headgate/internal/wakeup"
)

const (
	simulatedLatency = time.Millisecond
	// retransmission is how often the simulated TCP tries again while a host is cut off.
	retransmission = 200 * time.Millisecond
)

// simulatedConn is one end of a TCP connection. Closing it discards what has not arrived yet, as a reset does.
type simulatedConn struct {
	net.Conn // nil, for the methods that nobody calls
	process  *simulatedProcess
	peer     *simulatedConn
	changed  chan struct{}

	mu       sync.Mutex
	received []byte
	inFlight []byte // towards the peer
	isClosed bool
	isReset  bool
	deadline time.Time
}

func connectProcesses(from, to *simulatedProcess) (client, server *simulatedConn) {
	client = &simulatedConn{process: from, changed: make(chan struct{}, 1)}
	server = &simulatedConn{process: to, changed: make(chan struct{}, 1), peer: client}
	client.peer = server
	return client, server
}

func (c *simulatedConn) update(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
	wakeup.Send(c.changed)
}

func (c *simulatedConn) transmit() {
	if !c.process.host.reaches(c.peer.process.host) {
		c.mu.Lock()
		defer c.mu.Unlock()
		if !c.isClosed {
			time.AfterFunc(retransmission, c.transmit)
		}
		return
	}
	c.process.host.group.wire.Lock() // keeps the bytes of two timers in order
	defer c.process.host.group.wire.Unlock()
	var data []byte
	var isClosed, isRefused bool
	c.update(func() { data, c.inFlight, isClosed = c.inFlight, nil, c.isClosed })
	c.peer.update(func() {
		c.peer.received, c.peer.isReset, isRefused = append(c.peer.received, data...), isClosed, c.peer.isClosed
	})
	c.update(func() { c.isReset = c.isReset || isRefused })
}

func (c *simulatedConn) Write(b []byte) (int, error) {
	c.process.awaitThaw()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isClosed || c.isReset || c.process.isKilled.Load() {
		return 0, unix.EPIPE
	}
	c.inFlight = append(c.inFlight, b...)
	time.AfterFunc(simulatedLatency, c.transmit)
	return len(b), nil
}

func (c *simulatedConn) Read(b []byte) (int, error) {
	for {
		c.process.awaitThaw()
		n, deadline, err := c.tryRead(b)
		if c.process.host.table.isSlow {
			time.Sleep(time.Duration(n) * 50 * time.Microsecond / recordBytes) // the cost of applying the records
		}
		if n > 0 || err != nil {
			return n, err
		}
		select {
		case <-c.changed:
		case <-time.After(time.Until(deadline)):
		}
	}
}

func (c *simulatedConn) tryRead(b []byte) (n int, deadline time.Time, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.isClosed || c.process.isKilled.Load():
		return 0, deadline, net.ErrClosed
	case c.deadline.IsZero():
		deadline = time.Now().Add(time.Hour)
	case !time.Now().Before(c.deadline):
		return 0, deadline, os.ErrDeadlineExceeded
	default:
		deadline = c.deadline
	}
	n = copy(b, c.received)
	if c.received = c.received[n:]; n == 0 && c.isReset {
		err = unix.ECONNRESET
	}
	return n, deadline, err
}

func (c *simulatedConn) Close() error {
	c.update(func() { c.isClosed, c.inFlight = true, nil })
	time.AfterFunc(simulatedLatency, c.transmit)
	return nil
}

func (c *simulatedConn) SetDeadline(t time.Time) error {
	c.update(func() { c.deadline = t })
	return nil
}

func (c *simulatedConn) SetReadDeadline(t time.Time) error { return c.SetDeadline(t) }
func (*simulatedConn) SetWriteDeadline(time.Time) error    { return nil } // Write never blocks.

func (c *simulatedConn) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(c.peer.process.host.address)
}

type simulatedListener struct {
	net.Listener // nil, as above
	waiting      chan net.Conn
	closed       chan struct{}
}

func (l *simulatedListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.waiting:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *simulatedListener) Close() error {
	close(l.closed)
	return nil
}

func (p *simulatedProcess) listen(context.Context, netip.AddrPort) (net.Listener, error) {
	return p.listener, nil
}

func (p *simulatedProcess) dial(ctx context.Context, _ netip.Addr, to netip.AddrPort) (net.Conn, error) {
	const synInterval = time.Second
	other := p.host.group.hosts[to.Addr().As4()[3]]
	for wait := simulatedLatency; retry.Sleep(ctx, wait); wait = synInterval {
		if !p.host.reaches(other) {
			continue
		}
		listening := other.process.Load()
		if listening.isKilled.Load() {
			return nil, unix.ECONNREFUSED
		}
		client, server := connectProcesses(p, listening)
		listening.listener.waiting <- server
		return client, nil
	}
	return nil, ctx.Err()
}

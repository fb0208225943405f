package heartbeat

import (
	"bufio"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"headgate/internal/rawio"
	"headgate/internal/retry"
	"headgate/internal/wakeup"
)

// A session is a TCP connection that carries heartbeats between this host and another host of the group (a member). Each host dials the
// other, so two hosts normally have two sessions. If a member closes a session and refuses a new connection, it has probably crashed.
//
// Each frame consists of a two-byte length and one packet.
//
// In the handshake, each side proves that it is alive by echoing a nonce from the other side (a challenge):
//  1. The accepting side sends its challenge, which is called the greeting. The kernel of a dying process may still accept a connection,
//     but only a live process can send a greeting.
//  2. The dialer responds, and sends its own challenge.
//  3. The accepting side responds in runSession, as it does to any later challenge.

const (
	dialTimeout      = 250 * time.Millisecond
	handshakeTimeout = time.Second
	// maxHandshakes limits the incoming handshakes in progress. Further connections are greeted and closed.
	maxHandshakes = 32
	// A session is closed and dialed again after idleMisses heartbeat intervals without a packet, but not before minIdleTimeout.
	// Otherwise TCP could need minutes to notice that a network outage is over.
	idleMisses     = 20
	minIdleTimeout = 2 * time.Second
	maxRedialDelay = time.Second
)

func (c Config) idleTimeout() time.Duration { return max(idleMisses*c.Interval, minIdleTimeout) }

type dialLoop struct {
	address   netip.AddrPort
	stop      context.CancelFunc
	redialNow chan struct{} // ends the wait before the next dial; signaled when the member closes a session that this host had accepted
}

type session struct {
	conn        net.Conn
	raw         rawio.Conn
	reader      *bufio.Reader
	remoteIP    netip.Addr // the remote IP; the port is omitted because it changes with every connection
	host        string     // the member's name; empty for an accepted connection until its handshake is done
	incarnation uint64
	proof       packet // the response that has ended the handshake
	dialed      bool
	idleNanos   atomic.Int64 // the time since the last packet; each heartbeat round adds one interval
}

// newSession closes the connection on error.
func newSession(conn net.Conn) (*session, error) {
	raw, err := rawio.New(conn.(*net.TCPConn))
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	from, _ := conn.RemoteAddr().(*net.TCPAddr) // nil gives the zero address
	return &session{conn: conn, raw: raw, reader: bufio.NewReader(raw), remoteIP: from.AddrPort().Addr().Unmap()}, nil
}

// The caller holds d.mu.
func (d *Detector) reconcileMembers(ctx context.Context, running *sync.WaitGroup) {
	d.monitor.setMembers(d.wantedMembers)
	isWanted := map[string]bool{}
	for _, remote := range d.wantedMembers {
		isWanted[remote.Host] = true
		if known := d.dialLoops[remote.Host]; known != nil {
			if known.address == remote.Address {
				continue
			}
			known.stop()
		}
		dialCtx, stop := context.WithCancel(ctx)
		loop := &dialLoop{address: remote.Address, stop: stop, redialNow: make(chan struct{}, 1)}
		d.dialLoops[remote.Host] = loop
		running.Go(func() { d.keepSession(dialCtx, remote, loop.redialNow) })
	}
	for host, loop := range d.dialLoops {
		if !isWanted[host] {
			loop.stop()
			delete(d.dialLoops, host)
		}
	}
	d.sendAll(outgoing{kind: kindHeartbeat})
}

func (d *Detector) keepSession(ctx context.Context, remote Member, redialNow <-chan struct{}) {
	redialDelay := d.cfg.Interval
	for ctx.Err() == nil {
		s, err := d.dial(ctx, remote)
		switch {
		case err == nil:
			redialDelay = d.cfg.Interval
			begun := time.Now()
			end := d.runSession(ctx, s)
			// If the member has closed the session, redial at once, because the result shows whether it has crashed. But back off if the
			// session was very short, so that the loop cannot spin.
			if end == endedByMember && time.Since(begun) > d.cfg.Interval {
				continue
			}
		case indicatesCrash(err):
			d.withMonitor(func(now time.Time) { d.monitor.handleDialRefused(now, remote.Host, err.Error()) })
		}
		select {
		case <-ctx.Done():
		case <-redialNow:
		case <-time.After(redialDelay):
			redialDelay = retry.Backoff{Initial: d.cfg.Interval, Max: maxRedialDelay}.Next(redialDelay)
		}
	}
}

// errNoGreeting means that the member's kernel accepted the connection, but closed it before the greeting.
var errNoGreeting = errors.New("closed before the greeting")

// indicatesCrash reports whether a dial error shows that no process serves the member's port. Timeouts and local network errors do not
// show that.
func indicatesCrash(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, errNoGreeting)
}

func (d *Detector) dial(ctx context.Context, remote Member) (*session, error) {
	dialer := net.Dialer{Timeout: dialTimeout}
	dialer.SetMultipathTCP(false) // Crash detection needs each session to be one plain TCP connection.
	// Connect from the listen address if there is a specific one. The kernel might otherwise choose a virtual IP address, which can move
	// away.
	listenIP := d.cfg.Listen.Addr()
	sameFamily := listenIP.Is4() == remote.Address.Addr().Is4()
	if !listenIP.IsUnspecified() && sameFamily {
		dialer.LocalAddr = net.TCPAddrFromAddrPort(netip.AddrPortFrom(listenIP, 0))
	}
	conn, err := dialer.DialContext(ctx, "tcp", remote.Address.String())
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	s, err := newSession(conn)
	if err != nil {
		return nil, err
	}
	s.host = remote.Host
	s.dialed = true
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() }) // unblocks the handshake
	defer stop()
	if err := d.handshakeAsDialer(s); err != nil {
		_ = conn.Close() // the handshake error is more useful
		return nil, err
	}
	return s, nil
}

func (d *Detector) handshakeAsDialer(s *session) error {
	if err := s.conn.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return fmt.Errorf("set a deadline: %w", err)
	}
	greeting, err := d.readPacket(s)
	if err != nil {
		if closedByMember(err) {
			return errNoGreeting
		}
		return fmt.Errorf("read the greeting: %w", err)
	}
	if greeting.kind != kindChallenge {
		return errMalformed
	}
	if greeting.from != s.host {
		d.rejected.record(RejectedSender{
			Channel: Session, From: s.conn.RemoteAddr().String(), ClaimedHost: greeting.from, Reason: "at this address " + s.host + " was expected",
		}, time.Now())
		return errors.New("another host answers at this address")
	}

	response := outgoing{kind: kindResponse, nonce: greeting.nonce, to: s.host}
	ownChallenge := outgoing{kind: kindChallenge, to: s.host}
	_, _ = rand.Read(ownChallenge.nonce[:]) // never fails (crypto/rand)
	if err := s.write(d.seal(response, overSession), d.seal(ownChallenge, overSession)); err != nil {
		return err
	}
	return d.awaitResponse(s, ownChallenge.nonce)
}

func (d *Detector) awaitResponse(s *session, nonce [nonceBytes]byte) error {
	for {
		p, err := d.readPacket(s)
		if err != nil {
			return fmt.Errorf("handshake: %w", err)
		}
		answersChallenge := p.kind == kindResponse && p.nonce == nonce && p.to == d.cfg.Host
		// The dialer also checks the sender's name, whereas the accepting side learns it here.
		isExpectedSender := s.host == "" || p.from == s.host
		if answersChallenge && isExpectedSender {
			s.host = p.from
			s.incarnation = p.incarnation
			s.proof = p
			return nil
		}
	}
}

func (d *Detector) acceptSessions(ctx context.Context, running *sync.WaitGroup) error {
	slots := make(chan struct{}, maxHandshakes) // a semaphore for the handshakes in progress
	for {
		conn, err := d.listener.Accept()
		switch {
		case ctx.Err() != nil || errors.Is(err, net.ErrClosed):
			return nil //nolint:nilerr // a normal shutdown
		case err != nil:
			d.cfg.Log.Error("accept a session", "err", err) // usually a temporary lack of file descriptors
			if !retry.Sleep(ctx, d.cfg.Interval) {
				return nil
			}
			continue
		}
		s, err := newSession(conn)
		if err != nil {
			continue // the member dials again
		}
		select {
		case slots <- struct{}{}:
			running.Go(func() { d.serveAcceptedSession(ctx, s, func() { <-slots }) })
		default:
			// Too many handshakes are in progress. Greet with a dummy nonce before closing.
			// If the connection closed without a greeting, the dialer would suspect a crash.
			_ = d.greet(s, [nonceBytes]byte{})
			_ = conn.Close() // not logged, so that a flood cannot fill the log
		}
	}
}

func (d *Detector) greet(s *session, nonce [nonceBytes]byte) error {
	if err := s.conn.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return fmt.Errorf("set a deadline: %w", err)
	}
	return s.write(d.seal(outgoing{kind: kindChallenge, nonce: nonce}, overSession))
}

func (d *Detector) handshakeAsAcceptor(s *session) error {
	var nonce [nonceBytes]byte
	_, _ = rand.Read(nonce[:]) // never fails (crypto/rand)
	if err := d.greet(s, nonce); err != nil {
		return err
	}
	return d.awaitResponse(s, nonce)
}

// serveAcceptedSession calls releaseSlot once, when the handshake has succeeded or failed.
func (d *Detector) serveAcceptedSession(ctx context.Context, s *session, releaseSlot func()) {
	stop := context.AfterFunc(ctx, func() { _ = s.conn.Close() })
	defer stop()
	if err := d.handshakeAsAcceptor(s); err != nil {
		_ = s.conn.Close() // readPacket has already recorded any rejected packet
		releaseSlot()
		return
	}
	releaseSlot()
	if s.host == d.cfg.Host { // Another process has proved that it is alive under this host's name.
		d.withMonitor(d.monitor.reportOwnNameClash)
		_ = s.conn.Close() // the monitor reports the duplicate host name
		return
	}
	end := d.runSession(ctx, s)
	// If the member has closed the session, dial it at once to find out whether it has crashed.
	if end == endedByMember {
		d.withMonitor(func(time.Time) {
			if loop := d.dialLoops[s.host]; loop != nil {
				wakeup.Send(loop.redialNow)
			}
		})
	}
}

type sessionEnd int

const (
	endedLocally  sessionEnd = iota // for example by a timeout, a newer session, or shutdown
	endedByMember                   // FIN or RST
)

func (d *Detector) runSession(ctx context.Context, s *session) sessionEnd {
	stop := context.AfterFunc(ctx, func() { _ = s.conn.Close() })
	defer stop()
	d.withMonitor(func(now time.Time) { d.addSession(now, s) })
	reply := func(message outgoing) { d.sendSession(s, message) }
	err := s.conn.SetDeadline(time.Time{}) // no deadline is needed, because sendHeartbeats closes idle sessions
	for err == nil {
		var p packet
		p, err = d.readPacket(s)
		if err == nil && p.from == s.host {
			s.idleNanos.Store(0)
			d.handleAuthenticated(Session, p, &s.remoteIP, reply)
		}
	}
	end := endedLocally
	if ctx.Err() == nil && closedByMember(err) {
		end = endedByMember
	}
	d.withMonitor(func(time.Time) {
		delete(d.sessions, s)
		if end == endedByMember {
			d.monitor.handleSessionClosed(s.host, s.incarnation)
		}
	})
	_ = s.conn.Close() // the session is over, so an error does not matter
	return end
}

// The caller holds d.mu.
func (d *Detector) addSession(now time.Time, s *session) {
	for other := range d.sessions {
		if other.host == s.host && other.incarnation == s.incarnation && other.dialed == s.dialed {
			delete(d.sessions, other)
			_ = other.conn.Close() // also stops the goroutine that reads it
		}
	}
	d.sessions[s] = struct{}{}
	if s.dialed {
		d.monitor.handleDialed(s.host, s.incarnation)
	}
	d.monitor.handleHandshake(now, s.proof)
	d.sendSession(s, outgoing{kind: kindHeartbeat})
}

// sendSession sends a message, and closes the session if the send buffer is full because the member has stopped reading. Other errors
// are ignored here, because runSession gets them when it reads.
func (d *Detector) sendSession(s *session, message outgoing) {
	err := s.write(d.seal(message, overSession))
	if errors.Is(err, rawio.ErrFull) {
		_ = s.conn.Close() // half a frame may have been sent
	}
}

func (s *session) write(packets ...[]byte) error {
	var frames []byte
	for _, p := range packets {
		frames = binary.BigEndian.AppendUint16(frames, uint16(len(p)))
		frames = append(frames, p...)
	}
	if err := s.raw.Send(frames); err != nil {
		return fmt.Errorf("send: %w", err)
	}
	return nil
}

// An invalid packet ends the session, because the rest of the stream cannot be trusted either.
func (d *Detector) readPacket(s *session) (packet, error) {
	b, err := readFrame(s.reader)
	if err != nil {
		return packet{}, err
	}
	p, err := d.keys.Load().open(b, overSession)
	if err != nil {
		d.rejected.record(RejectedSender{Channel: Session, From: s.remoteIP.String(), ClaimedHost: p.from, Reason: err.Error()}, time.Now())
		return packet{}, err
	}
	return p, nil
}

func readFrame(r io.Reader) ([]byte, error) {
	var head [2]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, fmt.Errorf("read a frame: %w", err)
	}
	length := int(binary.BigEndian.Uint16(head[:]))
	if length > maxPacketBytes {
		return nil, errMalformed
	}
	b := make([]byte, length)
	if _, err := io.ReadFull(r, b); err != nil {
		return nil, fmt.Errorf("read a frame: %w", err)
	}
	return b, nil
}

func closedByMember(err error) bool {
	if errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, net.ErrClosed) {
		return false
	}
	gotFIN := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
	gotRST := errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
	return gotFIN || gotRST
}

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

// A session is a TCP connection that carries heartbeats between this host and another host of the group (a member). If a member closes
// its session and refuses a new connection, it has probably crashed. Each frame consists of a two-byte length and one packet.
//
// In the handshake, each side proves that it is alive by echoing a nonce from the other side (a challenge). The accepting side sends
// its challenge first, as the greeting. The kernel of a dying process may still accept a connection, but cannot send a greeting. The
// dialer then responds, and sends its own challenge.

const (
	dialTimeout      = 250 * time.Millisecond
	handshakeTimeout = time.Second
	// maxHandshakes limits the incoming handshakes in progress. Further connections are greeted and closed.
	handshakes = 32
	// A session is closed and dialed again after idleMisses heartbeat intervals without a packet, but not before minIdleTimeout.
	// Otherwise TCP could need minutes to notice that a network outage is over.
	idleMisses = 20
	idleLeast  = 2 * time.Second
	redialMost = time.Second
)

func (c Config) idle() time.Duration { return max(idleMisses*c.Interval, idleLeast) }

// dialLoop controls the goroutine that keeps a session with one member.
type remote struct {
	address netip.AddrPort
	stop    context.CancelFunc
	ended   chan struct{} // signalled when the member closes the session that it had dialed
}

type session struct {
	conn        net.Conn
	raw         rawio.Conn // wraps conn
	reader      *bufio.Reader
	from        netip.Addr // the remote IP; the port is omitted because it changes with every connection
	host        string
	incarnation uint64       // the random ID of the member's process
	dialed      bool         // this host opened the connection
	quiet       atomic.Int64 // the time since the last packet, counted in whole heartbeat intervals
}

// newSession wraps a TCP connection. On error, it closes the connection.
func newSession(conn net.Conn) (*session, error) {
	raw, err := rawio.New(conn.(*net.TCPConn)) //nolint:forcetypeassert // all callers pass a TCP connection
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	from, _ := conn.RemoteAddr().(*net.TCPAddr) // nil gives the zero address
	return &session{conn: conn, raw: raw, reader: bufio.NewReader(raw), from: from.AddrPort().Addr().Unmap()}, nil
}

// reconcileMembers starts a dial loop for each new or moved member in d.wanted, and stops obsolete loops. The caller holds d.mu.
func (d *Detector) setMembers(ctx context.Context, running *sync.WaitGroup) {
	d.judge.watch(d.wanted)
	keep := map[string]bool{}
	for _, p := range d.wanted {
		keep[p.Host] = true
		if known := d.members[p.Host]; known != nil {
			if known.address == p.Address {
				continue
			}
			known.stop()
		}
		dialing, stop := context.WithCancel(ctx)
		r := &remote{address: p.Address, stop: stop, ended: make(chan struct{}, 1)}
		d.members[p.Host] = r
		running.Go(func() { d.keepSession(dialing, p, r.ended) })
	}
	for host, r := range d.members {
		if !keep[host] {
			r.stop()
			delete(d.members, host)
		}
	}
	d.sendAll(outgoing{kind: beat})
}

// keepSession connects to a member and reconnects with backoff until ctx ends. It reports refused connections to the monitor.
func (d *Detector) keepSession(ctx context.Context, p Member, ended <-chan struct{}) {
	wait := d.cfg.Interval
	for ctx.Err() == nil {
		s, err := d.dial(ctx, p)
		switch {
		case err == nil:
			wait = d.cfg.Interval
			begun := time.Now()
			if d.runSession(ctx, s) == endedByMember && time.Since(begun) > wait {
				continue // redial at once, because the result shows whether the member has crashed
			}
		case proves(err):
			d.do(func(now time.Time) { d.judge.refused(now, p.Host, err.Error()) })
		}
		select {
		case <-ctx.Done():
		case <-ended:
		case <-time.After(wait):
			wait = retry.Backoff{Initial: d.cfg.Interval, Max: redialMost}.Next(wait)
		}
	}
}

// errNoGreeting means that the member's kernel accepted the connection, but closed it before the greeting.
var errUngreeted = errors.New("closed before the greeting")

// indicatesCrash reports whether a dial error shows that no process serves the member's port. Timeouts and local network errors do not
// show that.
func proves(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, errUngreeted)
}

// dial connects and does the dialer's part of the handshake.
func (d *Detector) dial(ctx context.Context, p Member) (*session, error) {
	dialer := net.Dialer{Timeout: dialTimeout}
	dialer.SetMultipathTCP(false)
	if own := d.cfg.Listen.Addr(); !own.IsUnspecified() && own.Is4() == p.Address.Addr().Is4() {
		dialer.LocalAddr = net.TCPAddrFromAddrPort(netip.AddrPortFrom(own, 0))
	}
	conn, err := dialer.DialContext(ctx, "tcp", p.Address.String())
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	s, err := newSession(conn)
	if err != nil {
		return nil, err
	}
	s.host = p.Host
	s.dialed = true
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() }) // unblocks the handshake
	defer stop()
	if err := d.introduce(s); err != nil {
		_ = conn.Close() // the handshake error is more useful
		return nil, err
	}
	return s, nil
}

func (d *Detector) introduce(s *session) error {
	if err := s.conn.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return fmt.Errorf("set a deadline: %w", err)
	}
	greeting, err := d.readPacket(s)
	if err != nil {
		if closedByMember(err) {
			return errUngreeted
		}
		return fmt.Errorf("read the greeting: %w", err)
	}
	if greeting.kind != challenge {
		return errMalformed
	}
	if greeting.from != s.host {
		d.strangers.note(Stranger{Detector: Session, From: s.conn.RemoteAddr().String(), Claims: greeting.from, Reason: "at this address " + s.host + " was expected"}, time.Now())
		return errors.New("another host answers at this address")
	}
	ours := outgoing{kind: challenge, to: s.host}
	_, _ = rand.Read(ours.nonce[:]) // never fails (crypto/rand)
	if err := s.write(d.seal(outgoing{kind: answer, nonce: greeting.nonce, to: s.host}, overSession), d.seal(ours, overSession)); err != nil {
		return err
	}
	return d.awaitAnswer(s, ours.nonce)
}

// awaitResponse reads packets until the other side has echoed the nonce. It skips heartbeats that arrive first.
func (d *Detector) awaitAnswer(s *session, nonce [nonceBytes]byte) error {
	for {
		p, err := d.readPacket(s)
		if err != nil {
			return fmt.Errorf("handshake: %w", err)
		}
		if p.kind == answer && p.nonce == nonce && p.to == d.cfg.Host && (s.host == "" || p.from == s.host) {
			s.host = p.from
			s.incarnation = p.incarnation
			return nil
		}
	}
}

// acceptSessions accepts connections until the listener is closed.
func (d *Detector) accept(ctx context.Context, running *sync.WaitGroup) error {
	slots := make(chan struct{}, handshakes) // a semaphore for the handshakes in progress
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
			running.Go(func() { d.welcome(ctx, s, func() { <-slots }) })
		default:
			_ = d.greet(s, [nonceBytes]byte{}) // without a greeting, the dialer would suspect a crash
			_ = conn.Close()                   // not logged, so that a flood cannot fill the log
		}
	}
}

func (d *Detector) greet(s *session, nonce [nonceBytes]byte) error {
	if err := s.conn.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return fmt.Errorf("set a deadline: %w", err)
	}
	return s.write(d.seal(outgoing{kind: challenge, nonce: nonce}, overSession))
}

// serveSession performs the accepting side of the handshake, and then runs the session. It calls releaseSlot once, when the handshake
// has succeeded or failed.
func (d *Detector) welcome(ctx context.Context, s *session, proven func()) {
	release := sync.OnceFunc(proven)
	defer release()
	stop := context.AfterFunc(ctx, func() { _ = s.conn.Close() })
	defer stop()
	var nonce [nonceBytes]byte
	_, _ = rand.Read(nonce[:]) // never fails (crypto/rand)
	err := d.greet(s, nonce)
	if err == nil {
		err = d.awaitAnswer(s, nonce)
	}
	if err != nil {
		_ = s.conn.Close() // readPacket has already recorded any rejected packet
		return
	}
	release()
	if s.host == d.cfg.Host {
		d.do(d.judge.selfClash)
		_ = s.conn.Close() // the monitor reports the duplicate host name
		return
	}
	if d.runSession(ctx, s) == endedByMember {
		d.do(func(time.Time) {
			if r := d.members[s.host]; r != nil {
				wakeup.Send(r.ended)
			}
		})
	}
}

type ending int

const (
	endedHere     ending = iota // for example by a timeout, a newer session, or shutdown
	endedByMember               // FIN or RST
)

// runSession receives until the session ends.
func (d *Detector) runSession(ctx context.Context, s *session) ending {
	stop := context.AfterFunc(ctx, func() { _ = s.conn.Close() })
	defer stop()
	d.do(func(now time.Time) { d.join(now, s) })
	reply := func(l outgoing) { d.sendSession(s, l) }
	err := s.conn.SetDeadline(time.Time{}) // no deadline is needed, because sendHeartbeats closes idle sessions
	for err == nil {
		var p packet
		if p, err = d.readPacket(s); err == nil && p.from == s.host {
			s.quiet.Store(0)
			d.believe(Session, p, &s.from, reply)
		}
	}
	end := endedHere
	if ctx.Err() == nil && closedByMember(err) {
		end = endedByMember
	}
	d.do(func(time.Time) {
		delete(d.sessions, s)
		if end == endedByMember {
			d.judge.ended(s.host, s.incarnation)
		}
	})
	_ = s.conn.Close() // the session is over, so an error does not matter
	return end
}

// addSession registers a session, and closes an older session with the same member in the same direction. The caller holds d.mu.
func (d *Detector) join(now time.Time, s *session) {
	for other := range d.sessions {
		if other.host == s.host && other.dialed == s.dialed {
			delete(d.sessions, other)
			_ = other.conn.Close() // also stops the goroutine that reads it
		}
	}
	d.sessions[s] = struct{}{}
	d.judge.greeted(now, s.host, s.incarnation)
	d.sendSession(s, outgoing{kind: beat})
}

// sendSession sends a message, and closes the session if the send buffer is full because the member has stopped reading. Other errors
// are ignored here, because runSession gets them when it reads.
func (d *Detector) sendSession(s *session, l outgoing) {
	if errors.Is(s.write(d.seal(l, overSession)), rawio.ErrFull) {
		_ = s.conn.Close() // half a frame may have been sent
	}
}

// write puts each packet into a frame, and sends all frames with one system call.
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

// readPacket reads and authenticates the next packet. An invalid packet ends the session, because the rest of the stream cannot be
// trusted either.
func (d *Detector) readPacket(s *session) (packet, error) {
	b, err := readFrame(s.reader)
	if err != nil {
		return packet{}, err
	}
	p, err := d.keys.Load().open(b, overSession)
	if err != nil {
		d.strangers.note(Stranger{Detector: Session, From: s.from.String(), Claims: p.from, Reason: err.Error()}, time.Now())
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
	if length > maxPacket {
		return nil, errMalformed
	}
	b := make([]byte, length)
	if _, err := io.ReadFull(r, b); err != nil {
		return nil, fmt.Errorf("read a frame: %w", err)
	}
	return b, nil
}

// closedByMember reports whether a read error was caused by a FIN or RST, rather than by a timeout, a local close or an invalid frame.
func closedByMember(err error) bool {
	if errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, net.ErrClosed) {
		return false
	}
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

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

// A session is a TCP connection of frames, each with two bytes of length and one packet. The accepting side sends a challenge at once. That is
// the greeting, which the backlog of a dying listener cannot send. The dialer answers, and sends its own challenge. After both answers, each
// side knows that the other process is alive.

const (
	dialTimeout      = 250 * time.Millisecond
	handshakeTimeout = time.Second
	// handshakes bounds the accepted connections that have not proven themselves; more are greeted and closed.
	handshakes = 32
	// idleMisses is after how many quiet intervals (but at least idleLeast) a session is given up and dialed again:
	// TCP may need minutes to notice that a cut has healed.
	idleMisses = 20
	idleLeast  = 2 * time.Second
	redialMost = time.Second
)

func (c Config) idle() time.Duration { return max(idleMisses*c.Interval, idleLeast) }

// remote is a member whose session is kept by a goroutine.
type remote struct {
	address netip.AddrPort
	stop    context.CancelFunc
	ended   chan struct{} // capacity 1: the member ended a session that it had dialed: dial now
}

type session struct {
	conn        net.Conn
	raw         rawio.Conn // of conn
	reader      *bufio.Reader
	from        netip.Addr // without the port, because each redial has another
	host        string
	incarnation uint64
	dialed      bool         // by this host
	quiet       atomic.Int64 // nanoseconds since the last packet, in whole intervals
}

// newSession takes over a TCP connection, and closes it if it fails.
func newSession(conn net.Conn) (*session, error) {
	raw, err := rawio.New(conn.(*net.TCPConn)) //nolint:forcetypeassert // of network tcp
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	from, _ := conn.RemoteAddr().(*net.TCPAddr) // nil gives the zero address
	return &session{conn: conn, raw: raw, reader: bufio.NewReader(raw), from: from.AddrPort().Addr().Unmap()}, nil
}

// setMembers follows what SetMembers wants. The lock is held.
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

// keepSession dials the member for ever, and finds out what the end of a session means.
func (d *Detector) keepSession(ctx context.Context, p Member, ended <-chan struct{}) {
	wait := d.cfg.Interval
	for ctx.Err() == nil {
		s, err := d.dial(ctx, p)
		switch {
		case err == nil:
			wait = d.cfg.Interval
			begun := time.Now()
			if d.runSession(ctx, s) == endedByMember && time.Since(begun) > wait {
				continue // at once: the redial is the proof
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

// errUngreeted is a connection that the member's kernel accepted and ended before the greeting.
var errUngreeted = errors.New("closed before the greeting")

// proves says whether a redial shows that nobody serves the port: refused, or ended before the greeting. Timeouts and
// errors of this host's own network show nothing.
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
		_ = conn.Close() // the handshake's error counts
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

// awaitAnswer reads until the other end has proven itself; its heartbeats may come first.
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

// accept takes connections until the listener is closed.
func (d *Detector) accept(ctx context.Context, running *sync.WaitGroup) error {
	slots := make(chan struct{}, handshakes) // a semaphore, hence more than 1
	for {
		conn, err := d.listener.Accept()
		switch {
		case ctx.Err() != nil || errors.Is(err, net.ErrClosed):
			return nil //nolint:nilerr // the end that was asked for
		case err != nil:
			d.cfg.Log.Error("accept a session", "err", err) // out of file descriptors, which is temporary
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
			_ = d.greet(s, [nonceBytes]byte{}) // shows that this process lives
			_ = conn.Close()                   // a flood of connections is not worth a line
		}
	}
}

func (d *Detector) greet(s *session, nonce [nonceBytes]byte) error {
	if err := s.conn.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return fmt.Errorf("set a deadline: %w", err)
	}
	return s.write(d.seal(outgoing{kind: challenge, nonce: nonce}, overSession))
}

// welcome does the accepting part of the handshake and runs the session; proven is called when it no longer counts
// among the handshakes.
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
		_ = s.conn.Close() // strangers were noted when they were read
		return
	}
	release()
	if s.host == d.cfg.Host {
		d.do(d.judge.selfClash)
		_ = s.conn.Close() // reported by the judge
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
	endedHere     ending = iota // by this side: a deadline, another session, the end
	endedByMember               // FIN or RST
)

// runSession receives until the session ends.
func (d *Detector) runSession(ctx context.Context, s *session) ending {
	stop := context.AfterFunc(ctx, func() { _ = s.conn.Close() })
	defer stop()
	d.do(func(now time.Time) { d.join(now, s) })
	reply := func(l outgoing) { d.sendSession(s, l) }
	err := s.conn.SetDeadline(time.Time{}) // beat closes a quiet session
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
	_ = s.conn.Close() // its end was read already
	return end
}

// join registers a session. It replaces an older one of the same direction. The lock is held.
func (d *Detector) join(now time.Time, s *session) {
	for other := range d.sessions {
		if other.host == s.host && other.dialed == s.dialed {
			delete(d.sessions, other)
			_ = other.conn.Close() // its reader ends with it
		}
	}
	d.sessions[s] = struct{}{}
	d.judge.greeted(now, s.host, s.incarnation)
	d.sendSession(s, outgoing{kind: beat})
}

// sendSession ends a session whose member has stopped reading. The reader sees all other errors itself.
func (d *Detector) sendSession(s *session, l outgoing) {
	if errors.Is(s.write(d.seal(l, overSession)), rawio.ErrFull) {
		_ = s.conn.Close() // half a frame may have been sent
	}
}

// write sends packets, each in a frame, in one segment where they fit.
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

// readPacket reads the next packet that is to be believed. One that is not ends the session: TCP keeps frames in
// order, so nothing after it is better.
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

// closedByMember distinguishes a FIN or RST from a deadline, from what this side closed, and from bytes that are not a frame.
func closedByMember(err error) bool {
	if errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, net.ErrClosed) {
		return false
	}
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

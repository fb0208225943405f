package bgp

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	packet "github.com/osrg/gobgp/v4/pkg/packet/bgp"

	"headgate/gateway/bgpconfig"
	"headgate/internal/wakeup"
)

const (
	// openTimeout bounds the exchange of OPEN messages.
	openTimeout = 10 * time.Second
	// closeTimeout is how long the router gets to read the last message.
	closeTimeout = 300 * time.Millisecond
	// endOfRIBDelay is how long a newly started process delays the End-of-RIB marker if it has nothing to announce yet. On that marker, a
	// router with graceful restart drops the routes that it has kept from the previous process.
	settleTime = 5 * time.Second
)

// session is one BGP connection to a router, from the OPEN message until the connection closes. It only sends routes, and discards the
// routes that it receives.
type session struct {
	peer *peer
	conn *net.TCPConn
	in   *bufio.Reader
	at   site

	// These fields are negotiated during the handshake.
	asn         uint32
	fourOctets  bool
	holdTime    time.Duration
	families    []bgpconfig.Family
	nextHops    map[bgpconfig.Family][]netip.Addr
	established bool

	sent     map[netip.Prefix]bgpconfig.Attributes // the routes that the router currently has from this host
	complete bool
}

func newSession(p *peer, conn *net.TCPConn, at site) *session {
	return &session{peer: p, conn: conn, in: bufio.NewReaderSize(conn, 1<<16), at: at, holdTime: openTimeout}
}

// run establishes the session and keeps it running. It returns the reason why the session has ended.
func (s *session) run(ctx context.Context) error {
	var reading sync.WaitGroup
	defer reading.Wait()
	defer s.conn.Close()
	// Close the connection closeTimeout after ctx is canceled, so that an unresponsive router cannot block the shutdown.
	defer context.AfterFunc(ctx, func() { time.AfterFunc(closeTimeout, func() { _ = s.conn.Close() }) })()
	if err := s.open(); err != nil {
		return err
	}
	select {
	case <-s.peer.pathDown: // discard a BFD failure from before this session
	default:
	}
	s.established = true
	s.peer.up(s)
	ended := make(chan error, 1)
	refresh := make(chan struct{}, 1)
	reading.Go(func() { ended <- s.listen(refresh) })
	return s.speak(ctx, ended, refresh)
}

// sendLoop sends route updates and keepalives until the session ends. readErr delivers the error that ends readLoop, and refresh
// signals that the router has requested all routes again.
func (s *session) speak(ctx context.Context, ended <-chan error, refresh <-chan struct{}) error {
	keepalive := time.NewTicker(cmp.Or(s.holdTime/3, time.Minute))
	defer keepalive.Stop()
	settled := time.After(time.Until(s.peer.speaker.started.Add(settleTime)))
	advertise := s.peer.link.timer() // repeats the IPv6 router advertisement for unnumbered BGP
	err := s.update()
	for err == nil {
		select {
		case why := <-ended:
			return why
		case <-s.peer.outdated:
			err = s.update()
		case <-refresh:
			err = s.write(s.announcements(s.sent, nil)...)
		case <-settled:
			err = s.endOfRIB()
		case <-keepalive.C:
			if s.holdTime > 0 {
				err = s.write(packet.NewBGPKeepAliveMessage())
			}
		case <-advertise:
			s.peer.repeatAdvertisement()
			advertise = s.peer.link.timer()
		case <-s.peer.pathDown:
			const bfdDown = 10 // RFC 9384
			s.notify(packet.BGP_ERROR_CEASE, bfdDown, nil)
			return failf(bgpconfig.Lost, "BFD has failed: the link or the router is down, or one side was too busy to keep the interval")
		case <-ctx.Done():
			s.leave(ended)
			return ctx.Err()
		}
	}
	// A write has failed. If the router has closed the connection, its last message says why.
	select {
	case why := <-ended:
		return why
	case <-time.After(closeTimeout):
		return err
	}
}

// shutdown closes the session cleanly. For a graceful restart it omits the NOTIFICATION, so that the router keeps the routes.
func (s *session) leave(ended <-chan error) {
	if s.peer.GracefulRestart == 0 || !s.peer.speaker.keepRoutes.Load() {
		s.notify(packet.BGP_ERROR_CEASE, packet.BGP_ERROR_SUB_ADMINISTRATIVE_SHUTDOWN, nil)
	}
	if s.conn.CloseWrite() == nil {
		// Wait until the router closes its side. Closing with unread data would reset the connection before the router has read everything.
		<-ended
	}
}

// readLoop reads the router's messages until the session ends, and signals each ROUTE-REFRESH on refresh.
func (s *session) listen(refresh chan struct{}) error {
	for {
		message, err := s.read()
		if err != nil {
			return err
		}
		switch message.(type) {
		case *packet.BGPRouteRefresh:
			wakeup.Send(refresh)
		case *packet.BGPOpen:
			return s.refuse(packet.NewMessageError(packet.BGP_ERROR_FSM_ERROR, 0, nil, "a second OPEN"))
		}
	}
}

// read returns the next message. An UPDATE is skipped unread and yields nil, and a NOTIFICATION is an error.
func (s *session) read() (packet.BGPBody, error) {
	// Renew the hold timer only if the read may block. This avoids setting a timer for each message of a full routing table.
	if s.in.Buffered() < packet.BGP_MAX_MESSAGE_LENGTH {
		deadline := time.Time{}
		if s.holdTime > 0 {
			deadline = time.Now().Add(s.holdTime)
		}
		_ = s.conn.SetReadDeadline(deadline) // the read reports a closed connection
	}
	data, err := s.in.Peek(packet.BGP_HEADER_LENGTH)
	if err != nil {
		return nil, s.broken(err)
	}
	var header packet.BGPHeader
	if err := header.DecodeFromBytes(data); err != nil {
		return nil, s.refuse(err)
	}
	if header.Len > packet.BGP_MAX_MESSAGE_LENGTH {
		return nil, s.refuse(packet.NewMessageError(packet.BGP_ERROR_MESSAGE_HEADER_ERROR, packet.BGP_ERROR_SUB_BAD_MESSAGE_LENGTH, data[16:18], "too long"))
	}
	if header.Type == packet.BGP_MSG_UPDATE {
		_, err := s.in.Discard(int(header.Len))
		return nil, s.broken(err)
	}
	data = make([]byte, header.Len)
	if _, err := io.ReadFull(s.in, data); err != nil {
		return nil, s.broken(err)
	}
	if body := data[packet.BGP_HEADER_LENGTH:]; header.Type == packet.BGP_MSG_OPEN {
		s.peer.offer.heardExtended = isExtended(body)
		open, err := parseOpen(body)
		if err != nil {
			return nil, s.refuse(err)
		}
		return open, nil
	}
	message, err := packet.ParseBGPMessage(data)
	if err != nil {
		return nil, s.refuse(err)
	}
	if n, is := message.Body.(*packet.BGPNotification); is {
		return nil, s.notified(n)
	}
	return message.Body, nil
}

// explainIOError converts a read or write error into a fault for the operator. It returns nil for nil.
func (s *session) broken(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, os.ErrDeadlineExceeded):
		s.notify(packet.BGP_ERROR_HOLD_TIMER_EXPIRED, 0, nil)
		return failf(bgpconfig.Lost, "the router has not answered for %s", s.holdTime)
	case !s.established:
		return rejected(s.at)
	}
	return failf(bgpconfig.Lost, "the connection to the router has ended: %v", err)
}

// rejectMessage sends a NOTIFICATION that tells the router what is wrong with its message, and returns the corresponding fault.
func (s *session) refuse(err error) error {
	e := &packet.MessageError{TypeCode: packet.BGP_ERROR_MESSAGE_HEADER_ERROR}
	errors.As(err, &e)
	s.notify(e.TypeCode, e.SubTypeCode, e.Data)
	return failf(bgpconfig.ProtocolError, "the router has sent an invalid message: %v", err)
}

// sendNotification sends a NOTIFICATION, which is the last message of a session. It ignores errors, because the connection may be gone.
func (s *session) notify(code, subcode uint8, data []byte) {
	if message, err := packet.NewBGPNotificationMessage(code, subcode, data).Serialize(); err == nil {
		_ = s.conn.SetWriteDeadline(time.Now().Add(closeTimeout))
		_, _ = s.conn.Write(message)
	}
}

// write sends the messages in a single write. It fails if the router accepts no data for the hold time, which ends the session (RFC 9687).
func (s *session) write(messages ...*packet.BGPMessage) error {
	var data []byte
	for _, m := range messages {
		one, err := m.Serialize()
		if err != nil {
			return err
		}
		data = append(data, one...)
	}
	if len(data) == 0 {
		return nil
	}
	_ = s.conn.SetWriteDeadline(time.Now().Add(cmp.Or(s.holdTime, openTimeout))) // the write reports a closed connection
	_, err := s.conn.Write(data)
	return s.broken(err)
}

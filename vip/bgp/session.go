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
	// settleTime is how long a new process that announces nothing yet holds back the End-of-RIB marker. At the marker, a router drops the
	// routes that it has kept from the process before.
	settleTime = 5 * time.Second
)

// session is one TCP connection to a peer.
type session struct {
	peer *peer
	conn *net.TCPConn
	in   *bufio.Reader
	at   site

	// As negotiated.
	asn         uint32
	fourOctets  bool
	holdTime    time.Duration
	families    []bgpconfig.Family
	nextHops    map[bgpconfig.Family][]netip.Addr
	established bool

	sent     map[netip.Prefix]bgpconfig.Attributes
	complete bool // the End-of-RIB marker has been sent
}

func newSession(p *peer, conn *net.TCPConn, at site) *session {
	return &session{peer: p, conn: conn, in: bufio.NewReaderSize(conn, 1<<16), at: at, holdTime: openTimeout}
}

// run returns why the session has ended.
func (s *session) run(ctx context.Context) error {
	var reading sync.WaitGroup
	defer reading.Wait()
	defer s.conn.Close()
	// Once ctx ends, nothing waits for a silent router for longer than this.
	defer context.AfterFunc(ctx, func() { time.AfterFunc(closeTimeout, func() { _ = s.conn.Close() }) })()
	if err := s.open(); err != nil {
		return err
	}
	select {
	case <-s.peer.pathDown: // from before this session
	default:
	}
	s.established = true
	s.peer.up(s)
	ended := make(chan error, 1)
	refresh := make(chan struct{}, 1)
	reading.Go(func() { ended <- s.listen(refresh) })
	return s.speak(ctx, ended, refresh)
}

func (s *session) speak(ctx context.Context, ended <-chan error, refresh <-chan struct{}) error {
	keepalive := time.NewTicker(cmp.Or(s.holdTime/3, time.Minute))
	defer keepalive.Stop()
	settled := time.After(time.Until(s.peer.speaker.started.Add(settleTime)))
	advertise := s.peer.link.timer()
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

// leave ends the session in order. Without a NOTIFICATION, a router with graceful restart keeps the routes.
func (s *session) leave(ended <-chan error) {
	if s.peer.GracefulRestart == 0 || !s.peer.speaker.keepRoutes.Load() {
		s.notify(packet.BGP_ERROR_CEASE, packet.BGP_ERROR_SUB_ADMINISTRATIVE_SHUTDOWN, nil)
	}
	if s.conn.CloseWrite() == nil {
		<-ended // closing with unread data would reset the connection before the router has read
	}
}

// listen reads until the session ends.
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
	if s.in.Buffered() < packet.BGP_MAX_MESSAGE_LENGTH { // a full table does not set a timer for each message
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

// broken explains an error of the connection, if there is one.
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

// refuse tells the router what is wrong with its message.
func (s *session) refuse(err error) error {
	e := &packet.MessageError{TypeCode: packet.BGP_ERROR_MESSAGE_HEADER_ERROR}
	errors.As(err, &e)
	s.notify(e.TypeCode, e.SubTypeCode, e.Data)
	return failf(bgpconfig.ProtocolError, "the router has sent an invalid message: %v", err)
}

// notify sends the last message of a session, if the connection still takes it.
func (s *session) notify(code, subcode uint8, data []byte) {
	if message, err := packet.NewBGPNotificationMessage(code, subcode, data).Serialize(); err == nil {
		_ = s.conn.SetWriteDeadline(time.Now().Add(closeTimeout))
		_, _ = s.conn.Write(message)
	}
}

// write sends messages in one piece. A router that reads nothing for the hold time loses the session (RFC 9687).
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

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
	openTimeout = 10 * time.Second
	// closeTimeout is how long the router gets to read the last message.
	closeTimeout = 300 * time.Millisecond
	// endOfRIBDelay gives a restarted process time to learn which addresses it should announce. During a graceful restart, the router drops
	// the previous process's routes when it gets End-of-RIB.
	endOfRIBDelay = 5 * time.Second

	readBufferBytes    = 64 << 10
	unspecifiedSubcode = 0
)

// session is one BGP connection to a router, from the OPEN message until the connection closes. It only sends routes, and discards the
// routes that it receives.
type session struct {
	peer     *peer
	conn     *net.TCPConn
	reader   *bufio.Reader
	peerPath peerPath

	// These fields are negotiated during the handshake.
	routerASN              uint32
	routerHasFourOctetASNs bool
	holdTime               time.Duration // openTimeout until negotiated; 0 disables the hold timer and keepalives
	families               []bgpconfig.Family
	nextHops               map[bgpconfig.Family][]netip.Addr
	established            bool

	sentRoutes   map[netip.Prefix]bgpconfig.Attributes // the routes that the router currently has from this host
	endOfRIBSent bool
}

func newSession(p *peer, conn *net.TCPConn, path peerPath) *session {
	return &session{peer: p, conn: conn, reader: bufio.NewReaderSize(conn, readBufferBytes), peerPath: path, holdTime: openTimeout}
}

func (s *session) run(ctx context.Context) error {
	var reading sync.WaitGroup
	defer reading.Wait()
	defer s.conn.Close()
	// Close the connection closeTimeout after ctx is canceled, so that an unresponsive router cannot block the shutdown.
	stopWatchingContext := context.AfterFunc(ctx, func() {
		time.AfterFunc(closeTimeout, func() { _ = s.conn.Close() })
	})
	defer stopWatchingContext()
	if err := s.handshake(); err != nil {
		return err
	}
	select {
	case <-s.peer.bfdFailed: // discard a BFD failure from before this session
	default:
	}
	s.established = true
	s.peer.markUp(s)
	readErr := make(chan error, 1)
	refresh := make(chan struct{}, 1)
	reading.Go(func() { readErr <- s.readLoop(refresh) })
	return s.sendLoop(ctx, readErr, refresh)
}

func (s *session) sendLoop(ctx context.Context, readErr <-chan error, refresh <-chan struct{}) error {
	// A ticker needs a positive period, so with a hold time of 0 it ticks once a minute, and the loop ignores the ticks.
	keepalive := time.NewTicker(cmp.Or(s.holdTime/3, time.Minute))
	defer keepalive.Stop()
	// If there are no routes to announce, this timer sends End-of-RIB. The delay counts from the start of the Speaker, not of this session.
	endOfRIBDeadline := s.peer.speaker.started.Add(endOfRIBDelay)
	endOfRIBDue := time.After(time.Until(endOfRIBDeadline))
	advertisementDue := s.peer.discovery.advertisementTimer()
	err := s.syncRoutes()
	for err == nil {
		select {
		case reason := <-readErr:
			return reason
		case <-s.peer.routesChanged:
			err = s.syncRoutes()
		case <-refresh:
			err = s.write(s.announcements(s.sentRoutes, nil)...)
		case <-endOfRIBDue:
			err = s.sendEndOfRIB()
		case <-keepalive.C:
			if s.holdTime > 0 {
				err = s.write(packet.NewBGPKeepAliveMessage())
			}
		case <-advertisementDue:
			s.peer.repeatAdvertisement()
			advertisementDue = s.peer.discovery.advertisementTimer()
		case <-s.peer.bfdFailed:
			const bfdDown = 10 // the subcode "BFD Down" of RFC 9384
			s.sendNotification(packet.BGP_ERROR_CEASE, bfdDown, nil)
			return newFault(bgpconfig.Lost, "BFD has failed: the link or the router is down, or one side was too busy to keep the interval")
		case <-ctx.Done():
			s.shutdown(readErr)
			return ctx.Err()
		}
	}
	// A write has failed. If the router has closed the connection, its last message says why.
	select {
	case reason := <-readErr:
		return reason
	case <-time.After(closeTimeout):
		return err
	}
}

// For a graceful restart, shutdown omits the NOTIFICATION, so that the router keeps the routes.
func (s *session) shutdown(readErr <-chan error) {
	isGracefulRestart := s.peer.GracefulRestart != 0 && s.peer.speaker.keepRoutes.Load()
	if !isGracefulRestart {
		s.sendNotification(packet.BGP_ERROR_CEASE, packet.BGP_ERROR_SUB_ADMINISTRATIVE_SHUTDOWN, nil)
	}
	if s.conn.CloseWrite() == nil {
		// Wait until the router closes its side. Closing with unread data would reset the connection before the router has read everything.
		<-readErr
	}
}

func (s *session) readLoop(refresh chan struct{}) error {
	for {
		message, err := s.read()
		if err != nil {
			return err
		}
		switch message.(type) {
		case *packet.BGPRouteRefresh:
			wakeup.Send(refresh)
		case *packet.BGPOpen:
			return s.rejectMessage(packet.NewMessageError(packet.BGP_ERROR_FSM_ERROR, unspecifiedSubcode, nil, "an unexpected second OPEN message"))
		}
	}
}

// read returns the body of the next message. For an UPDATE, it discards the message without parsing it, and returns nil, nil. For a
// NOTIFICATION, it returns an error.
func (s *session) read() (packet.BGPBody, error) {
	s.renewHoldTimer()
	headerBytes, err := s.reader.Peek(packet.BGP_HEADER_LENGTH)
	if err != nil {
		return nil, s.handleIOError(err)
	}
	var header packet.BGPHeader
	if err := header.DecodeFromBytes(headerBytes); err != nil {
		return nil, s.rejectMessage(err)
	}
	if header.Len > packet.BGP_MAX_MESSAGE_LENGTH {
		lengthField := headerBytes[16:18] // follows the marker of 16 bytes; the NOTIFICATION must quote it
		return nil, s.rejectMessage(packet.NewMessageError(packet.BGP_ERROR_MESSAGE_HEADER_ERROR, packet.BGP_ERROR_SUB_BAD_MESSAGE_LENGTH,
			lengthField, "too long"))
	}
	if header.Type == packet.BGP_MSG_UPDATE {
		if _, err := s.reader.Discard(int(header.Len)); err != nil {
			return nil, s.handleIOError(err)
		}
		return nil, nil
	}
	data := make([]byte, header.Len) // includes the header, which Peek has not consumed
	if _, err := io.ReadFull(s.reader, data); err != nil {
		return nil, s.handleIOError(err)
	}
	if header.Type == packet.BGP_MSG_OPEN {
		body := data[packet.BGP_HEADER_LENGTH:]
		s.peer.openOptions.routerSentExtended = isExtended(body)
		open, err := parseOpen(body)
		if err != nil {
			return nil, s.rejectMessage(err)
		}
		return open, nil
	}
	message, err := packet.ParseBGPMessage(data)
	if err != nil {
		return nil, s.rejectMessage(err)
	}
	if n, ok := message.Body.(*packet.BGPNotification); ok {
		return nil, s.explainNotification(n)
	}
	return message.Body, nil
}

func (s *session) renewHoldTimer() {
	// If a whole message is buffered, the read cannot block. This avoids setting a timer for each message of a full routing table.
	if s.reader.Buffered() >= packet.BGP_MAX_MESSAGE_LENGTH {
		return
	}
	deadline := time.Time{}
	if s.holdTime > 0 {
		deadline = time.Now().Add(s.holdTime)
	}
	_ = s.conn.SetReadDeadline(deadline) // the read reports a closed connection
}

func (s *session) handleIOError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, os.ErrDeadlineExceeded):
		s.sendNotification(packet.BGP_ERROR_HOLD_TIMER_EXPIRED, unspecifiedSubcode, nil)
		return newFault(bgpconfig.Lost, "the router has not answered for %s", s.holdTime)
	case !s.established: // The router has closed the connection during the handshake, without giving a reason.
		return rejectedFault(s.peerPath)
	}
	return newFault(bgpconfig.Lost, "the connection to the router has ended: %v", err)
}

func (s *session) rejectMessage(err error) error {
	e := &packet.MessageError{TypeCode: packet.BGP_ERROR_MESSAGE_HEADER_ERROR}
	errors.As(err, &e) // replaces the default if err has its own error codes
	s.sendNotification(e.TypeCode, e.SubTypeCode, e.Data)
	return newFault(bgpconfig.ProtocolError, "the router has sent an invalid message: %v", err)
}

// sendNotification ignores errors, because the connection may be gone.
func (s *session) sendNotification(code, subcode uint8, data []byte) {
	if message, err := packet.NewBGPNotificationMessage(code, subcode, data).Serialize(); err == nil {
		_ = s.conn.SetWriteDeadline(time.Now().Add(closeTimeout))
		_, _ = s.conn.Write(message)
	}
}

// write fails if the router accepts no data for the hold time, which ends the session (RFC 9687).
func (s *session) write(messages ...*packet.BGPMessage) error {
	var data []byte
	for _, m := range messages {
		encoded, err := m.Serialize()
		if err != nil {
			return err
		}
		data = append(data, encoded...)
	}
	if len(data) == 0 {
		return nil
	}
	_ = s.conn.SetWriteDeadline(time.Now().Add(cmp.Or(s.holdTime, openTimeout))) // the write reports a closed connection
	_, err := s.conn.Write(data)
	return s.handleIOError(err)
}

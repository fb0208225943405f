package relay

import (
	"errors"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"headgate/gateway/model"
)

const (
	// The preface is the data that must be read before a backend can be chosen: a PROXY header, a TLS ClientHello, or both. These
	// constants limit its time and size.
	prefaceTimeout  = 10 * time.Second
	maxPrefaceBytes = 32 << 10
	connectTimeout  = 5 * time.Second
	// connectTimeoutWithRetry replaces connectTimeout if another endpoint can be tried. It allows for one lost SYN.
	connectTimeoutWithRetry = 2 * time.Second

	socketEvents = unix.EPOLLIN | unix.EPOLLOUT | unix.EPOLLRDHUP | unix.EPOLLPRI | unix.EPOLLET
)

// flow is a client's address, and the address to which the client has connected.
type flow struct {
	Client netip.AddrPort `json:"Client"`
	Local  netip.AddrPort `json:"Local"`
}

// connState is the state that TCP connections and UDP sessions have in common. Its exported fields, and those of connections and sessions,
// are saved as JSON in an upgrade.
type connState struct {
	service *service
	// backend is nil until one is picked. The pointer cannot be saved in an upgrade, so Upstream holds the ID by which it is found again.
	backend  *backend
	Upstream model.UpstreamID `json:"Upstream,omitempty"`
	// flow comes from the PROXY header if there is one, and otherwise from the socket.
	flow
	Started  time.Time `json:"Started"`
	Deadline time.Time `json:"Deadline"`
	// Tried lists the endpoints (peers) that were tried. The last one is in use.
	Tried []netip.AddrPort `json:"Tried"`
}

// Throughout this file, outcomeServed means "no failure so far", and any other outcome ends the connection.
func (c *connState) admit(s *service, sender netip.Addr) outcome {
	c.service = s
	s.acquire()
	s.connections.Add(1)
	switch {
	case !s.allowsSource(sender):
		return denied
	case s.share.exceeded():
		return overLimit
	}
	return outcomeServed
}

func (c *connState) peer() netip.AddrPort { return c.Tried[len(c.Tried)-1] }

func (c *connState) clientKey(socketType int) clientKey {
	if socketType == unix.SOCK_DGRAM {
		return clientKey{ip: c.Client.Addr(), udpPort: c.Client.Port()}
	}
	return clientKey{ip: c.Client.Addr()}
}

func (c *connState) pickBackend(socketType int) {
	c.backend = c.service.split.pick(c.clientKey(socketType))
	c.Upstream = c.backend.Upstream
}

func (c *connState) mayRetry() bool {
	const maxAttempts = 3
	return c.service.Retry && len(c.Tried) < maxAttempts && c.backend.hasUntried(c.Tried)
}

// dialNext returns the socket and outcomeServed, or else the reason why no peer is left.
func (c *connState) dialNext(socketType int, now time.Time) (int, outcome) {
	for {
		if len(c.Tried) > 0 {
			c.backend.balancer.markFailed(c.peer(), now)
			if !c.mayRetry() {
				return noFD, unreachable
			}
			c.service.retries.Add(1)
		}
		to, found := c.backend.balancer.pick(c.clientKey(socketType), c.Tried, now)
		if !found {
			return noFD, noPeer
		}
		c.Tried = append(c.Tried, to)
		if fd, err := dial(to, socketType); err == nil {
			return fd, outcomeServed
		}
	}
}

// connection is a proxied TCP connection. It has two sides: Front is the socket to the client, and Back is the socket to the peer.
type connection struct {
	connState
	// Sender is the socket's remote address, which a PROXY header does not change. It is checked against the source ranges.
	Sender           netip.Addr `json:"Sender"`
	NeedsProxyHeader bool       `json:"NeedsHeader"` // the PROXY header has not been read yet
	NeedsServerName  bool       `json:"NeedsName"`   // the TLS server name (SNI) has not been read yet
	Connected        bool       `json:"Connected"`
	Front            side       `json:"Front"`
	Back             side       `json:"Back"`
	// PeerTLS is set if the gateway must use TLS towards the peer. Handshake is set only during a handshake.
	PeerTLS   bool       `json:"PeerTLS,omitempty"`
	Handshake *handshake `json:"Handshake,omitempty"`
}

func newConnection(fd int, f flow, now time.Time) *connection {
	return &connection{
		connState: connState{flow: f, Started: now, Deadline: now.Add(prefaceTimeout)}, Sender: f.Client.Addr(),
		Front: side{FD: fd}, Back: side{FD: noFD},
	}
}

// Even a rejected connection is registered with the event loop first, because c.end always unregisters it.
func (c *connection) start(l *loop, s *service) {
	result := c.admit(s, c.Sender)
	err := c.register(l)
	switch {
	case result != outcomeServed:
		c.end(l, result)
	case err != nil:
		c.end(l, overLimit)
	case !c.NeedsProxyHeader && !c.NeedsServerName:
		c.route(l)
	}
}

func (c *connection) register(l *loop) error {
	c.Front.conn, c.Back.conn = c, c
	l.connectionCount.Add(1)
	l.sweepers[c] = struct{}{}
	err := l.watch(c.Front.FD, socketEvents, &c.Front)
	if err == nil && c.Back.FD != noFD {
		err = l.watch(c.Back.FD, socketEvents, &c.Back)
	}
	return err
}

func (c *connection) readPreface(l *loop) {
	noMoreData := false
	for !noMoreData {
		n, errno := receive(c.Front.FD, l.buffer[:readSize])
		if errno == unix.EAGAIN {
			break
		}
		c.Front.Pending = append(c.Front.Pending, l.buffer[:n]...)
		noMoreData = n == 0 || len(c.Front.Pending) >= maxPrefaceBytes
	}
	result, err := c.parsePreface(l)
	if errors.Is(err, errIncomplete) && !noMoreData {
		return
	}
	if result != outcomeServed {
		c.end(l, result)
		return
	}
	c.route(l)
}

// parsePreface consumes the PROXY header, and reads the server name. The ClientHello stays in c.Front.Pending, because it must be
// forwarded. An incomplete preface gives the error errIncomplete, together with the outcome to report if no more data arrives.
func (c *connection) parsePreface(l *loop) (outcome, error) {
	if c.NeedsProxyHeader {
		fromHeader, rest, err := parseProxyHeader(c.Front.Pending, c.flow)
		if err != nil {
			return badProxyHeader, err
		}
		c.flow = fromHeader
		c.Front.Pending = rest
		c.NeedsProxyHeader = false
	}
	if !c.NeedsServerName {
		return outcomeServed, nil
	}
	name, err := serverName(c.Front.Pending)
	if err != nil {
		return badServerName, err
	}
	portListener := l.relay.listeners[c.service.port()] // nil if the port has been closed meanwhile
	if portListener == nil {
		return badServerName, nil
	}
	namedService := portListener.services.find(name)
	if namedService == nil {
		return badServerName, nil
	}
	c.NeedsServerName = false
	c.service.release(outcomeServed)
	return c.admit(namedService, c.Sender), nil
}

func (c *connection) route(l *loop) {
	c.pickBackend(unix.SOCK_STREAM)
	terminatesTLS := len(c.service.Certificates) > 0
	// If the backend has no peers, skip the handshake, which would be wasted.
	if terminatesTLS && len(c.backend.Peers) > 0 {
		c.beginHandshake(l, &handshake{WithPeer: false})
		return
	}
	c.beginForwarding(l)
}

// With TLS to the peer, a PROXY header must precede the handshake, so the handshake step sends it.
func (c *connection) beginForwarding(l *loop) {
	c.Front.countBytes(len(c.Front.Pending), &c.service.bytesIn) // Count the client's bytes that were read before this step.
	c.PeerTLS = c.backend.Identity != ""
	if !c.PeerTLS && c.backend.SendProxy != 0 {
		c.Front.Pending = append(c.proxyHeader(), c.Front.Pending...)
	}
	c.connect(l)
}

func (c *connection) proxyHeader() []byte {
	if c.backend.SendProxy == 0 {
		return nil
	}
	return proxyHeader(c.backend.SendProxy, unix.SOCK_STREAM, c.flow)
}

func (c *connection) connect(l *loop) {
	l.close(c.Back.FD)
	fd, result := c.dialNext(unix.SOCK_STREAM, l.now)
	c.Back = side{FD: fd, conn: c}
	if result != outcomeServed {
		c.end(l, result)
		return
	}
	if err := l.watch(fd, socketEvents, &c.Back); err != nil {
		c.end(l, overLimit)
		return
	}
	timeout := connectTimeout
	if c.mayRetry() {
		timeout = connectTimeoutWithRetry
	}
	c.Deadline = l.now.Add(timeout)
}

func (c *connection) advance(l *loop, s *side, events uint32) {
	switch {
	case c.Connected:
		c.copy(l)
	case c.NeedsProxyHeader || c.NeedsServerName:
		c.readPreface(l)
	case c.Handshake != nil:
		c.readHandshakeResult(l, s)
	case s == &c.Front:
		return // Still connecting, so the client's data must wait.
	default:
		c.finishConnect(l, s, events)
	}
}

// finishConnect handles the first event on the peer's socket, which means that the connect has succeeded or failed.
func (c *connection) finishConnect(l *loop, peerSide *side, events uint32) {
	// A server may accept the connection, send "too many connections", and reset it. The socket then has an error and also data.
	// That counts as connected, so that the client gets the message.
	if events&unix.EPOLLERR != 0 && !hasData(peerSide.FD) {
		c.connect(l)
		return
	}
	if c.PeerTLS {
		c.beginHandshake(l, &handshake{WithPeer: true})
		return
	}
	c.Connected = true
	c.copy(l)
}

func hasData(fd int) bool {
	n, err := unix.IoctlGetInt(fd, unix.SIOCINQ)
	return err == nil && n > 0
}

func (c *connection) sweep(l *loop) {
	switch {
	case c.Connected:
		// An established connection has no deadline. TCP keepalives detect a dead one instead. They are enabled here, at the first sweep, so that
		// short connections save these system calls.
		keepAlive(c.Front.FD)
		keepAlive(c.Back.FD)
		delete(l.sweepers, c)
	case c.Handshake != nil:
		c.sweepHandshake(l)
	case !l.now.Before(c.Deadline):
		c.handleTimeout(l)
	}
}

func (c *connection) handleTimeout(l *loop) {
	switch {
	case c.NeedsProxyHeader:
		c.end(l, badProxyHeader)
	case c.NeedsServerName:
		c.end(l, badServerName)
	default:
		c.connect(l)
	}
}

func (c *connection) end(l *loop, result outcome) {
	if result != outcomeServed { // send a TCP reset, so that the client does not mistake the failure for an empty response
		_ = unix.SetsockoptLinger(c.Front.FD, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
	}
	l.close(c.Front.FD)
	l.close(c.Back.FD)
	delete(l.sweepers, c)
	l.connectionCount.Add(-1)
	l.relay.accessLog.add(&c.connState, result, c.Front.Bytes, c.Back.Bytes)
	c.service.release(result)
}

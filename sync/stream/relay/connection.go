package relay

import (
	"errors"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	"headgate/gateway/model"
)

const (
	// prefaceTimeout bounds the wait for a PROXY header or a ClientHello, and maxPreface their size.
	prefaceTimeout = 10 * time.Second
	maxPreface     = 32 << 10
	connectTimeout = 5 * time.Second
	// retryTimeout holds where another peer can be tried. It allows for one lost SYN.
	retryTimeout = 2 * time.Second

	socketEvents = unix.EPOLLIN | unix.EPOLLOUT | unix.EPOLLRDHUP | unix.EPOLLPRI | unix.EPOLLET
)

// flow is who has connected to which address.
type flow struct {
	Client netip.AddrPort `json:"Client"`
	Local  netip.AddrPort `json:"Local"`
}

// visit is what TCP connections and UDP sessions have in common. Here and in both of them, exported fields outlive an upgrade.
type visit struct {
	service *service
	// backend is nil until it is picked. Upstream names it for the next binary.
	backend  *backend
	Upstream model.UpstreamID `json:"Upstream,omitempty"`
	// flow is what a PROXY header says, if there is one.
	flow
	Started  time.Time `json:"Started"`
	Deadline time.Time `json:"Deadline"`
	// Tried are the peers so far; the last one is in use.
	Tried []netip.AddrPort `json:"Tried"`
}

// admit counts the visit for a service, and says whether it may go on.
func (v *visit) admit(s *service, sender netip.Addr) outcome {
	v.service = s
	s.hold()
	s.connections.Add(1)
	switch {
	case !s.admits(sender):
		return denied
	case s.share.exceeded():
		return overLimit
	}
	return served
}

func (v *visit) peer() netip.AddrPort { return v.Tried[len(v.Tried)-1] }

func (v *visit) pickBackend() {
	v.backend = v.service.split.pick(v.Client.Addr())
	v.Upstream = v.backend.Upstream
}

// mayRetry reports whether another peer is tried if the last one fails.
func (v *visit) mayRetry() bool {
	const tries = 3
	return v.service.Retry && len(v.Tried) < tries && v.backend.hasUntried(v.Tried)
}

// dialNext starts to connect to the first peer, or to another one after a failure.
func (v *visit) dialNext(kind int, now time.Time) (int, outcome) {
	for {
		if len(v.Tried) > 0 {
			v.backend.balancer.avoid(v.peer(), now)
			if !v.mayRetry() {
				return noFD, unreachable
			}
			v.service.retries.Add(1)
		}
		to, found := v.backend.balancer.pick(v.Client.Addr(), v.Tried, now)
		if !found {
			return noFD, noPeer
		}
		v.Tried = append(v.Tried, to)
		if fd, err := dial(to, kind); err == nil {
			return fd, served
		}
	}
}

// connection is a TCP connection of a client (Front), and the one to its peer (Back).
type connection struct {
	visit
	// Sender is the address that source ranges apply to.
	Sender      netip.Addr `json:"Sender"`
	NeedsHeader bool       `json:"NeedsHeader"`
	NeedsName   bool       `json:"NeedsName"`
	Connected   bool       `json:"Connected"`
	Front       side       `json:"Front"`
	Back        side       `json:"Back"`
	// PeerTLS is set if the peer expects TLS from the gateway. Handshake is nil unless one is under way.
	PeerTLS   bool       `json:"PeerTLS,omitempty"`
	Handshake *handshake `json:"Handshake,omitempty"`
}

func newConnection(fd int, f flow, now time.Time) *connection {
	return &connection{visit: visit{flow: f, Started: now, Deadline: now.Add(prefaceTimeout)}, Sender: f.Client.Addr(), Front: side{FD: fd}, Back: side{FD: noFD}}
}

func (c *connection) start(l *loop, s *service) {
	how := c.admit(s, c.Sender)
	switch err := c.join(l); {
	case how != served:
		c.end(l, how)
	case err != nil:
		c.end(l, overLimit)
	case !c.NeedsHeader && !c.NeedsName:
		c.begin(l)
	}
}

// join makes the connection one of the loop's.
func (c *connection) join(l *loop) error {
	c.Front.of, c.Back.of = c, c
	l.load.Add(1)
	l.timed[c] = struct{}{}
	err := l.watch(c.Front.FD, socketEvents, &c.Front)
	if err == nil && c.Back.FD != noFD {
		err = l.watch(c.Back.FD, socketEvents, &c.Back)
	}
	return err
}

// readPreface reads what must be known before a peer is picked.
func (c *connection) readPreface(l *loop) {
	ended := false
	for !ended {
		n, errno := receive(c.Front.FD, l.buffer[:readSize])
		if errno == unix.EAGAIN {
			break
		}
		c.Front.Pending = append(c.Front.Pending, l.buffer[:n]...)
		ended = n == 0 || len(c.Front.Pending) >= maxPreface
	}
	switch how, err := c.parsePreface(l); {
	case errors.Is(err, errIncomplete) && !ended:
	case how != served:
		c.end(l, how)
	default:
		c.begin(l)
	}
}

func (c *connection) parsePreface(l *loop) (outcome, error) {
	if c.NeedsHeader {
		named, rest, err := parseProxyHeader(c.Front.Pending, c.flow)
		if err != nil {
			return badHeader, err
		}
		c.flow = named
		c.Front.Pending = rest
		c.NeedsHeader = false
	}
	if !c.NeedsName {
		return served, nil
	}
	name, err := serverName(c.Front.Pending)
	li := l.relay.listeners[c.service.port()]
	if err != nil || li == nil || li.services.find(name) == nil {
		return badName, err
	}
	c.NeedsName = false
	c.service.release(served)
	return c.admit(li.services.find(name), c.Sender), nil
}

// begin picks the backend. A connection that it cannot take is refused before any handshake.
func (c *connection) begin(l *loop) {
	if c.pickBackend(); len(c.service.Certificates) > 0 && len(c.backend.Peers) > 0 {
		c.beginHandshake(l, &handshake{})
		return
	}
	c.forward(l)
}

// forward puts the PROXY header before what was read so far, and connects. With TLS, the header goes before the handshake instead.
func (c *connection) forward(l *loop) {
	c.Front.count(len(c.Front.Pending), &c.service.bytesIn)
	if c.PeerTLS = c.backend.Identity != ""; !c.PeerTLS && c.backend.SendProxy != 0 {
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
	fd, how := c.dialNext(unix.SOCK_STREAM, l.now)
	c.Back = side{FD: fd, of: c}
	switch {
	case how != served:
		c.end(l, how)
	case l.watch(fd, socketEvents, &c.Back) != nil:
		c.end(l, overLimit)
	case c.mayRetry():
		c.Deadline = l.now.Add(retryTimeout)
	default:
		c.Deadline = l.now.Add(connectTimeout)
	}
}

// advance does what the events of one side allow.
func (c *connection) advance(l *loop, s *side, events uint32) {
	switch {
	case c.Connected:
	case c.NeedsHeader || c.NeedsName:
		c.readPreface(l)
		return
	case c.Handshake != nil:
		c.awaitHandshake(l, s)
		return
	case s == &c.Front:
		return
	case events&unix.EPOLLERR != 0 && !hasData(s.FD): // a peer may say why it refuses, and reset
		c.connect(l)
		return
	case c.PeerTLS:
		c.beginHandshake(l, &handshake{WithPeer: true})
		return
	default:
		c.Connected = true
	}
	c.copy(l)
}

func hasData(fd int) bool {
	n, err := unix.IoctlGetInt(fd, unix.SIOCINQ)
	return err == nil && n > 0
}

func (c *connection) sweep(l *loop) {
	switch {
	case c.Connected: // only now, which saves short connections the cost
		keepAlive(c.Front.FD)
		keepAlive(c.Back.FD)
		delete(l.timed, c)
	case c.Handshake != nil:
		c.sweepHandshake(l)
	case l.now.Before(c.Deadline):
	case c.NeedsHeader:
		c.end(l, badHeader)
	case c.NeedsName:
		c.end(l, badName)
	default:
		c.connect(l)
	}
}

func (c *connection) end(l *loop, how outcome) {
	if how != served { // a reset, so that the client does not take it for an empty answer
		_ = unix.SetsockoptLinger(c.Front.FD, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
	}
	l.close(c.Front.FD)
	l.close(c.Back.FD)
	delete(l.timed, c)
	l.load.Add(-1)
	l.relay.access.add(&c.visit, how, c.Front.Bytes, c.Back.Bytes)
	c.service.release(how)
}

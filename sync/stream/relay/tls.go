package relay

import (
	"cmp"
	"time"

	"golang.org/x/sys/unix"

	"headgate/gateway/model"
	"headgate/sync/stream/relaytls"
)

// tlsUser is a listener that terminates TLS, or the identity of backends that expect it.
type tlsUser struct {
	listener model.ListenerID
	identity model.BackendTLSID
}

// handshake is the step in which the child takes one socket of a connection. From then on, that side is a Unix socket with plain text.
type handshake struct {
	WithPeer bool `json:"WithPeer"`
	// Given is set once the child has the socket.
	Given bool `json:"Given"`
}

// complainEvery bounds the log lines of one stream about its peers.
const complainEvery = 10 * time.Second

func (c *connection) beginHandshake(l *loop, h *handshake) {
	c.Handshake, c.Deadline = h, l.now.Add(relaytls.HandshakeTimeout)
	c.offer(l)
}

func (c *connection) handshakeSide() *side {
	if c.Handshake.WithPeer {
		return &c.Back
	}
	return &c.Front
}

// offer gives the socket to the child. While that is busy or starts again, each sweep repeats it.
func (c *connection) offer(l *loop) {
	s := c.handshakeSide()
	user := tlsUser{listener: c.service.Listener}
	preface := c.Front.Pending
	if c.Handshake.WithPeer {
		user, preface = tlsUser{identity: c.backend.Identity}, c.proxyHeader()
	}
	settings := l.relay.tls[user]
	if settings == nil {
		c.failHandshake(l, "its certificates are gone")
		return
	}
	keepAlive(s.FD)
	plain, err := l.relay.child.give(s.FD, settings, preface)
	if err != nil {
		c.complain(l, err.Error())
		return
	}
	l.unwatch(s.FD) // closing does not do that while the child has a copy
	closeFD(s.FD)
	*s, c.Handshake.Given = side{FD: plain, of: c}, true
	if l.watch(plain, socketEvents, s) != nil {
		c.end(l, overLimit)
	}
}

// awaitHandshake reads the child's verdict.
func (c *connection) awaitHandshake(l *loop, s *side) {
	const maxError = 512
	if !c.Handshake.Given || s != c.handshakeSide() {
		return
	}
	switch n, errno := receive(s.FD, l.buffer[:1]); {
	case errno == unix.EAGAIN:
	case n == 0 || l.buffer[0] != relaytls.Established:
		more, _ := receive(s.FD, l.buffer[n:maxError])
		c.failHandshake(l, cmp.Or(string(l.buffer[:n+more]), "the TLS process has closed the connection"))
	case c.Handshake.WithPeer:
		c.Handshake = nil
		c.Connected = true
		s.readable = true
		c.copy(l)
	default:
		c.Handshake = nil
		s.readable = true
		c.forward(l)
	}
}

func (c *connection) sweepHandshake(l *loop) {
	if l.now.After(c.Deadline) {
		c.failHandshake(l, "the handshake has timed out")
	} else if !c.Handshake.Given {
		c.offer(l)
	}
}

func (c *connection) failHandshake(l *loop, why string) {
	if !c.Handshake.WithPeer {
		c.end(l, badHandshake)
		return
	}
	c.complain(l, "endpoint "+c.peer().String()+": "+why)
	c.Handshake = nil
	c.connect(l)
}

// complain leaves a line for the log, which no loop must wait for.
func (c *connection) complain(l *loop, why string) {
	s, period := c.service, l.now.UnixNano()/int64(complainEvery)
	if s.complained.Swap(period) != period {
		s.complaint.Store(&why)
	}
}

func (r *relay) logComplaints() {
	complaints := map[Key]string{}
	r.mu.Lock()
	for _, s := range r.listed {
		if why := s.complaint.Swap(nil); why != nil {
			complaints[s.Key] = *why
		}
	}
	r.mu.Unlock()
	for k, why := range complaints {
		r.log.Warn("TLS has failed", "kind", k.Kind, "object", k.Namespace+"/"+k.Name, "address", k.Address, "err", why)
	}
}

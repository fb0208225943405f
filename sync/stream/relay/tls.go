package relay

import (
	"cmp"
	"time"

	"golang.org/x/sys/unix"

	"headgate/gateway/model"
	"headgate/sync/stream/relaytls"
)

// The relay (headgate's stream process) proxies TCP connections in epoll event loops. A connection has two sides: Front is the socket to
// the client, and Back is the socket to the peer, which is a backend endpoint. This file adds TLS to either side: beginHandshake hands the
// socket to a child process, and readHandshakeResult resumes the connection.

// tlsSettingsKey is the key under which the relay stores TLS settings. Exactly one field is set. For TLS from clients, it is the Gateway
// listener that has the certificates. For TLS to a backend, it is the backend's "identity", which is the ID of its TLS settings.
type tlsSettingsKey struct {
	listener model.ListenerID
	identity model.BackendTLSID
}

// handshake is the state of a TLS handshake in progress. The relay does no TLS itself: it passes the TCP socket to a child process
// (see tlsChild), and replaces that side of the connection with a Unix socket on which the child exchanges the plaintext.
type handshake struct {
	// WithPeer is true for a handshake with the peer (the backend endpoint), and false for a handshake with the client.
	WithPeer bool `json:"WithPeer"`
	// SentToChild is set once the socket has been passed to the child process.
	SentToChild bool `json:"Given"`
}

// tlsWarningInterval limits the TLS warnings in the log: each stream gets at most one per interval.
const tlsWarningInterval = 10 * time.Second

func (c *connection) beginHandshake(l *loop, h *handshake) {
	c.Handshake = h
	c.Deadline = l.now.Add(relaytls.HandshakeTimeout)
	c.sendToTLSChild(l)
}

// handshakeSide returns the socket of the handshake: Back leads to the peer, and Front to the client.
func (c *connection) handshakeSide() *side {
	if c.Handshake.WithPeer {
		return &c.Back
	}
	return &c.Front
}

// sendToTLSChild passes the socket that needs the handshake to the TLS child process. If the child is busy or restarting, SentToChild stays
// false, and sweepHandshake tries again.
func (c *connection) sendToTLSChild(l *loop) {
	tlsSide := c.handshakeSide()
	key := tlsSettingsKey{listener: c.service.Listener} // c.service is the connection's route, such as a TLSRoute.
	// Some bytes, the "preface", go to the child together with the socket:
	//   - For a handshake with the client, the bytes that the relay has already read from the client.
	//   - For a handshake with the peer, the PROXY header, which the child must send before the handshake.
	preface := c.Front.Pending
	if c.Handshake.WithPeer {
		key = tlsSettingsKey{identity: c.backend.Identity}
		preface = c.proxyHeader()
	}
	settings := l.relay.tlsSettings[key]
	if settings == nil {
		c.failHandshake(l, "its certificates are gone")
		return
	}
	keepAlive(tlsSide.FD) // enables TCP keepalive while the relay still has the socket
	plaintextFD, err := l.relay.tlsChild.sendSocket(tlsSide.FD, settings, preface)
	if err != nil {
		c.queueTLSWarning(l, err.Error())
		return
	}
	// Replace the TCP socket with the Unix socket for the plaintext. Normally, closing a socket also removes it from epoll. Here it does not,
	// because the child holds a copy, so unwatch it first.
	l.unwatch(tlsSide.FD)
	closeFD(tlsSide.FD)
	*tlsSide = side{FD: plaintextFD, conn: c} // also drops the pending bytes of a client, which the child has received as the preface
	c.Handshake.SentToChild = true
	if l.watch(plaintextFD, socketEvents, tlsSide) != nil { // epoll cannot take another socket.
		c.end(l, overLimit)
	}
}

// readHandshakeResult handles an event on either socket during a handshake. It reads the result from the child process: the byte
// relaytls.Established, or an error message. After a handshake with the peer, it starts to copy data. After a handshake with the client, it
// connects to a peer.
func (c *connection) readHandshakeResult(l *loop, eventSide *side) {
	const maxErrorBytes = 512
	if !c.Handshake.SentToChild || eventSide != c.handshakeSide() {
		return
	}
	n, errno := receive(eventSide.FD, l.buffer[:1])
	switch {
	case errno == unix.EAGAIN: // no result yet
	case n == 0 || l.buffer[0] != relaytls.Established:
		// The handshake has failed. Either the child has closed the socket (n is 0), or the byte starts an error message. Read the rest of it.
		more, _ := receive(eventSide.FD, l.buffer[n:maxErrorBytes])
		c.failHandshake(l, cmp.Or(string(l.buffer[:n+more]), "the TLS process has closed the connection"))
	case c.Handshake.WithPeer:
		c.Handshake = nil
		c.Connected = true
		eventSide.readable = true // Data may already follow the result byte.
		c.copy(l)
	default: // the handshake with the client has succeeded
		c.Handshake = nil
		eventSide.readable = true
		c.beginForwarding(l) // connects to a peer
	}
}

// sweepHandshake is called periodically. It enforces the handshake timeout, and retries passing the socket to the child.
func (c *connection) sweepHandshake(l *loop) {
	if l.now.After(c.Deadline) {
		c.failHandshake(l, "the handshake has timed out")
	} else if !c.Handshake.SentToChild {
		c.sendToTLSChild(l)
	}
}

// failHandshake ends the connection if the handshake was with the client. If it was with a peer, the next peer may be tried.
func (c *connection) failHandshake(l *loop, reason string) {
	if !c.Handshake.WithPeer {
		c.end(l, badHandshake)
		return
	}
	c.queueTLSWarning(l, "endpoint "+c.peer().String()+": "+reason)
	c.Handshake = nil
	c.connect(l) // starts the next connection attempt
}

// queueTLSWarning stores a warning for logTLSWarnings. It does not log directly, because an event loop must never block on the log.
func (c *connection) queueTLSWarning(l *loop, reason string) {
	svc := c.service
	// Limit the rate of warnings. Time is divided into numbered periods of tlsWarningInterval. Swap returns the period of the previous
	// warning. If that is the current period, this warning is dropped.
	period := l.now.UnixNano() / int64(tlsWarningInterval)
	if svc.lastWarningPeriod.Swap(period) != period {
		svc.pendingWarning.Store(&reason)
	}
}

// logTLSWarnings logs and clears the pending warning of each stream.
func (r *relay) logTLSWarnings() {
	warnings := map[Key]string{}
	r.mu.Lock()
	for _, s := range r.currentServices { // all configured services
		if why := s.pendingWarning.Swap(nil); why != nil {
			warnings[s.Key] = *why
		}
	}
	r.mu.Unlock()
	for k, reason := range warnings {
		r.log.Warn("TLS has failed", "kind", k.Kind, "object", k.Namespace+"/"+k.Name, "address", k.Address, "err", reason)
	}
}

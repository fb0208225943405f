package relay

import (
	"bytes"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// A session ends after it has been idle for one of these timeouts. It starts with queryTimeout, which suits a single request and
	// reply, as in DNS. If the client sends again after a reply, sessionTimeout applies. Linux conntrack does the same.
	queryTimeout   = 30 * time.Second
	sessionTimeout = 120 * time.Second
	// maxResendBytes is the size of the largest datagram that is kept, so that it can be resent to another peer.
	maxResendBytes = 2048
)

// session is the UDP equivalent of a connection.
//
// All methods run on the goroutine of one epoll loop, l. The exported fields are saved as JSON when the relay upgrades its binary.
type session struct {
	connState
	// Sender has the real source and destination addresses of the datagrams, and replies go back to that source. Behind a proxy, the source is
	// the proxy. The original client from the PROXY header is then in connState.flow.
	Sender         flow          `json:"Sender"`
	PeerFD         int           `json:"FD"`
	BytesIn        uint64        `json:"BytesIn"`
	BytesOut       uint64        `json:"BytesOut"`
	PeerHasReplied bool          `json:"Answered"`
	Timeout        time.Duration `json:"Timeout"`

	listener     *listener
	lastDatagram []byte // kept for a retry until the peer has replied
}

// A listener stores its services by TLS server name, which is "" for UDP.
func (li *listener) udpService() *service { return li.services[""] }

func (li *listener) receive(l *loop) {
	var control [64]byte
	for range maxRounds {
		n, controlLength, _, from, err := unix.Recvmsg(li.fd, l.buffer, control[:], 0)
		if err != nil {
			return
		}
		if svc := li.udpService(); svc != nil {
			local := netip.AddrPortFrom(destinationAddr(control[:controlLength], li.Address.Addr()), li.Address.Port())
			li.forward(l, svc, flow{Client: addrPort(from), Local: local}, l.buffer[:n])
		}
	}
}

func destinationAddr(control []byte, listenAddr netip.Addr) netip.Addr {
	headerSize := min(len(control), unix.CmsgLen(0))
	data := control[headerSize:]
	switch {
	case listenAddr.Is4() && len(data) >= unix.SizeofInet4Pktinfo:
		return netip.AddrFrom4([4]byte(data[4:])) // The local address follows the 4-byte interface index.
	case listenAddr.Is6() && len(data) >= unix.SizeofInet6Pktinfo:
		return netip.AddrFrom16([16]byte(data))
	}
	return listenAddr
}

func (li *listener) forward(l *loop, svc *service, sender flow, data []byte) {
	if !svc.allowsSource(sender.Client.Addr()) {
		svc.denied.Add(1)
		return
	}
	sess := li.sessions[sender]
	clientFlow := sender // the original client, which differs from the sender if a PROXY header names it
	if sess != nil && !sess.stillConfigured() {
		sess.end(l, outcomeServed)
		sess = nil
	}
	// With AcceptProxy, the sender is a proxy that adds PROXY headers. Some proxies put one before every datagram, and others only before the
	// first. So a header is required in the first datagram of a session. In later datagrams, it is recognized by its signature.
	mayHaveHeader := sess == nil || bytes.HasPrefix(data, []byte(signatureV2))
	if svc.AcceptProxy && mayHaveHeader {
		var err error
		clientFlow, data, err = parseProxyHeader(data, sender)
		if err != nil {
			svc.failed.Add(1)
			return
		}
	}
	if sess == nil {
		sess = &session{connState: connState{flow: clientFlow, Started: l.now}, Sender: sender, PeerFD: noFD, Timeout: queryTimeout}
		sess.register(l, li)
		if result := sess.admit(svc, sender.Client.Addr()); result != outcomeServed {
			sess.end(l, result)
			return
		}
		sess.pickBackend(unix.SOCK_DGRAM)
		if !sess.connect(l) {
			return
		}
	}
	sess.sendToPeer(l, data)
}

func (s *session) register(l *loop, li *listener) {
	s.listener = li
	li.sessions[s.Sender] = s
	l.sweepers[s] = struct{}{}
}

func (s *session) stillConfigured() bool {
	if s.listener.udpService() != s.service {
		return false
	}
	currentBackend := s.service.split.findOrEmpty(s.Upstream)
	stillInBackend := currentBackend.balancer.has(s.peer())
	return stillInBackend || slices.Contains(s.service.Lingering, s.peer())
}

func (s *session) connect(l *loop) bool {
	l.close(s.PeerFD)
	var result outcome
	s.PeerFD, result = s.dialNext(unix.SOCK_DGRAM, l.now)
	if result != outcomeServed {
		s.end(l, result)
		return false
	}
	if err := l.watch(s.PeerFD, unix.EPOLLIN, s); err != nil {
		s.end(l, overLimit)
		return false
	}
	return true
}

func (s *session) sendToPeer(l *loop, data []byte) {
	s.BytesIn += uint64(len(data))
	s.service.bytesIn.Add(uint64(len(data)))
	if s.backend.SendProxy != 0 { // always version 2, because version 1 of the PROXY protocol does not support UDP
		data = append(proxyHeader(2, unix.SOCK_DGRAM, s.flow), data...)
	}
	if s.PeerHasReplied {
		s.Timeout = sessionTimeout
	} else if s.service.Retry && len(data) <= maxResendBytes {
		s.lastDatagram = append(s.lastDatagram[:0], data...)
	}
	s.Deadline = l.now.Add(s.Timeout)
	// On a connected UDP socket, ECONNREFUSED means that the peer has rejected an earlier datagram.
	if _, errno := send(s.PeerFD, data); errno == unix.ECONNREFUSED {
		s.retryWithNextPeer(l)
	}
}

func (s *session) retryWithNextPeer(l *loop) {
	connected := s.connect(l)
	if connected && s.lastDatagram != nil {
		_, _ = send(s.PeerFD, s.lastDatagram) // datagrams may be lost
	}
}

func (s *session) ready(l *loop, _ uint32) {
	n, errno := receive(s.PeerFD, l.buffer)
	if errno == unix.EAGAIN || errno == unix.EMSGSIZE { // EMSGSIZE only reports a smaller path MTU
		return
	}
	if errno != 0 {
		s.retryWithNextPeer(l)
		return
	}
	s.PeerHasReplied = true
	s.lastDatagram = nil
	s.Deadline = l.now.Add(s.Timeout)
	s.BytesOut += uint64(n)
	s.service.bytesOut.Add(uint64(n))
	var source []byte
	if local := s.Sender.Local.Addr(); local.Is4() {
		source = unix.PktInfo4(&unix.Inet4Pktinfo{Spec_dst: local.As4()})
	} else {
		source = unix.PktInfo6(&unix.Inet6Pktinfo{Addr: local.As16()})
	}
	_ = unix.Sendmsg(s.listener.fd, l.buffer[:n], source, sockaddr(s.Sender.Client), 0) // datagrams may be lost
}

func (s *session) sweep(l *loop) {
	if l.now.After(s.Deadline) {
		s.end(l, outcomeServed)
	}
}

func (s *session) end(l *loop, result outcome) {
	l.close(s.PeerFD)
	delete(l.sweepers, s)
	delete(s.listener.sessions, s.Sender)
	l.relay.accessLog.add(&s.connState, result, s.BytesIn, s.BytesOut)
	s.service.release(result)
}

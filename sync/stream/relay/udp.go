package relay

import (
	"bytes"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// A session ends after so long without a datagram. As in conntrack, one that is more than a query and its answer lasts longer.
	queryTimeout   = 30 * time.Second
	sessionTimeout = 120 * time.Second
	// maxResend bounds the datagram that is kept for a retry.
	maxResend = 2048
)

// session is the datagrams between one client and its peer.
type session struct {
	visit
	// Sender is where replies go, whatever a PROXY header says.
	Sender   flow          `json:"Sender"`
	FD       int           `json:"FD"`
	BytesIn  uint64        `json:"BytesIn"`
	BytesOut uint64        `json:"BytesOut"`
	Answered bool          `json:"Answered"`
	Timeout  time.Duration `json:"Timeout"`

	listener *listener
	last     []byte // for a retry, until the peer has answered
}

// receive forwards the datagrams that wait at a UDP port.
func (li *listener) receive(l *loop) {
	var control [64]byte
	for range maxRounds {
		n, controlLength, _, from, err := unix.Recvmsg(li.fd, l.buffer, control[:], 0)
		if err != nil {
			return
		}
		if s := li.services[""]; s != nil {
			local := netip.AddrPortFrom(destination(control[:controlLength], li.Address.Addr()), li.Address.Port())
			li.forward(l, s, flow{addrPort(from), local}, l.buffer[:n])
		}
	}
}

// destination reads the address that a datagram was sent to (ip(7), IP_PKTINFO).
func destination(control []byte, otherwise netip.Addr) netip.Addr {
	switch data := control[min(len(control), unix.CmsgLen(0)):]; {
	case otherwise.Is4() && len(data) >= unix.SizeofInet4Pktinfo:
		return netip.AddrFrom4([4]byte(data[4:]))
	case otherwise.Is6() && len(data) >= unix.SizeofInet6Pktinfo:
		return netip.AddrFrom16([16]byte(data))
	}
	return otherwise
}

func (li *listener) forward(l *loop, to *service, sender flow, data []byte) {
	if !to.admits(sender.Client.Addr()) {
		to.denied.Add(1)
		return
	}
	s := li.sessions[sender]
	named := sender
	if s != nil && !s.current() {
		s.end(l, served)
		s = nil
	}
	// Some proxies put a header before each datagram, others before the first.
	if to.AcceptProxy && (s == nil || bytes.HasPrefix(data, []byte(signatureV2))) {
		var err error
		if named, data, err = parseProxyHeader(data, sender); err != nil {
			to.failed.Add(1)
			return
		}
	}
	if s == nil {
		s = &session{visit: visit{flow: named, Started: l.now}, Sender: sender, FD: noFD, Timeout: queryTimeout}
		s.join(l, li)
		if how := s.admit(to, sender.Client.Addr()); how != served {
			s.end(l, how)
			return
		}
		if s.pickBackend(); !s.connect(l) {
			return
		}
	}
	s.send(l, data)
}

func (s *session) join(l *loop, li *listener) {
	s.listener, li.sessions[s.Sender], l.timed[s] = li, s, struct{}{}
}

// current reports whether the table still has the session's service and peer.
func (s *session) current() bool {
	if s.listener.services[""] != s.service {
		return false
	}
	return s.service.split.named(s.Upstream).balancer.has(s.peer()) || slices.Contains(s.service.BypassedNodePorts, s.peer())
}

// connect takes the first peer or the next one, or ends the session.
func (s *session) connect(l *loop) bool {
	l.close(s.FD)
	var how outcome
	if s.FD, how = s.dialNext(unix.SOCK_DGRAM, l.now); how == served && l.watch(s.FD, unix.EPOLLIN, s) != nil {
		how = overLimit
	}
	if how != served {
		s.end(l, how)
	}
	return how == served
}

func (s *session) send(l *loop, data []byte) {
	s.BytesIn += uint64(len(data))
	s.service.bytesIn.Add(uint64(len(data)))
	if s.backend.SendProxy != 0 { // version 1 has no UDP
		data = append(proxyHeader(2, unix.SOCK_DGRAM, s.flow), data...)
	}
	if s.Answered {
		s.Timeout = sessionTimeout
	} else if s.service.Retry && len(data) <= maxResend {
		s.last = append(s.last[:0], data...)
	}
	s.Deadline = l.now.Add(s.Timeout)
	if _, errno := send(s.FD, data); errno == unix.ECONNREFUSED {
		s.refused(l)
	}
}

func (s *session) refused(l *loop) {
	if s.connect(l) && s.last != nil {
		_, _ = send(s.FD, s.last) // datagrams may be lost
	}
}

// ready forwards a reply, from the address that the client has written to.
func (s *session) ready(l *loop, _ uint32) {
	n, errno := receive(s.FD, l.buffer)
	if errno == unix.EAGAIN || errno == unix.EMSGSIZE { // the latter is news of the path's MTU
		return
	}
	if errno != 0 {
		s.refused(l)
		return
	}
	s.Answered, s.last, s.Deadline = true, nil, l.now.Add(s.Timeout)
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
		s.end(l, served)
	}
}

func (s *session) end(l *loop, how outcome) {
	l.close(s.FD)
	delete(l.timed, s)
	delete(s.listener.sessions, s.Sender)
	l.relay.access.add(&s.visit, how, s.BytesIn, s.BytesOut)
	s.service.release(how)
}

package bfd

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	packet "github.com/osrg/gobgp/v4/pkg/packet/bfd"
	"golang.org/x/sys/unix"

	"headgate/gateway/bgpconfig"
	"headgate/internal/rawio"
)

// The UDP ports that routers send to.
const (
	SingleHopPort = 3784
	MultihopPort  = 4784
)

// Link is a session with its sockets.
//
// It receives through a raw socket, and binds no well-known port. A UDP socket would take the packets of a BIRD on this host, and keep FRR's
// bfdd from starting.
type Link struct {
	session *session
	in      *net.IPConn
	out     *net.UDPConn
	to      netip.AddrPort
	status  atomic.Pointer[Status]
}

// Status is the state of a session.
type Status struct {
	State string // "up", "init" or "down"
	// Detection is how long the router waits for a packet while the session is up.
	Detection time.Duration
	// Broken is set from a failure until the session is up again, or until the router turns BFD off.
	Broken bool
}

// Open opens the sockets, which needs CAP_NET_RAW. Run closes them.
func Open(ctx context.Context, local netip.Addr, peer bgpconfig.Peer) (*Link, error) {
	l := &Link{session: newSession(peer.BFD), to: netip.AddrPortFrom(peer.Address.Addr(), SingleHopPort)}
	l.status.Store(&Status{State: "down"})
	if peer.Multihop {
		l.to = netip.AddrPortFrom(l.to.Addr(), MultihopPort)
	}
	network := "ip6:17"
	if local.Is4() {
		network = "ip4:17"
	}
	dialer := net.Dialer{LocalAddr: &net.IPAddr{IP: local.AsSlice(), Zone: local.Zone()}, Control: Control(func(fd int) error {
		program := filter(l.to)
		return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]})
	})}
	in, err := dialer.DialContext(ctx, network, l.to.Addr().String())
	if err != nil {
		return nil, fmt.Errorf("open a socket for BFD: %w", err)
	}
	l.in, _ = in.(*net.IPConn)
	if l.out, err = openSender(ctx, local); err != nil {
		return nil, errors.Join(fmt.Errorf("open a socket for BFD: %w", err), in.Close())
	}
	return l, nil
}

// filter passes the packets for a port. Over a single hop they must have a hop limit of 255 (RFC 5881 section 5).
func filter(to netip.AddrPort) []unix.SockFilter {
	const networkHeader = 0xfff00000 // SKF_NET_OFF
	// The data of a raw socket begins at the IP header with IPv4, and after it with IPv6.
	findUDP := unix.SockFilter{Code: unix.BPF_LDX | unix.BPF_IMM}
	hopLimit := uint32(networkHeader + 7)
	if to.Addr().Is4() {
		findUDP = unix.SockFilter{Code: unix.BPF_LDX | unix.BPF_B | unix.BPF_MSH}
		hopLimit = networkHeader + 8
	}
	least := uint32(255)
	if to.Port() == MultihopPort {
		least = 0
	}
	return []unix.SockFilter{
		findUDP,
		{Code: unix.BPF_LD | unix.BPF_H | unix.BPF_IND, K: 2},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: uint32(to.Port()), Jf: 3},
		{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: hopLimit},
		{Code: unix.BPF_JMP | unix.BPF_JGE | unix.BPF_K, K: least, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: 0xffff},
		{Code: unix.BPF_RET | unix.BPF_K},
	}
}

// openSender binds a port from 49152 on (RFC 5881 section 4). It is not connected, so an ICMP error costs no packet.
func openSender(ctx context.Context, local netip.Addr) (*net.UDPConn, error) {
	config := net.ListenConfig{Control: Control(func(fd int) error { return MarkAsControl(fd, local) })}
	for tries := 1; ; tries++ {
		conn, err := config.ListenPacket(ctx, "udp", netip.AddrPortFrom(local, 49152+rand.N[uint16](16384)).String())
		if !errors.Is(err, unix.EADDRINUSE) || tries == 100 {
			udp, _ := conn.(*net.UDPConn)
			return udp, err
		}
	}
}

// Control adapts a function that sets socket options to net.Dialer and net.ListenConfig.
func Control(set func(fd int) error) func(string, string, syscall.RawConn) error {
	return func(_, _ string, c syscall.RawConn) (err error) {
		if closed := c.Control(func(fd uintptr) { err = set(int(fd)) }); closed != nil {
			return closed
		}
		return err
	}
}

// MarkAsControl gives a socket's packets the class of network control (DSCP CS6), and the hop limit that GTSM checks (RFC 5082).
func MarkAsControl(fd int, local netip.Addr) error {
	level := unix.IPPROTO_IPV6
	hopLimit := unix.IPV6_UNICAST_HOPS
	class := unix.IPV6_TCLASS
	if local.Is4() {
		level = unix.IPPROTO_IP
		hopLimit = unix.IP_TTL
		class = unix.IP_TOS
	}
	return errors.Join(unix.SetsockoptInt(fd, level, hopLimit, 255), unix.SetsockoptInt(fd, level, class, 0xc0))
}

// Status may be called from any goroutine.
func (l *Link) Status() Status { return *l.status.Load() }

// Run keeps the session until ctx ends, and then tells the router that it is turned off. It calls failed when a session that was up
// goes down, and changed after Status().Broken has changed. Neither may block.
func (l *Link) Run(ctx context.Context, failed, changed func()) error {
	defer l.out.Close()
	defer l.in.Close()
	defer context.AfterFunc(ctx, func() { _ = l.in.Close() })() // ends a read
	in, err := rawio.New(l.in)
	if err != nil {
		return err
	}
	s := l.session
	for buffer := make([]byte, 512); ctx.Err() == nil; {
		if now := time.Now(); !now.Before(s.nextPacket()) {
			l.send(s.periodic(now))
		}
		// After a pause of this process, a read can time out although packets wait. So the router is judged only by a read that began
		// after the detection time, and whose deadline was not over already.
		began := time.Now()
		_ = l.in.SetReadDeadline(time.Now().Add(max(time.Until(s.wake()), time.Millisecond))) // it only fails once ctx has ended
		n, err := in.Read(buffer)
		// Other errors are ICMP messages about earlier packets.
		hasFailed := err == nil && l.receive(buffer[:n]) || errors.Is(err, os.ErrDeadlineExceeded) && s.expire(began)
		wasBroken := l.Status().Broken
		l.publish()
		if s.broken() != wasBroken {
			changed()
		}
		if hasFailed {
			failed()
		}
	}
	s.enter(packet.StateAdminDown, packet.DiagnosticAdministrativelyDown)
	l.send(s.header())
	return nil
}

func (l *Link) receive(data []byte) (failed bool) {
	headers := 8 // UDP
	if l.to.Addr().Is4() && len(data) > 0 {
		headers += int(data[0]&0xf) * 4
	}
	var h packet.BFDHeader
	if len(data) < headers || h.UnmarshalBinary(data[headers:]) != nil || !l.session.accepts(h) {
		return false
	}
	failed = l.session.receive(h, time.Now())
	if h.Poll {
		answer := l.session.header()
		answer.Final = true
		l.send(answer)
	}
	return failed
}

// send ignores errors: to the router they are lost packets, which is what BFD is there to notice.
func (l *Link) send(h packet.BFDHeader) {
	if data, err := h.MarshalBinary(); err == nil {
		_, _ = l.out.WriteToUDPAddrPort(data, l.to)
	}
}

func (l *Link) publish() {
	status := Status{State: l.session.state.String(), Broken: l.session.broken()}
	if l.session.state == packet.StateUp {
		status.Detection = l.session.interval() * time.Duration(l.session.timers.Multiplier)
	}
	if status != l.Status() {
		l.status.Store(new(status))
	}
}

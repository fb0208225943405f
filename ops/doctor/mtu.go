package doctor

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"golang.org/x/net/icmp"
	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"
	"golang.org/x/sys/unix"
)

// These are sizes in bytes.
const (
	icmpHeader   = 8
	ip4Header    = 20
	ip6Header    = 40
	minIPv4Size  = 576  // every IPv4 host must accept this size (RFC 791)
	minGossipMTU = 1280 // the lowest allowed value of gossip.mtu
)

const (
	pingAttempts = 2
	pingTimeout  = 400 * time.Millisecond
)

// checkPathMTU checks that packets of gossip.mtu bytes reach every other edge host without fragmentation. The hosts rely on that setting to
// limit the size of their gossip packets.
func (r *checker) checkPathMTU(ctx context.Context) {
	if !r.Config.InGroup() {
		return
	}
	peers, _ := r.resolvePeers(ctx) // checkGossip reports names that do not resolve
	measuredMTUs := make([]int, len(peers))
	errs := make([]error, len(peers))
	var measurements sync.WaitGroup
	for i, p := range peers {
		measurements.Go(func() { measuredMTUs[i], errs[i] = measurePathMTU(ctx, p.address.Addr(), r.Config.Gossip.MTU) })
	}
	measurements.Wait()
	for i, p := range peers {
		r.reportMTU(p, measuredMTUs[i], errs[i])
	}
}

// reportMTU adds the result for one host to the report. measured is 0 if no ping got a reply.
func (r *checker) reportMTU(p peer, measured int, err error) {
	wanted := r.Config.Gossip.MTU
	switch {
	case errors.Is(err, os.ErrPermission):
		r.warn("the path MTU to %s is not measured: this user may not send pings", p).fix("run headgate doctor as root")
	case err != nil:
		r.warn("the path MTU to %s is not measured: %v", p, err).fix("ping " + p.address.Addr().String())
	case measured == 0:
		r.warn("%s answers no ping: the path MTU is not known", p).
			fix("ping " + p.address.Addr().String() + "; allow ICMP, because the kernel needs it to learn the MTU")
	case measured < wanted:
		advice := fmt.Sprintf("write gossip.mtu: %d on all hosts, or fix the MTU on the path", measured)
		if measured < minGossipMTU {
			advice = fmt.Sprintf("fix the MTU on the path: gossip needs %d", minGossipMTU)
		}
		r.fail("packets of %d bytes do not reach %s; the largest size that arrives is %d", wanted, p, measured).fix(advice)
	default:
		r.ok("packets of %d bytes reach %s", wanted, p)
	}
}

// measurePathMTU returns the size of the largest ping, up to wanted, that gets a reply, or 0 if none does.
func measurePathMTU(ctx context.Context, to netip.Addr, wanted int) (int, error) {
	p, err := openPinger(to)
	if err != nil {
		return 0, err
	}
	defer func() { _ = p.conn.Close() }() // a close error does not affect the result
	if answered, err := p.ping(ctx, wanted); answered || err != nil {
		return wanted, err
	}
	low := min(minIPv4Size, wanted)
	if to.Is6() {
		low = min(minGossipMTU, wanted) // 1280 is also the minimum MTU of IPv6
	}
	if answered, err := p.ping(ctx, low); !answered || err != nil {
		return 0, err
	}
	// Pings of size low get a reply, and pings of size high do not.
	for high := wanted; high-low > 1; {
		middle := (low + high) / 2
		answered, err := p.ping(ctx, middle)
		if err != nil {
			return 0, err
		}
		if answered {
			low = middle
		} else {
			high = middle
		}
	}
	return low, nil
}

// pinger sends ICMP echo requests with fragmentation forbidden. It ignores the kernel's cached path MTU (IP_PMTUDISC_PROBE).
type pinger struct {
	conn     *net.IPConn
	to       netip.Addr
	id       uint16
	sequence uint16
}

func openPinger(to netip.Addr) (*pinger, error) {
	network := "ip4:icmp"
	level := unix.IPPROTO_IP
	option := unix.IP_MTU_DISCOVER
	if to.Is6() {
		network = "ip6:ipv6-icmp"
		level = unix.IPPROTO_IPV6
		option = unix.IPV6_MTU_DISCOVER
	}
	conn, err := net.DialIP(network, nil, &net.IPAddr{IP: to.AsSlice()})
	if err != nil {
		return nil, fmt.Errorf("open a socket for pings: %w", err)
	}
	raw, err := conn.SyscallConn()
	if err == nil {
		var setErr error
		err = raw.Control(func(fd uintptr) {
			setErr = unix.SetsockoptInt(int(fd), level, option, unix.IP_PMTUDISC_PROBE) // IPV6_PMTUDISC_PROBE has the same value.
		})
		err = errors.Join(err, setErr)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("forbid fragments: %w", err), conn.Close())
	}
	return &pinger{conn: conn, to: to, id: uint16(os.Getpid())}, nil
}

// ping reports whether a packet of this total size gets a reply. A packet that exceeds the interface's MTU counts as unanswered.
func (p *pinger) ping(ctx context.Context, size int) (bool, error) {
	for range pingAttempts {
		p.sequence++
		packet, err := p.encodeRequest(size)
		if err != nil {
			return false, err
		}
		_, err = p.conn.Write(packet)
		if errors.Is(err, unix.EMSGSIZE) || errors.Is(err, unix.EHOSTUNREACH) || errors.Is(err, unix.ENETUNREACH) {
			return false, nil
		}
		if err != nil {
			return false, fmt.Errorf("send a ping: %w", err)
		}
		if answered, err := p.awaitReply(ctx); answered || err != nil {
			return answered, err
		}
	}
	return false, nil
}

func (p *pinger) encodeRequest(size int) ([]byte, error) {
	message := icmp.Message{Type: ipv4.ICMPTypeEcho}
	headerBytes := ip4Header + icmpHeader
	if p.to.Is6() {
		message.Type = ipv6.ICMPTypeEchoRequest
		headerBytes = ip6Header + icmpHeader
	}
	message.Body = &icmp.Echo{ID: int(p.id), Seq: int(p.sequence), Data: make([]byte, size-headerBytes)}
	packet, err := message.Marshal(nil) // for ICMPv6, the kernel fills in the checksum
	if err != nil {
		return nil, fmt.Errorf("write a ping: %w", err)
	}
	return packet, nil
}

func (p *pinger) awaitReply(ctx context.Context) (bool, error) {
	deadline := time.Now().Add(pingTimeout)
	if d, ok := ctx.Deadline(); ok && d.Before(deadline) {
		deadline = d
	}
	if err := p.conn.SetReadDeadline(deadline); err != nil {
		return false, fmt.Errorf("set a deadline: %w", err)
	}
	buffer := make([]byte, 64<<10) // room for the largest IP packet
	for {
		n, _, err := p.conn.ReadFrom(buffer) // unlike Read, ReadFrom strips the IPv4 header
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
			return false, ctx.Err() // The error is nil if only pingTimeout has passed.
		case errors.Is(err, unix.ECONNREFUSED), errors.Is(err, unix.EHOSTUNREACH), errors.Is(err, unix.EMSGSIZE):
			return false, nil // An ICMP error has arrived instead of a reply.
		case err != nil:
			return false, fmt.Errorf("read an answer: %w", err)
		case p.isReply(buffer[:n]):
			return true, nil
		}
	}
}

// isReply reports whether the packet is the reply to the last ping (RFC 792, RFC 4443 section 4.2).
func (p *pinger) isReply(packet []byte) bool {
	replyType := byte(ipv4.ICMPTypeEchoReply)
	if p.to.Is6() {
		replyType = byte(ipv6.ICMPTypeEchoReply)
	}
	// The header has the type (1 byte), the code (1), the checksum (2), the ID (2) and the sequence number (2).
	if len(packet) < icmpHeader || packet[0] != replyType {
		return false
	}
	id := binary.BigEndian.Uint16(packet[4:])
	sequence := binary.BigEndian.Uint16(packet[6:])
	return id == p.id && sequence == p.sequence
}

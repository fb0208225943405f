// Package arp implements the ARP side of IPv4 virtual IP addresses (VIPs) on one interface. It announces a VIP, probes whether another host
// uses it, and reports address conflicts (RFC 826, RFC 5227).
package arp

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/mdlayher/arp"
	"github.com/mdlayher/ethernet"

	"headgate/vip/addrconflict"
	"headgate/vip/ether"
)

// Conflict reports that another host uses a watched VIP.
type Conflict = addrconflict.Conflict

// ErrNotIPv4 is returned for an address that is not IPv4.
var ErrNotIPv4 = errors.New("ARP is for IPv4 addresses")

const (
	// probeCount and probeWait make probing much faster than in RFC 5227. A neighbour replies in about 0.1 ms, and waiting the RFC's
	// 4 to 7 s during a failover would be an outage.
	probeCount = 2
	probeWait  = 20 * time.Millisecond

	// frameBytes is the size of the receive buffer. It fits an ARP packet with header and padding, so longer frames can safely be truncated.
	frameBytes = 128
)

// Link sends and receives ARP packets on one interface, which needs no IPv4 address. Link identifies the interface by name, so it
// keeps working if the interface is deleted and created again. It is safe for concurrent use.
type Link struct {
	log       *slog.Logger
	socket    *ether.Socket
	ownPorts  *ownPorts // belongs to the goroutine that reads the socket
	tracker   *addrconflict.Tracker
	closed    chan struct{}
	closeOnce sync.Once
	reader    sync.WaitGroup
}

// Open starts listening on an interface in the network namespace of the calling thread. It needs CAP_NET_RAW, and the caller must
// close the Link. For a missing or unsuitable interface, the error wraps ether.ErrNoInterface or ether.ErrNotEthernet.
func Open(iface string, log *slog.Logger) (*Link, error) {
	socket, err := ether.Open(iface, uint16(ethernet.EtherTypeARP))
	if err != nil {
		return nil, err
	}
	ports, err := openOwnPorts()
	if err != nil {
		return nil, errors.Join(err, socket.Close())
	}
	l := &Link{log: log.With("iface", iface), socket: socket, ownPorts: ports, tracker: addrconflict.Open(), closed: make(chan struct{})}
	l.reader.Go(l.listen)
	return l, nil
}

// Close may be called more than once.
func (l *Link) Close() error {
	var err error
	l.closeOnce.Do(func() {
		close(l.closed)
		err = l.socket.Close()
		l.reader.Wait()
		l.ownPorts.close()
		l.tracker.Close()
	})
	return err
}

// Announce sends one gratuitous ARP packet (RFC 5227 section 3), so that neighbours update their cache entry for the VIP immediately.
// The packet is a request, because some neighbours ignore unsolicited replies. Announce does not repeat the packet, and does not check
// that this host has the VIP.
func (l *Link) Announce(vip netip.Addr) error {
	return l.sendRequest(vip, vip) // In a gratuitous ARP packet, the sender and the target are the same address.
}

// Probe checks whether another host uses the VIP. It sends up to two ARP probes (RFC 5227 section 2.1.1), and waits 20 ms after each.
// It returns the hardware address of the first host that responds and true, or false if no host responds.
func (l *Link) Probe(ctx context.Context, vip netip.Addr) (net.HardwareAddr, bool, error) {
	replies, stop := l.tracker.SubscribeToReplies(vip.Unmap())
	defer stop()
	timer := time.NewTimer(probeWait)
	defer timer.Stop()
	for range probeCount {
		// A probe has the sender 0.0.0.0, so that it changes no neighbour's ARP cache.
		if err := l.sendRequest(netip.IPv4Unspecified(), vip); err != nil {
			return nil, false, err
		}
		timer.Reset(probeWait)
		select {
		case owner := <-replies:
			return owner, true, nil
		case <-timer.C:
		case <-ctx.Done():
			return nil, false, ctx.Err()
		case <-l.closed:
			return nil, false, net.ErrClosed
		}
	}
	return nil, false, nil
}

func (l *Link) Watch(vips []netip.Addr) { l.tracker.Watch(vips) }

// Conflicts returns a channel with the latest conflict for each watched VIP. A conflict is any ARP packet that has the VIP as its
// sender address and comes from another machine (RFC 5227 section 2.4). The caller need not read the channel.
func (l *Link) Conflicts() <-chan Conflict { return l.tracker.Conflicts() }

func (l *Link) Ignore(macs []string) { l.tracker.Ignore(macs) }

func (l *Link) sendRequest(sender, target netip.Addr) error {
	sender, target = sender.Unmap(), target.Unmap()
	if !sender.Is4() || !target.Is4() {
		return fmt.Errorf("%s: %w", target, ErrNotIPv4)
	}
	localMAC, err := l.socket.HardwareAddr()
	if err != nil {
		return err
	}
	frame, err := buildRequest(localMAC, sender, target)
	if err != nil {
		return err
	}
	return l.socket.Send(frame)
}

// The target hardware address is zero, because receivers ignore it (RFC 5227 section 2.1.1).
func buildRequest(localMAC net.HardwareAddr, sender, target netip.Addr) ([]byte, error) {
	unknown := make(net.HardwareAddr, len(localMAC))
	packet, err := arp.NewPacket(arp.OperationRequest, localMAC, sender, unknown, target)
	if err != nil {
		return nil, fmt.Errorf("ARP request for %s: %w", target, err)
	}
	payload, err := packet.MarshalBinary()
	if err != nil {
		return nil, fmt.Errorf("ARP request for %s: %w", target, err)
	}
	frame := ethernet.Frame{Destination: ethernet.Broadcast, Source: localMAC, EtherType: ethernet.EtherTypeARP, Payload: payload}
	return frame.MarshalBinary()
}

func (l *Link) listen() {
	buffer := make([]byte, frameBytes)
	for {
		length, err := l.socket.Receive(buffer)
		if err != nil {
			return
		}
		ip, senderMAC, ok := parseSender(buffer[:length])
		if !ok || !l.tracker.IsWatched(ip) {
			continue
		}
		localMAC, err := l.socket.HardwareAddr()
		if err != nil {
			l.log.Debug("heard a claim on an interface that has gone", "vip", ip.String(), "err", err)
			continue
		}
		if senderMAC.String() != localMAC.String() && !l.ownPorts.has(senderMAC, time.Now()) {
			l.tracker.RecordForeignSender(ip, senderMAC)
		}
	}
}

const (
	headerBytes = 14 // the Ethernet header
	packetBytes = 28 // the ARP packet
	macBytes    = 6
	ipv4Bytes   = 4
)

// parseSender returns the sender's IP and hardware address from an ARP request or reply. It returns false for an invalid frame, and
// for a probe, whose sender IP is 0.0.0.0.
func parseSender(frame []byte) (netip.Addr, net.HardwareAddr, bool) {
	if len(frame) < headerBytes+packetBytes {
		return netip.Addr{}, nil, false
	}
	// The rest of the frame is padding.
	payload := frame[headerBytes : headerBytes+packetBytes]
	const macLengthOffset, ipLengthOffset = 4, 5 // the fields of the packet that give the lengths of its addresses
	if payload[macLengthOffset] != macBytes || payload[ipLengthOffset] != ipv4Bytes {
		return netip.Addr{}, nil, false
	}
	var packet arp.Packet
	if err := packet.UnmarshalBinary(payload); err != nil {
		return netip.Addr{}, nil, false
	}
	if packet.ProtocolType != uint16(ethernet.EtherTypeIPv4) || packet.SenderIP.IsUnspecified() {
		return netip.Addr{}, nil, false
	}
	return packet.SenderIP, packet.SenderHardwareAddr, true
}

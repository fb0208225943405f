package arp

import (
	"bytes"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// ownPorts recognizes the MAC addresses of this host. By default, Linux answers ARP for a local address on every interface, so a second
// port on the same network answers this host's own probes.
type ownPorts struct {
	kernel *netlink.Handle
	macs   map[string]bool
	readAt time.Time
}

// ownPortsTTL keeps a flood of ARP packets from causing a listing of the interfaces for each of them.
const ownPortsTTL = time.Second

func openOwnPorts() (*ownPorts, error) {
	kernel, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open a netlink socket: %w", err)
	}
	return &ownPorts{kernel: kernel}, nil
}

func (p *ownPorts) has(mac net.HardwareAddr, now time.Time) bool {
	if now.Sub(p.readAt) >= ownPortsTTL {
		p.readAt = now
		p.read()
	}
	return p.macs[string(mac)]
}

func (p *ownPorts) read() {
	links, err := p.kernel.LinkList()
	if err != nil {
		return // The previous list stays in use.
	}
	p.macs = map[string]bool{}
	for _, l := range links {
		if l.Attrs().Flags&net.FlagUp != 0 && !hasSharedMAC(l) {
			p.macs[string(l.Attrs().HardwareAddr)] = true
		}
	}
}

// A macvtap interface has the address of its guest. All routers of a VRRP group share one address (RFC 9568 section 7.3).
func hasSharedMAC(l netlink.Link) bool {
	return l.Type() == "macvtap" || bytes.HasPrefix(l.Attrs().HardwareAddr, []byte{0x00, 0x00, 0x5e})
}

// OtherPorts returns the MAC addresses of the other interfaces that can answer ARP for the addresses of iface. The oldest interface comes
// first, so the physical ports precede those of containers. An interface that is down is included, because it can come up at any time.
func OtherPorts(iface string) ([]net.HardwareAddr, error) {
	links, err := netlink.LinkList()
	if err != nil {
		return nil, fmt.Errorf("list the interfaces: %w", err)
	}
	slices.SortFunc(links, func(a, b netlink.Link) int { return a.Attrs().Index - b.Attrs().Index })
	var macs []net.HardwareAddr
	for _, l := range links {
		// A port of a bridge or a bond leaves ARP to its master.
		usesARP := l.Attrs().Flags&net.FlagBroadcast != 0 && l.Attrs().MasterIndex == 0
		if usesARP && l.Attrs().Name != iface && !hasSharedMAC(l) {
			macs = append(macs, l.Attrs().HardwareAddr)
		}
	}
	return macs, nil
}

func (p *ownPorts) close() { p.kernel.Close() }

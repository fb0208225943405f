package arp

import (
	"bytes"
	"fmt"
	"net"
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
		mac := l.Attrs().HardwareAddr
		// A macvtap interface has the address of its guest. All routers of a VRRP group share one address (RFC 9568 section 7.3).
		isShared := l.Type() == "macvtap" || bytes.HasPrefix(mac, []byte{0x00, 0x00, 0x5e})
		if l.Attrs().Flags&net.FlagUp != 0 && !isShared {
			p.macs[string(mac)] = true
		}
	}
}

func (p *ownPorts) close() { p.kernel.Close() }

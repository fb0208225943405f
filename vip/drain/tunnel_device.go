package drain

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"

	rawnetlink "github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"headgate/internal/process"
	"headgate/vip/tcfilter"
)

// TunnelName is the name of the VXLAN interface through which gateway hosts pass each other the packets that a router has sent to the wrong
// host.
const TunnelName = "headgate0"

const (
	tunnelVNI = 0x686730 // "hg0" in ASCII
	// tunnelMTU is large enough for any packet. If the hosts use IPv4, the kernel fragments the encapsulated packet as needed.
	tunnelMTU = 65000
	// ethernetMTU is the size of the largest packets that clients normally send.
	ethernetMTU = 1500
	// overheadIPv6 is what the tunnel adds between IPv6 addresses: IPv6, UDP, VXLAN and Ethernet headers.
	overheadIPv6 = 40 + 8 + 8 + 14
	// The tunnel sends from privileged ports, so that an unprivileged user on a gateway host cannot inject packets into it.
	firstSourcePort, lastSourcePort = 992, 1023
	// verifiedMark is the packet mark that nftables sets on a VXLAN packet after checking its sender. The decapsulated packet inherits the
	// mark. The mark reuses the bit Exempt. That bit also makes a packet skip the forwarding rules for moved VIPs (rules.go), which is
	// wanted for packets from the tunnel.
	verifiedMark = Exempt
)

// tunnelAddress returns the IP address of the tunnel interface, a reserved link-local address that is the same on all hosts. The
// interface needs one for two reasons. The hosts test the tunnel by sending ARP probes for it. And the kernel's reverse path filter
// drops all packets on an interface without an address.
func tunnelAddress() netip.Addr { return netip.AddrFrom4([4]byte{169, 254, 255, 171}) }

// hostID identifies a host in the tunnel. It is a hash of the host's name, so all hosts compute the same ID without coordination. The
// forwarding ring is sorted by ID.
type hostID [4]byte

func hostIDOf(name string) hostID {
	sum := sha256.Sum256([]byte(name))
	return hostID(sum[:])
}

// macAddress returns the MAC address of the host's tunnel interface: a locally administered prefix of two bytes, followed by the ID.
func (id hostID) macAddress() net.HardwareAddr { return append([]byte{0x02, 0x68}, id[:]...) }

// nextHop returns a made-up IP address whose route leads through the tunnel to the host. nftables needs an IP address as the next hop of a
// packet. The host's real address would not do, because its route bypasses the tunnel.
//
// The made-up address never appears in a packet. It lies in the reserved range 240.0.0.0/4, or for IPv6 in the discard prefix 100::/64.
func (id hostID) nextHop(fam family) netip.Addr {
	if fam.IsIPv4() {
		firstOctet := 240 + id[0]%8 // 240 to 247, so the result is never the broadcast address
		return netip.AddrFrom4([4]byte{firstOctet, id[1], id[2], id[3]})
	}
	address := [16]byte{0x01, 0x00} // 100::
	copy(address[len(address)-len(id):], id[:])
	return netip.AddrFrom16(address)
}

func ensureDevice(self hostID, listen netip.AddrPort, usedFamilies []family) (int, error) {
	want := &netlink.Vxlan{
		LinkAttrs: netlink.NewLinkAttrs(), VxlanId: tunnelVNI, SrcAddr: listen.Addr().AsSlice(),
		Port: int(listen.Port()), PortLow: firstSourcePort, PortHigh: lastSourcePort,
	}
	want.Name = TunnelName
	want.MTU = tunnelMTU
	want.HardwareAddr = self.macAddress()
	link, _ := netlink.LinkByName(TunnelName) // treat any error as "missing"; LinkAdd reports real failures
	existing, ok := link.(*netlink.Vxlan)
	sameListenAddress := ok && existing.Port == want.Port && existing.SrcAddr.Equal(want.SrcAddr)
	sameMAC := ok && existing.HardwareAddr.String() == want.HardwareAddr.String()
	if !sameListenAddress || !sameMAC {
		if err := errors.Join(removeDevice(), netlink.LinkAdd(want)); err != nil {
			return 0, fmt.Errorf("make the interface %s (kernel module vxlan): %w", TunnelName, err)
		}
		link = want
	}
	if err := dropUnverified(link.Attrs().Index); err != nil {
		return 0, fmt.Errorf("%s: %w", TunnelName, err)
	}
	settings := map[string]string{
		// Client packets arrive on this interface although the route back to the client uses another one, so the reverse path filter
		// must be loose (2). That is safe, because the nftables rules admit only packets for the virtual IP addresses.
		"ipv4/conf/%s/rp_filter": "2",
		// A packet from the tunnel may have to be forwarded to a pod.
		"ipv4/conf/%s/forwarding":       "1",
		"ipv6/conf/%s/force_forwarding": "1",
		"ipv6/conf/%s/accept_ra":        "0",
	}
	for _, fam := range usedFamilies {
		if !fam.IsIPv4() {
			settings["ipv6/conf/%s/disable_ipv6"] = "0"
		}
	}
	var errs []error
	for key, value := range settings {
		err := process.Host.SetSysctl("net/"+fmt.Sprintf(key, TunnelName), value)
		// Ignore sysctls that this kernel does not have.
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	interfaceAddress := &netlink.Addr{IPNet: netlink.NewIPNet(tunnelAddress().AsSlice()), Scope: unix.RT_SCOPE_HOST}
	errs = append(errs, netlink.AddrReplace(link, interfaceAddress), netlink.LinkSetUp(link))
	if err := errors.Join(errs...); err != nil {
		return 0, fmt.Errorf("bring up %s on UDP port %d (vip.flowPort): %w", TunnelName, listen.Port(), err)
	}
	return link.Attrs().Index, nil
}

// dropUnverified adds a tc filter that drops packets without verifiedMark. The tunnel therefore fails closed if its nftables table is
// missing, for example after "nft flush ruleset".
func dropUnverified(index int) error {
	conn, err := rawnetlink.Dial(unix.NETLINK_ROUTE, nil)
	if err != nil {
		return err
	}
	defer conn.Close()
	return tcfilter.Add(conn, index, tcfilter.DropUnmarked(verifiedMark))
}

func deviceIntact(index int) bool {
	link, err := netlink.LinkByIndex(index)
	filter, _ := process.Host.Sysctl("net/ipv4/conf/" + TunnelName + "/rp_filter") // udev may overwrite it on a new interface
	return err == nil && link.Attrs().Flags&net.FlagUp != 0 && filter == "2"
}

func removeDevice() error {
	link, _ := netlink.LinkByName(TunnelName)
	if tunnel, ours := link.(*netlink.Vxlan); ours && tunnel.VxlanId == tunnelVNI {
		return netlink.LinkDel(link)
	}
	return nil
}

// readRemotes returns the hosts in the tunnel's forwarding database (FDB), including those that a previous process has added.
func readRemotes() map[hostID]netip.Addr {
	found := map[hostID]netip.Addr{}
	link, err := netlink.LinkByName(TunnelName)
	if err != nil {
		return found
	}
	entries, _ := netlink.NeighList(link.Attrs().Index, unix.AF_BRIDGE) // on an error, the hosts become known later from their heartbeats
	for _, e := range entries {
		// The host's ID is its MAC address without the two-byte prefix.
		if a, ok := netip.AddrFromSlice(e.IP); ok && len(e.HardwareAddr) == macAddressBytes {
			found[hostID(e.HardwareAddr[2:])] = a.Unmap()
		}
	}
	return found
}

// remote describes the three kernel entries that lead through the tunnel to another host:
//
//   - A route sends packets for the host's nextHop address into the tunnel interface.
//   - A neighbor entry maps the nextHop address to the host's MAC address.
//   - An FDB entry maps the MAC address to the host's real IP address.
type remote struct {
	linkIndex int
	id        hostID
	address   netip.Addr
}

func (r remote) fdbEntry() *netlink.Neigh {
	return &netlink.Neigh{
		LinkIndex: r.linkIndex, Family: unix.AF_BRIDGE, Flags: netlink.NTF_SELF, State: netlink.NUD_PERMANENT, IP: r.address.AsSlice(),
		HardwareAddr: r.id.macAddress(),
	}
}

func (r remote) neighbor(fam family) *netlink.Neigh {
	return &netlink.Neigh{
		LinkIndex: r.linkIndex, State: netlink.NUD_PERMANENT, IP: r.id.nextHop(fam).AsSlice(), HardwareAddr: r.id.macAddress(),
	}
}

func (r remote) route(fam family) *netlink.Route {
	return &netlink.Route{LinkIndex: r.linkIndex, Scope: netlink.SCOPE_LINK, Dst: netlink.NewIPNet(r.id.nextHop(fam).AsSlice())}
}

func (r remote) add(usedFamilies []family) error {
	errs := []error{netlink.NeighSet(r.fdbEntry())}
	mtu := r.mtu()
	for _, fam := range usedFamilies {
		route := r.route(fam)
		route.MTU = mtu
		route.MTULock = true
		errs = append(errs, netlink.NeighSet(r.neighbor(fam)), netlink.RouteReplace(route))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("add the route through %s to %s: %w", TunnelName, r.address, err)
	}
	return nil
}

// remove ignores errors, because the entries of a family may never have existed, and because leftover entries are harmless once no rule
// refers to them.
func (r remote) remove() {
	_ = netlink.NeighDel(r.fdbEntry())
	for _, fam := range families() {
		_ = netlink.RouteDel(r.route(fam))
		_ = netlink.NeighDel(r.neighbor(fam))
	}
}

// mtu returns the size of the largest packet that the tunnel can carry to the host. The kernel does not fragment encapsulated packets
// over IPv6, so the sender of a larger packet gets an ICMP error.
func (r remote) mtu() int {
	const minIPv6MTU = 1280
	if r.address.Is4() {
		return tunnelMTU
	}
	underlayMTU := ethernetMTU
	if routes, err := netlink.RouteGet(r.address.AsSlice()); err == nil && len(routes) > 0 {
		if routes[0].MTU > 0 {
			underlayMTU = routes[0].MTU
		} else if link, err := netlink.LinkByIndex(routes[0].LinkIndex); err == nil {
			underlayMTU = link.Attrs().MTU
		}
	}
	return max(underlayMTU-overheadIPv6, minIPv6MTU)
}

package drain

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"

	rawnetlink "github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"headgate/vip/tcfilter"
)

// TunnelName is that of the VXLAN interface.
const TunnelName = "headgate0"

const (
	tunnelVNI = 0x686730
	// tunnelMTU lets every packet in. Between IPv4 addresses, the kernel fragments what comes out.
	tunnelMTU = 65000
	// ethernetMTU is the size of the largest packets that clients normally send.
	ethernetMTU = 1500
	// overheadIPv6 is what the tunnel adds between IPv6 addresses: IPv6, UDP, VXLAN and Ethernet headers.
	overheadIPv6 = 40 + 8 + 8 + 14
	// The tunnel sends from privileged ports, so that the users of a member cannot write into it.
	firstSourcePort, lastSourcePort = 992, 1023
	// guarded is the packet mark of what has passed the guard of the tunnel's port. The packet inside inherits it.
	guarded = Exempt
)

// tunnelAddress is the same on all hosts, in a block that RFC 3927 reserves. Probes ask for it. Without an address, even a loose reverse
// path filter would drop all that the interface receives.
func tunnelAddress() netip.Addr { return netip.AddrFrom4([4]byte{169, 254, 255, 171}) }

// hostID stands for a host in the tunnel. It depends on the name alone, so hosts agree without talking. The ring is in its order.
type hostID [4]byte

func idOf(name string) hostID {
	sum := sha256.Sum256([]byte(name))
	return hostID(sum[:])
}

func (id hostID) hardware() net.HardwareAddr { return append([]byte{0x02, 0x68}, id[:]...) }

// hop is the address by which rules name the host. It is in no packet, and lies in 240.0.0.0/4 or in the discard prefix 100::/64.
func (id hostID) hop(fam family) netip.Addr {
	if fam.isIPv4() {
		return netip.AddrFrom4([4]byte{0xf0 | id[0]&7, id[1], id[2], id[3]})
	}
	return netip.AddrFrom16([16]byte{0: 1, 12: id[0], id[1], id[2], id[3]})
}

// openDevice returns the index of the interface, and makes it unless a fitting one is there.
func openDevice(self hostID, listen netip.AddrPort, with []family) (int, error) {
	want := &netlink.Vxlan{
		LinkAttrs: netlink.NewLinkAttrs(), VxlanId: tunnelVNI, SrcAddr: listen.Addr().AsSlice(),
		Port: int(listen.Port()), PortLow: firstSourcePort, PortHigh: lastSourcePort,
	}
	want.Name, want.MTU, want.HardwareAddr = TunnelName, tunnelMTU, self.hardware()
	link, _ := netlink.LinkByName(TunnelName) // whatever else is wrong shows below
	if has, ok := link.(*netlink.Vxlan); !ok || has.Port != want.Port || !has.SrcAddr.Equal(want.SrcAddr) || has.HardwareAddr.String() != want.HardwareAddr.String() {
		if err := errors.Join(removeDevice(), netlink.LinkAdd(want)); err != nil {
			return 0, fmt.Errorf("make the interface %s (kernel module vxlan): %w", TunnelName, err)
		}
		link = want
	}
	if err := requireGuard(link.Attrs().Index); err != nil {
		return 0, fmt.Errorf("%s: %w", TunnelName, err)
	}
	// Clients' packets arrive here against their reverse path. The table lets only those in that go to a shared address.
	settings := map[string]string{"ipv4/conf/%s/rp_filter": "2", "ipv4/conf/%s/forwarding": "1", "ipv6/conf/%s/force_forwarding": "1", "ipv6/conf/%s/accept_ra": "0"}
	for _, fam := range with {
		if !fam.isIPv4() {
			settings["ipv6/conf/%s/disable_ipv6"] = "0"
		}
	}
	var faults []error
	for key, value := range settings {
		if err := os.WriteFile("/proc/sys/net/"+fmt.Sprintf(key, TunnelName), []byte(value), 0o644); !errors.Is(err, fs.ErrNotExist) {
			faults = append(faults, err)
		}
	}
	own := &netlink.Addr{IPNet: netlink.NewIPNet(tunnelAddress().AsSlice()), Scope: unix.RT_SCOPE_HOST}
	if err := errors.Join(append(faults, netlink.AddrReplace(link, own), netlink.LinkSetUp(link))...); err != nil {
		return 0, fmt.Errorf("bring up %s on UDP port %d (vip.flowPort): %w", TunnelName, listen.Port(), err)
	}
	return link.Attrs().Index, nil
}

// requireGuard closes the tunnel while its table is missing, as after "nft flush ruleset".
func requireGuard(index int) error {
	conn, err := rawnetlink.Dial(unix.NETLINK_ROUTE, nil)
	if err != nil {
		return err
	}
	defer conn.Close()
	return tcfilter.Add(conn, index, tcfilter.DropUnmarked(guarded))
}

// deviceIntact reports that the interface of this index is up, and that its reverse path filter is not strict.
func deviceIntact(index int) bool {
	link, err := netlink.LinkByIndex(index)
	filter, _ := os.ReadFile("/proc/sys/net/ipv4/conf/" + TunnelName + "/rp_filter") // udev sets it for each new interface
	return err == nil && link.Attrs().Flags&net.FlagUp != 0 && string(filter) == "2\n"
}

func removeDevice() error {
	link, _ := netlink.LinkByName(TunnelName)
	if tunnel, ours := link.(*netlink.Vxlan); ours && tunnel.VxlanId == tunnelVNI {
		return netlink.LinkDel(link)
	}
	return nil
}

// remotes returns the hosts that the interface leads to, whichever process entered them.
func remotes() map[hostID]netip.Addr {
	found := map[hostID]netip.Addr{}
	link, err := netlink.LinkByName(TunnelName)
	if err != nil {
		return found
	}
	entries, _ := netlink.NeighList(link.Attrs().Index, unix.AF_BRIDGE) // without them, gossip brings the hosts
	for _, e := range entries {
		if a, ok := netip.AddrFromSlice(e.IP); ok && len(e.HardwareAddr) == hardwareBytes {
			found[hostID(e.HardwareAddr[2:])] = a.Unmap()
		}
	}
	return found
}

// remote is what the kernel needs to send a packet to another host.
type remote struct {
	index   int
	id      hostID
	address netip.Addr
}

func (r remote) entry() *netlink.Neigh {
	return &netlink.Neigh{
		LinkIndex: r.index, Family: unix.AF_BRIDGE, Flags: netlink.NTF_SELF, State: netlink.NUD_PERMANENT, IP: r.address.AsSlice(), HardwareAddr: r.id.hardware(),
	}
}

func (r remote) neighbor(fam family) *netlink.Neigh {
	return &netlink.Neigh{LinkIndex: r.index, State: netlink.NUD_PERMANENT, IP: r.id.hop(fam).AsSlice(), HardwareAddr: r.id.hardware()}
}

func (r remote) route(fam family) *netlink.Route {
	return &netlink.Route{LinkIndex: r.index, Scope: netlink.SCOPE_LINK, Dst: netlink.NewIPNet(r.id.hop(fam).AsSlice())}
}

func (r remote) add(with []family) error {
	faults := []error{netlink.NeighSet(r.entry())}
	mtu := r.mtu()
	for _, fam := range with {
		route := r.route(fam)
		route.MTU = mtu
		route.MTULock = true
		faults = append(faults, netlink.NeighSet(r.neighbor(fam)), netlink.RouteReplace(route))
	}
	if err := errors.Join(faults...); err != nil {
		return fmt.Errorf("lead %s to %s: %w", TunnelName, r.address, err)
	}
	return nil
}

// remove ignores errors: a family may never have had the entries, and no rule names those that stay.
func (r remote) remove() {
	_ = netlink.NeighDel(r.entry())
	for _, fam := range families() {
		_, _ = netlink.RouteDel(r.route(fam)), netlink.NeighDel(r.neighbor(fam))
	}
}

// mtu is the largest packet that reaches the host. The kernel does not fragment a tunnel's IPv6 packets, so there the sender of a larger
// one gets an ICMP error.
func (r remote) mtu() int {
	const leastIPv6 = 1280
	if r.address.Is4() {
		return tunnelMTU
	}
	outer := ethernetMTU
	if routes, err := netlink.RouteGet(r.address.AsSlice()); err == nil && len(routes) > 0 {
		if routes[0].MTU > 0 {
			outer = routes[0].MTU
		} else if link, err := netlink.LinkByIndex(routes[0].LinkIndex); err == nil {
			outer = link.Attrs().MTU
		}
	}
	return max(outer-overheadIPv6, leastIPv6)
}

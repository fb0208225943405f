package noderoutes

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"headgate/gateway/reach"
	"headgate/internal/lazyregexp"
	"headgate/internal/realtime"
	"headgate/sync/backend/hostnet"
)

// maxTunnels limits the number of VXLAN devices, because their parameters come from Node objects. A cluster needs one per address family.
const maxTunnels = 4

var ownDevicePattern = lazyregexp.New(`^hgvx[0-9a-f]{8}$`)

// tunnelID identifies a VXLAN overlay network through which pods are reached. The kernel allows only one device for each combination of
// these three fields.
type tunnelID struct {
	vni  uint32
	port uint16
	ipv6 bool
}

// name returns the device's name: "hgvx" and a hash of the ID, which fits the kernel's limit of 15 characters.
func (id tunnelID) name() string {
	hash := crc32.ChecksumIEEE(fmt.Append(nil, id.vni, id.port, id.ipv6))
	return fmt.Sprintf("%s%08x", hostnet.TunnelPrefix, hash)
}

// tunnelEntries are the two tables through which a VXLAN device finds the node for a route. For example, a packet for the pod 10.244.1.7
// matches the route "10.244.1.0/24 via 10.244.1.0". The neighbour table maps that gateway address to the MAC address of the node's own
// VXLAN device. The forwarding database maps that MAC address to 10.0.0.21, the node to which the encapsulated packet is sent.
type tunnelEntries struct {
	macByGateway map[netip.Addr]string // the neighbour table
	nodeByMAC    map[string]netip.Addr // the forwarding database
}

func newEntries() tunnelEntries {
	return tunnelEntries{macByGateway: map[netip.Addr]string{}, nodeByMAC: map[string]netip.Addr{}}
}

type kernelDevice struct {
	*netlink.Vxlan
	tunnelEntries
}

type tunnel struct {
	device *kernelDevice
	err    error
	wanted tunnelEntries
}

func (k *kernel) readDevice(link *netlink.Vxlan) (*kernelDevice, error) {
	d := &kernelDevice{Vxlan: link, tunnelEntries: newEntries()}
	for _, family := range []int{unix.AF_UNSPEC, unix.AF_BRIDGE} {
		list, err := k.Netlink.NeighList(link.Index, family)
		if err != nil {
			return nil, fmt.Errorf("list the neighbours of %s: %w", link.Name, err)
		}
		for _, n := range list {
			realtime.Yield()
			if n.State&unix.NUD_PERMANENT == 0 {
				continue // not ours, because headgate adds only permanent entries
			}
			if n.Family == unix.AF_BRIDGE {
				d.nodeByMAC[n.HardwareAddr.String()] = hostnet.Addr(n.IP)
			} else {
				d.macByGateway[hostnet.Addr(n.IP)] = n.HardwareAddr.String()
			}
		}
	}
	return d, nil
}

// prepareTunnel sets up the device and its entries for a route to the pod network r.To, on the node with the address r.Via. It returns the
// device's index and the gateway address for the kernel route.
func (p *reconcilePass) prepareTunnel(r reach.Route, underlay *netlink.LinkAttrs) (int, netip.Addr, error) {
	mac, err := checkTunnel(r.Tunnel)
	if err != nil {
		return 0, netip.Addr{}, err
	}
	id := tunnelID{vni: r.Tunnel.VNI, port: r.Tunnel.Port, ipv6: r.Via.Is6()}
	t := p.tunnels[id]
	if t == nil {
		if len(p.tunnels) == maxTunnels {
			return 0, netip.Addr{}, fmt.Errorf("the nodes use more than %d different VXLANs", maxTunnels)
		}
		t = &tunnel{wanted: newEntries()}
		t.device, t.err = p.ensureDevice(id, r.Source, underlay)
		p.tunnels[id] = t
	}
	if t.err != nil {
		return 0, netip.Addr{}, t.err
	}
	gateway := gatewayAddress(r, mac)
	return t.device.Index, gateway, p.addEntries(t, gateway, mac.String(), r.Via)
}

// gatewayAddress chooses the gateway of the kernel's route through a tunnel. It is not the node's address, r.Via, but a placeholder. No
// packet is addressed to it: the kernel only uses it to look up the node's MAC address in the neighbour table.
func gatewayAddress(r reach.Route, mac net.HardwareAddr) netip.Addr {
	if !r.Via.Is6() {
		return r.To.Addr()
	}
	// For IPv6, the kernel rejects a global gateway address that another route covers. So derive a link-local address from the node's MAC
	// address.
	linkLocal := [16]byte{0xfe, 0x80}
	copy(linkLocal[len(linkLocal)-len(mac):], mac)
	return netip.AddrFrom16(linkLocal)
}

func checkTunnel(t reach.Tunnel) (net.HardwareAddr, error) {
	mac, err := net.ParseMAC(t.MAC)
	switch {
	case err != nil || !isUnicastEthernetMAC(mac):
		return nil, fmt.Errorf("the VtepMAC %.32q is not a unicast Ethernet address", t.MAC)
	case t.VNI >= 1<<24:
		return nil, fmt.Errorf("the VNI %d has more than 24 bits", t.VNI)
	case t.Port < 1024: // the device binds this port, so a Node must not choose a privileged one
		return nil, fmt.Errorf("the VXLAN port %d is below 1024", t.Port)
	}
	return mac, nil
}

func isUnicastEthernetMAC(mac net.HardwareAddr) bool {
	if len(mac) != 6 {
		return false
	}
	isMulticast := mac[0]&1 != 0
	isZero := [6]byte(mac) == [6]byte{}
	return !isMulticast && !isZero
}

func (p *reconcilePass) addEntries(t *tunnel, gateway netip.Addr, mac string, node netip.Addr) error {
	if otherNode := t.wanted.nodeByMAC[mac]; otherNode.IsValid() && otherNode != node {
		return fmt.Errorf("the node %s has the same VtepMAC, %s", otherNode, mac)
	}
	if otherMAC := t.wanted.macByGateway[gateway]; otherMAC != "" && otherMAC != mac {
		return fmt.Errorf("the pods of the node %s also begin at %s", t.wanted.nodeByMAC[otherMAC], gateway)
	}
	t.wanted.nodeByMAC[mac] = node
	t.wanted.macByGateway[gateway] = mac
	d := t.device
	if d.nodeByMAC[mac] != node {
		if err := p.Netlink.NeighSet(d.forwardingEntry(mac, node)); err != nil {
			return fmt.Errorf("add the node to %s: %w", d.Name, err)
		}
		d.nodeByMAC[mac] = node
	}
	if d.macByGateway[gateway] != mac {
		if err := p.Netlink.NeighSet(d.neighbourEntry(gateway, mac)); err != nil {
			return fmt.Errorf("add the neighbour to %s: %w", d.Name, err)
		}
		d.macByGateway[gateway] = mac
	}
	return nil
}

func (d *kernelDevice) neighbourEntry(ip netip.Addr, mac string) *netlink.Neigh {
	hardware, _ := net.ParseMAC(mac) // cannot fail, because mac was formatted from a valid address
	return &netlink.Neigh{LinkIndex: d.Index, State: unix.NUD_PERMANENT, IP: ip.AsSlice(), HardwareAddr: hardware}
}

// forwardingEntry returns an entry for the device's own forwarding database. Netlink treats that as a neighbour of the bridge family.
func (d *kernelDevice) forwardingEntry(mac string, node netip.Addr) *netlink.Neigh {
	n := d.neighbourEntry(node, mac)
	n.Family = unix.AF_BRIDGE
	n.Flags = unix.NTF_SELF
	return n
}

func (p *reconcilePass) removeUnusedTunnels() error {
	wanted := map[string]tunnelEntries{}
	for id, t := range p.tunnels {
		wanted[id.name()] = t.wanted
	}
	var firstErr error
	for name, d := range p.current.devices {
		var err error
		if wantedEntries, used := wanted[name]; used {
			err = p.removeUnusedEntries(d, wantedEntries)
		} else {
			err = ignoreNotFound(p.Netlink.LinkDel(d.Vxlan))
		}
		if err != nil {
			firstErr = cmp.Or(firstErr, fmt.Errorf("clean up %s: %w", name, err))
		}
	}
	return firstErr
}

func (p *reconcilePass) removeUnusedEntries(d *kernelDevice, wantedEntries tunnelEntries) error {
	var firstErr error
	for gateway, mac := range d.macByGateway {
		if wantedEntries.macByGateway[gateway] == "" {
			realtime.Yield()
			err := p.Netlink.NeighDel(d.neighbourEntry(gateway, mac))
			firstErr = cmp.Or(firstErr, ignoreNotFound(err))
		}
	}
	for mac, node := range d.nodeByMAC {
		if !wantedEntries.nodeByMAC[mac].IsValid() {
			realtime.Yield()
			err := p.Netlink.NeighDel(d.forwardingEntry(mac, node))
			firstErr = cmp.Or(firstErr, ignoreNotFound(err))
		}
	}
	return firstErr
}

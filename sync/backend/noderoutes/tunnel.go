package noderoutes

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"net"
	"net/netip"
	"regexp"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"headgate/gateway/reach"
	"headgate/sync/backend/hostnet"
)

// maxTunnels limits the devices, whose parameters come from Nodes. A cluster needs one for each family.
const maxTunnels = 4

// deviceName marks a VXLAN device as ours.
var deviceName = regexp.MustCompile(`^hgvx[0-9a-f]{8}$`)

// tunnelID is what the kernel allows one VXLAN device for.
type tunnelID struct {
	vni  uint32
	port uint16
	ipv6 bool
}

func (id tunnelID) name() string {
	return fmt.Sprintf("%s%08x", hostnet.TunnelPrefix, crc32.ChecksumIEEE(fmt.Append(nil, id.vni, id.port, id.ipv6)))
}

// entries lead from a route's gateway to the hardware address of a node's VXLAN device, and from there to the node.
type entries struct {
	macs  map[netip.Addr]string // the neighbour table
	nodes map[string]netip.Addr // the forwarding database
}

func newEntries() entries { return entries{map[netip.Addr]string{}, map[string]netip.Addr{}} }

// device is one of our VXLAN devices as the kernel has it. Its alias is the name of the interface below it.
type device struct {
	*netlink.Vxlan
	entries
}

// tunnel is a device that a pass needs.
type tunnel struct {
	device *device
	err    error // why it cannot be used
	wanted entries
}

func (k *kernel) readDevice(link *netlink.Vxlan) (*device, error) {
	d := &device{link, newEntries()}
	for _, family := range []int{unix.AF_UNSPEC, unix.AF_BRIDGE} {
		list, err := k.Netlink.NeighList(link.Index, family)
		if err != nil {
			return nil, fmt.Errorf("list the neighbours of %s: %w", link.Name, err)
		}
		for _, n := range list {
			k.rest()
			switch {
			case n.State&unix.NUD_PERMANENT == 0:
			case n.Family == unix.AF_BRIDGE:
				d.nodes[n.HardwareAddr.String()] = hostnet.Addr(n.IP)
			default:
				d.macs[hostnet.Addr(n.IP)] = n.HardwareAddr.String()
			}
		}
	}
	return d, nil
}

// join prepares the tunnel to a route's node. It returns the index of the device and the gateway for the route.
func (p *pass) join(r reach.Route, below *netlink.LinkAttrs) (int, netip.Addr, error) {
	mac, err := checkTunnel(r.Tunnel)
	if err != nil {
		return 0, netip.Addr{}, err
	}
	id := tunnelID{r.Tunnel.VNI, r.Tunnel.Port, r.Via.Is6()}
	t := p.tunnels[id]
	if t == nil {
		if len(p.tunnels) == maxTunnels {
			return 0, netip.Addr{}, fmt.Errorf("the nodes name more than %d different VXLANs", maxTunnels)
		}
		t = &tunnel{wanted: newEntries()}
		t.device, t.err = p.ensureDevice(id, r.Source, below)
		p.tunnels[id] = t
	}
	if t.err != nil {
		return 0, netip.Addr{}, t.err
	}
	// The gateway is only a key of the neighbour table. In IPv6 the kernel refuses a global one that another route covers.
	gateway := r.To.Addr()
	if id.ipv6 {
		gateway = netip.AddrFrom16([16]byte{0xfe, 0x80, 10: mac[0], mac[1], mac[2], mac[3], mac[4], mac[5]})
	}
	return t.device.Index, gateway, p.addEntries(t, gateway, mac.String(), r.Via)
}

func checkTunnel(t reach.Tunnel) (net.HardwareAddr, error) {
	mac, err := net.ParseMAC(t.MAC)
	switch {
	case err != nil || len(mac) != 6 || mac[0]&1 != 0 || [6]byte(mac) == [6]byte{}:
		return nil, fmt.Errorf("the VtepMAC %.32q is not a unicast Ethernet address", t.MAC)
	case t.VNI >= 1<<24:
		return nil, fmt.Errorf("the VNI %d has more than 24 bits", t.VNI)
	case t.Port < 1024: // the device binds it
		return nil, fmt.Errorf("the VXLAN port %d is below 1024", t.Port)
	}
	return mac, nil
}

func (p *pass) addEntries(t *tunnel, gateway netip.Addr, mac string, node netip.Addr) error {
	if other := cmp.Or(t.wanted.nodes[mac], node); other != node {
		return fmt.Errorf("the node %s has the same VtepMAC, %s", other, mac)
	}
	if other := cmp.Or(t.wanted.macs[gateway], mac); other != mac {
		return fmt.Errorf("the pods of the node %s also begin at %s", t.wanted.nodes[other], gateway)
	}
	t.wanted.nodes[mac], t.wanted.macs[gateway] = node, mac
	d := t.device
	if d.nodes[mac] != node {
		if err := p.Netlink.NeighSet(d.forwarding(mac, node)); err != nil {
			return fmt.Errorf("add the node to %s: %w", d.Name, err)
		}
		d.nodes[mac] = node
	}
	if d.macs[gateway] != mac {
		if err := p.Netlink.NeighSet(d.neighbour(gateway, mac)); err != nil {
			return fmt.Errorf("add the neighbour to %s: %w", d.Name, err)
		}
		d.macs[gateway] = mac
	}
	return nil
}

func (d *device) neighbour(ip netip.Addr, mac string) *netlink.Neigh {
	hardware, _ := net.ParseMAC(mac) // it was printed from one
	return &netlink.Neigh{LinkIndex: d.Index, State: unix.NUD_PERMANENT, IP: ip.AsSlice(), HardwareAddr: hardware}
}

func (d *device) forwarding(mac string, node netip.Addr) *netlink.Neigh {
	n := d.neighbour(node, mac)
	n.Family = unix.AF_BRIDGE
	n.Flags = unix.NTF_SELF
	return n
}

// sweepTunnels removes the devices and entries that no route has asked for.
func (p *pass) sweepTunnels() error {
	wanted := map[string]entries{}
	for id, t := range p.tunnels {
		wanted[id.name()] = t.wanted
	}
	var first error
	for name, d := range p.have.devices {
		var err error
		if keep, used := wanted[name]; used {
			err = p.sweepEntries(d, keep)
		} else {
			err = unlessGone(p.Netlink.LinkDel(d.Vxlan))
		}
		if err != nil {
			first = cmp.Or(first, fmt.Errorf("clean up %s: %w", name, err))
		}
	}
	return first
}

func (p *pass) sweepEntries(d *device, keep entries) error {
	var first error
	for gateway, mac := range d.macs {
		if keep.macs[gateway] == "" {
			p.rest()
			first = cmp.Or(first, unlessGone(p.Netlink.NeighDel(d.neighbour(gateway, mac))))
		}
	}
	for mac, node := range d.nodes {
		if !keep.nodes[mac].IsValid() {
			p.rest()
			first = cmp.Or(first, unlessGone(p.Netlink.NeighDel(d.forwarding(mac, node))))
		}
	}
	return first
}

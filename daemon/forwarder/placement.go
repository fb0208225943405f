package forwarder

import (
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"headgate/api/vipclient"
	"headgate/config"
	"headgate/gateway/bgpconfig"
	"headgate/gateway/forward"
	"headgate/gateway/ipam"
	"headgate/gateway/reach"
	"headgate/vip/nat"
	"headgate/vip/speaker"
)

// This file assigns each shared address to a network interface and to a failover group. An address is shared if it can move between the
// edge hosts. It is either a virtual IP (VIP) from the configuration, or a service address, which a Service has got from a pool.
//
// Service addresses fail over in groups, each of which counts as one VIP in the election of an owner.
//
// There is one exception. The router may send a whole pool to a configured VIP, by a static route. The addresses of that pool are "routed".
// They need no election, and move together with that VIP.

// groupsPerFamily is the number of groups for IPv4, and for IPv6. Neither it nor the names that groupName returns may ever change, because
// hosts of all releases must form the same groups.
const groupsPerFamily = 8

// groupName returns the failover group of an address. It depends only on the address and its BGP settings, so that changes to other
// addresses or pools never move the address to another group.
func groupName(a netip.Addr, bgpPlan bgpconfig.Plan) string {
	family := 6
	if a.Is4() {
		family = 4
	}
	lastByte := a.As16()[15]
	name := fmt.Sprintf("ipv%d-%d", family, lastByte%groupsPerFamily)
	switch bgpPlan.SharingMode(a) {
	case bgpconfig.Owner:
		name = "bgp-" + name
	case bgpconfig.All: // All hosts serve these addresses, so one group is enough.
		name = fmt.Sprintf("ecmp-ipv%d", family)
	default: // ARP
		return vipclient.ServiceGroupPrefix + name
	}
	// A host announces either all addresses of a group or none. So if only certain hosts may announce the address, add a hash of their names,
	// which gives each set of hosts its own group.
	if hosts := bgpPlan.Hosts(a); hosts != nil {
		hostList := strings.Join(hosts, " ")
		name += fmt.Sprintf("-%08x", crc32.ChecksumIEEE([]byte(hostList)))
	}
	return vipclient.ServiceGroupPrefix + name
}

type hostNetwork struct {
	reach.Host
	links []net.Interface
	// tunnels lists the tunnel interfaces that lead to pods, keyed by their underlying interface.
	tunnels   map[string][]string
	edgeHosts []netip.Addr
}

func (h hostNetwork) subnetIndexOf(a netip.Addr) int {
	return slices.IndexFunc(h.Networks, func(n reach.Network) bool { return n.Prefix.Contains(a) })
}

func (h hostNetwork) uplink(bgpPlan bgpconfig.Plan) string {
	for _, peer := range bgpPlan.Peers {
		if peer.Unnumbered() && slices.ContainsFunc(h.links, func(l net.Interface) bool { return l.Name == peer.Interface() }) {
			return peer.Interface()
		}
		if at := h.subnetIndexOf(peer.Address.Addr()); at >= 0 {
			return h.Networks[at].Interface
		}
	}
	if len(h.DefaultRoutes) > 0 {
		return h.DefaultRoutes[0].Interface
	}
	return ""
}

// placement assigns the shared addresses to network interfaces and failover groups. It is immutable once it has been built.
//
// The daemon sends the service addresses to this process. They are validated here although the daemon has checked them, because they come
// from untrusted objects, and because the host's network may differ after a reboot.
//
// The field network has two lists of addresses: network.VIPs has the VIPs of the configuration, and network.Pooled the service addresses.
type placement struct {
	network               *nat.Network // the input for the kernel's NAT rules
	bgpPlan               bgpconfig.Plan
	groups                []speaker.VIP
	groupsWithOwnElection int                   // how many groups elect their own owner; the others follow a configured VIP
	offLink               []netip.Addr          // addresses outside the host's subnets, and not known to be routed to it
	vipOf                 map[netip.Addr]string // the name of the VIP or group of each shared address
	interfaces            map[netip.Addr]string // the network interface of each shared address
	modes                 map[netip.Addr]speaker.Mode
	refused               map[netip.Addr]error  // the service addresses that cannot be served, with the reason
	reserved              map[netip.Addr]string // addresses that no service may use, with the reason
	edgeAddresses         map[netip.Addr]bool   // all addresses of the edge hosts, including shared addresses
	ownAddresses          []netip.Addr          // this host's addresses, without the shared ones

	ingressPorts []uint16   // the ports of the configured listeners
	controlPlane netip.Addr // the VIP of the Kubernetes API, or zero
}

// interfaceByServiceAddress has the interface that the pool of each address specifies, or "".
func newPlacement(c config.Config, bgpPlan bgpconfig.Plan, host hostNetwork, interfaceByServiceAddress map[netip.Addr]string) *placement {
	p := &placement{
		network: &nat.Network{Links: host.links}, bgpPlan: bgpPlan, interfaces: map[netip.Addr]string{}, modes: map[netip.Addr]speaker.Mode{},
		vipOf: map[netip.Addr]string{}, refused: map[netip.Addr]error{}, reserved: map[netip.Addr]string{},
		edgeAddresses: map[netip.Addr]bool{}, ownAddresses: host.Addresses,
	}
	for _, listener := range slices.Concat(c.Listeners.HTTP, c.Listeners.HTTPS) {
		p.ingressPorts = append(p.ingressPorts, listener.Port())
	}
	vipSubnets := p.addConfiguredVIPs(c, host)
	host.Networks = slices.Concat(host.Networks, vipSubnets) // From here on, the subnets of the VIPs count as the host's subnets.
	vipsInConfig := c.VIP.All()
	for _, a := range slices.Concat(host.Addresses, host.edgeHosts, p.network.VIPs) {
		p.reserved[a] = "an address of an edge host"
		p.edgeAddresses[a] = true
	}
	for _, d := range host.DefaultRoutes {
		p.reserved[d.Via] = "the default gateway"
	}
	for _, a := range slices.SortedFunc(maps.Keys(interfaceByServiceAddress), netip.Addr.Compare) {
		if p.vipOf[a] != "" { // A pool may contain a configured VIP, which has been placed above.
			continue
		}
		if err := p.addServiceAddress(c, vipsInConfig, host, a, interfaceByServiceAddress[a]); err != nil {
			p.refused[a] = fmt.Errorf("the service address %s is not served: %w", a, err)
		}
	}
	if plane := c.VIP.ControlPlane; plane.Enabled() {
		// Treat the VIP of the Kubernetes API like a service address. On the addresses in Pooled, the kernel's rules close all ports that belong
		// to no service. Without that, a Gateway that listens on 0.0.0.0 would be reachable on this VIP.
		p.controlPlane = plane.VIP()
		p.network.Pooled = append(p.network.Pooled, p.controlPlane)
	}
	p.network.ReplyPaths = host.replyPaths(c.VIP.SNAT)
	snatIsAutomatic := c.VIP.SNAT == config.SNATAuto
	p.addBGPAddresses(host, snatIsAutomatic)
	return p
}

// ConfiguredVIPs returns the VIPs of headgate.yaml.
func ConfiguredVIPs(c config.Config) (vips []speaker.VIP) {
	plan := c.BGPPlan()
	for _, configured := range c.VIP.All() {
		// The VIP of the Kubernetes API is Independent: it works without nginx and the cluster, so their health does not affect its owner.
		v := speaker.VIP{
			Name: configured.Name, Priority: uint8(configured.Priority), NoPreempt: configured.NoPreempt,
			PreemptDelay: time.Duration(configured.PreemptDelay), Mode: modeOf(configured.Mode(plan)), Independent: c.VIP.IsControlPlane(configured),
		}
		for _, text := range configured.Addresses {
			if prefix, err := config.ParseVIP(text); err == nil { // validated before
				v.Addresses = append(v.Addresses, speaker.Address{IP: prefix.Addr(), Bits: prefix.Bits(), Interface: configured.Interface})
			}
		}
		vips = append(vips, v)
	}
	return vips
}

func modeOf(m bgpconfig.Mode) speaker.Mode {
	switch m {
	case bgpconfig.Owner:
		return speaker.ByOwner
	case bgpconfig.All:
		return speaker.ByAll
	default:
		return speaker.ByARP
	}
}

// InterfacesOf returns the interfaces on which the VIPs are announced by ARP or NDP.
func InterfacesOf(groups []speaker.VIP) (names []string) {
	for _, g := range groups {
		for _, a := range g.Addresses {
			if !g.Mode.BGP() && !slices.Contains(names, a.Interface) {
				names = append(names, a.Interface)
			}
		}
	}
	return names
}

// A VIP with a prefix length, such as 192.0.2.10/24, connects this host to that subnet.
func (p *placement) addConfiguredVIPs(c config.Config, host hostNetwork) (vipSubnets []reach.Network) {
	ownSubnets := host.Networks
	for _, v := range ConfiguredVIPs(c) {
		for _, a := range v.Addresses {
			p.network.VIPs = append(p.network.VIPs, a.IP)
			p.vipOf[a.IP] = v.Name
			p.modes[a.IP] = v.Mode
			p.interfaces[a.IP] = a.Interface
			if v.Mode.BGP() { // Its packets come from the routers, so prefer the interface towards them.
				p.interfaces[a.IP] = cmp.Or(host.uplink(p.bgpPlan), a.Interface)
			} else if a.Bits < a.IP.BitLen() {
				vipSubnets = append(vipSubnets, reach.Network{Prefix: netip.PrefixFrom(a.IP, a.Bits).Masked(), Interface: a.Interface})
				// A BGP peer may be in this subnet, so let uplink see the subnet for later VIPs. host is a copy, so the caller's value stays unchanged.
				host.Networks = slices.Concat(ownSubnets, vipSubnets)
			}
		}
	}
	return vipSubnets
}

func (p *placement) addServiceAddress(
	c config.Config, vipsInConfig []config.VIPGroup, host hostNetwork, a netip.Addr, iface string,
) (err error) {
	switch {
	case !forward.Routable(a):
		return errors.New("it is not a routable unicast address: take it out of its pool")
	case p.reserved[a] != "":
		return fmt.Errorf("it is %s: take it out of its pool", p.reserved[a])
	case len(p.network.Pooled) == ipam.MaxAddresses:
		return fmt.Errorf("the limit is %d: let Services share addresses", ipam.MaxAddresses)
	}
	group := speaker.VIP{Name: groupName(a, p.bgpPlan), Mode: modeOf(p.bgpPlan.SharingMode(a))}
	address := speaker.Address{IP: a, Bits: a.BitLen()}
	// Packets for a routed address reach the host that owns the route's next hop. So the address joins the group of that VIP.
	if vip, routed := c.VIP.RoutedTo(a); routed && !group.Mode.BGP() {
		group.Name = p.vipOf[vip]
		group.Mode = p.modes[vip]
		iface = p.interfaces[vip]
		address.Routed = true
	}
	// An ARP address normally gets the interface whose subnet contains it. But an address that BGP announces in addition to ARP often lies
	// outside all of the host's subnets. Choose an interface for that case.
	alsoByBGP := p.bgpPlan.UsesARPAndBGP(a)
	if alsoByBGP && host.subnetIndexOf(a) < 0 {
		iface = cmp.Or(iface, c.VIP.Interface, host.uplink(p.bgpPlan))
	}
	if !group.Mode.BGP() {
		if address.Interface, err = host.interfaceOf(c, a, iface); err != nil {
			return err
		}
	}
	if err := p.addToGroup(c.VIP, vipsInConfig, group, address); err != nil {
		return err
	}
	if group.Mode.BGP() {
		p.interfaces[a] = cmp.Or(iface, host.uplink(p.bgpPlan), c.VIP.Interface)
		return nil
	}
	isRoutedToHost := address.Routed || alsoByBGP
	if !isRoutedToHost && host.subnetIndexOf(a) < 0 {
		p.offLink = append(p.offLink, a)
	}
	return nil
}

func (h hostNetwork) interfaceOf(c config.Config, a netip.Addr, iface string) (string, error) {
	if at := h.subnetIndexOf(a); at >= 0 {
		// Reject the first and the last address of the subnet, such as 192.0.2.0 and 192.0.2.255 in a /24. ParseVIP checks that.
		withPrefixLength := netip.PrefixFrom(a, h.Networks[at].Prefix.Bits())
		if _, err := config.ParseVIP(withPrefixLength.String()); err != nil {
			return "", err
		}
		if iface == "" {
			iface = h.Networks[at].Interface
		}
	}
	if iface == "" {
		iface = c.VIP.Interface
	}
	if iface == "" {
		return "", errors.New("it is in no network of this host: give its pool an interface")
	}
	if !slices.ContainsFunc(h.links, func(l net.Interface) bool { return l.Name == iface && len(l.HardwareAddr) > 0 }) {
		return "", fmt.Errorf("this host has no Ethernet interface %q: correct the interface of its pool", iface)
	}
	return iface, nil
}

func (p *placement) prepareElection(settings config.VIP, vipsInConfig []config.VIPGroup, group *speaker.VIP) error {
	if slices.ContainsFunc(vipsInConfig, func(g config.VIPGroup) bool { return g.Name == group.Name }) {
		return fmt.Errorf("a configured VIP has the name of its group, %s: rename that one", group.Name)
	}
	if len(vipsInConfig)+p.groupsWithOwnElection >= speaker.MaxVIPs {
		const maxConfiguredVIPs = speaker.MaxVIPs - 2*groupsPerFamily // leaves room for the service groups of IPv4 and IPv6
		return fmt.Errorf("there are too many VIPs: configure at most %d, by joining addresses in vip.groups", maxConfiguredVIPs)
	}
	p.groupsWithOwnElection++
	group.Priority = uint8(settings.Priority)
	group.NoPreempt = settings.NoPreempt
	group.PreemptDelay = time.Duration(settings.PreemptDelay)
	return nil
}

func (p *placement) addToGroup(settings config.VIP, vipsInConfig []config.VIPGroup, group speaker.VIP, a speaker.Address) error {
	name := group.Name
	at := slices.IndexFunc(p.groups, func(v speaker.VIP) bool { return v.Name == name })
	if at < 0 {
		if followsConfiguredVIP := a.Routed; !followsConfiguredVIP {
			if err := p.prepareElection(settings, vipsInConfig, &group); err != nil {
				return err
			}
		}
		at = len(p.groups)
		p.groups = append(p.groups, group)
	}
	p.groups[at].Addresses = append(p.groups[at].Addresses, a)
	p.network.Pooled = append(p.network.Pooled, a.IP)
	p.vipOf[a.IP] = name
	p.edgeAddresses[a.IP] = true
	p.interfaces[a.IP] = a.Interface
	p.modes[a.IP] = group.Mode
	return nil
}

// replyPaths says for which pods the kernel may use a shared address as the NAT source of a forwarded connection. The pod replies to that
// source, so it must be able to reach the shared address. For example, the entry {eth0, 192.0.2.0/24} means that the pods behind eth0 can
// reach the shared addresses in 192.0.2.0/24. snatMode is the setting vip.snat.
func (h hostNetwork) replyPaths(snatMode string) (list []nat.ReplyPath) {
	switch snatMode {
	case config.SNATVIP:
		return []nat.ReplyPath{{}} // The zero value matches all interfaces.
	case config.SNATHost:
		return nil
	}
	// By default, only pods in the host's own subnets are assumed to be able to reply, either directly or through a tunnel.
	for _, n := range h.Networks {
		for _, iface := range append([]string{n.Interface}, h.tunnels[n.Interface]...) {
			if r := (nat.ReplyPath{Interface: iface, Network: n.Prefix}); !slices.Contains(list, r) {
				list = append(list, r)
			}
		}
	}
	return list
}

// validateService validates a service, and returns it without the endpoints to which the kernel must not forward. If the whole service is
// invalid, it returns nil. The error explains what was left out, so it can come together with a usable service.
func (p *placement) validateService(s *forward.Service) (*forward.Service, error) {
	if err := errors.Join(p.refused[s.Address.Addr()], s.Validate()); err != nil {
		return nil, err
	}
	isForbidden := func(endpoint forward.Peer) bool {
		ip := endpoint.Address.Addr()
		if !forward.Routable(ip) || endpoint.Address.Port() == 0 {
			return true
		}
		otherFamily := ip.Is4() != s.Address.Addr().Is4()
		return otherFamily || p.edgeAddresses[ip]
	}
	at := slices.IndexFunc(s.Peers, isForbidden)
	if at < 0 {
		return s, nil
	}
	kept := *s
	kept.Peers = slices.DeleteFunc(slices.Clone(s.Peers), isForbidden)
	return &kept,
		fmt.Errorf("the endpoint %s is left out: the kernel forwards only to routable addresses of the same family outside the edge hosts",
			s.Peers[at].Address)
}

func (p *placement) vipsOfWildcardListeners() []netip.Addr {
	return slices.DeleteFunc(slices.Clone(p.network.VIPs), func(a netip.Addr) bool { return a == p.controlPlane })
}

package vipd

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/forward"
	"headgate/gateway/ipam"
	"headgate/gateway/reach"
	"headgate/sync/config"
	"headgate/vip/nat"
	"headgate/vip/speaker"
)

// groupsPerFamily must be the same on all hosts and in all releases, as must groupName.
const groupsPerFamily = 8

// groupName depends on the address alone, so no change of other addresses or of pools moves it to another group.
func groupName(a netip.Addr) string {
	family := 6
	if a.Is4() {
		family = 4
	}
	return fmt.Sprintf("services-ipv%d-%d", family, a.As16()[15]%groupsPerFamily)
}

// site describes the networks around this host.
type site struct {
	reach.Host
	links []net.Interface
	// tunnels are those to pods, by the interface that they run over.
	tunnels map[string][]string
	edge    []netip.Addr
}

// networkOf returns the index of the network that holds an address, or -1.
func (s site) networkOf(a netip.Addr) int {
	return slices.IndexFunc(s.Networks, func(n reach.Network) bool { return n.Prefix.Contains(a) })
}

// placement assigns the shared addresses to interfaces and groups. It is never changed once it is made. It checks the addresses again, because
// the daemon parses untrusted objects, and the network may differ after a reboot.
type placement struct {
	network    *nat.Network
	groups     []speaker.VIP
	elected    int                   // of the groups: those that do not move with a configured VIP
	offLink    []netip.Addr          // in no network of this host, and not known to be routed
	vipOf      map[netip.Addr]string // of all shared addresses
	interfaces map[netip.Addr]string // likewise
	refused    map[netip.Addr]error
	taken      map[netip.Addr]string // addresses that no service may have, and why
	own        map[netip.Addr]bool   // of the edge hosts, shared or not
}

func newPlacement(c config.Config, s site, addresses map[netip.Addr]string) *placement {
	p := &placement{
		network: &nat.Network{Links: s.links}, interfaces: map[netip.Addr]string{},
		vipOf: map[netip.Addr]string{}, refused: map[netip.Addr]error{}, taken: map[netip.Addr]string{}, own: map[netip.Addr]bool{},
	}
	s.Networks = slices.Clone(s.Networks)
	configured := c.VIP.All()
	for _, g := range configured {
		for _, text := range g.Addresses {
			if prefix, err := config.ParseVIP(text); err == nil { // validated before
				p.network.VIPs, p.vipOf[prefix.Addr()] = append(p.network.VIPs, prefix.Addr()), g.Name
				p.interfaces[prefix.Addr()] = g.Interface
				if !prefix.IsSingleIP() {
					s.Networks = append(s.Networks, reach.Network{Prefix: prefix.Masked(), Interface: g.Interface})
				}
			}
		}
	}
	for _, a := range slices.Concat(s.Addresses, s.edge, p.network.VIPs) {
		p.taken[a], p.own[a] = "an address of an edge host", true
	}
	for _, d := range s.Defaults {
		p.taken[d.Via] = "the default gateway"
	}
	for _, a := range slices.SortedFunc(maps.Keys(addresses), netip.Addr.Compare) {
		if p.vipOf[a] != "" { // a pool may hold a configured VIP, whose other ports stay open
			continue
		}
		name, named := groupName(a), addresses[a]
		vip, routed := c.VIP.RoutedTo(a)
		if routed {
			name, named = p.vipOf[vip], p.interfaces[vip]
		}
		iface, err := p.interfaceOf(c, s, a, named)
		if err == nil {
			err = p.join(c.VIP, configured, name, speaker.Address{IP: a, Bits: a.BitLen(), Interface: iface, Routed: routed})
		}
		if err == nil && !routed && s.networkOf(a) < 0 {
			p.offLink = append(p.offLink, a)
		}
		if err != nil {
			p.refused[a] = fmt.Errorf("the service address %s is not served: %w", a, err)
		}
	}
	p.network.Returns = s.returns(c.VIP.SNAT)
	return p
}

func (p *placement) interfaceOf(c config.Config, s site, a netip.Addr, named string) (string, error) {
	switch {
	case !forward.Routable(a):
		return "", errors.New("it is not a routable unicast address: take it out of its pool")
	case p.taken[a] != "":
		return "", fmt.Errorf("it is %s: take it out of its pool", p.taken[a])
	case len(p.network.Pooled) == ipam.MaxAddresses:
		return "", fmt.Errorf("the limit is %d: let Services share addresses", ipam.MaxAddresses)
	}
	if at := s.networkOf(a); at >= 0 {
		if _, err := config.ParseVIP(netip.PrefixFrom(a, s.Networks[at].Prefix.Bits()).String()); err != nil {
			return "", err
		}
		if named == "" {
			named = s.Networks[at].Interface
		}
	}
	if named == "" {
		named = c.VIP.Interface
	}
	if named == "" {
		return "", errors.New("it is in no network of this host: give its pool an interface")
	}
	if !slices.ContainsFunc(s.links, func(l net.Interface) bool { return l.Name == named && len(l.HardwareAddr) > 0 }) {
		return "", fmt.Errorf("this host has no Ethernet interface %q: correct the interface of its pool", named)
	}
	return named, nil
}

func (p *placement) join(c config.VIP, configured []config.VIPGroup, name string, a speaker.Address) error {
	at := slices.IndexFunc(p.groups, func(v speaker.VIP) bool { return v.Name == name })
	switch {
	case at >= 0:
	case a.Routed:
		at, p.groups = len(p.groups), append(p.groups, speaker.VIP{Name: name})
	case slices.ContainsFunc(configured, func(g config.VIPGroup) bool { return g.Name == name }):
		return fmt.Errorf("a configured VIP has the name of its group, %s: rename that one", name)
	case len(configured)+p.elected >= speaker.MaxVIPs:
		return fmt.Errorf("there are too many VIPs: configure at most %d, by joining addresses in vip.groups", speaker.MaxVIPs-2*groupsPerFamily)
	default:
		at, p.elected = len(p.groups), p.elected+1
		p.groups = append(p.groups, speaker.VIP{Name: name, Priority: uint8(c.Priority), NoPreempt: c.NoPreempt, PreemptDelay: time.Duration(c.PreemptDelay)})
	}
	p.groups[at].Addresses = append(p.groups[at].Addresses, a)
	p.network.Pooled, p.vipOf[a.IP], p.own[a.IP] = append(p.network.Pooled, a.IP), name, true
	p.interfaces[a.IP] = a.Interface
	return nil
}

// returns lists the interfaces whose peers can reply to a shared address. A peer that reaches the host's address in a network also reaches a
// shared one there. About other networks only the administrator knows.
func (s site) returns(mode string) (list []nat.Return) {
	switch mode {
	case config.SNATVIP:
		return []nat.Return{{}}
	case config.SNATHost:
		return nil
	}
	for _, n := range s.Networks {
		for _, iface := range append([]string{n.Interface}, s.tunnels[n.Interface]...) {
			if r := (nat.Return{Interface: iface, Network: n.Prefix}); !slices.Contains(list, r) {
				list = append(list, r)
			}
		}
	}
	return list
}

// admit returns the part of a service that the kernel may get, or nil. The error says why something is left out.
func (p *placement) admit(s *forward.Service) (*forward.Service, error) {
	if err := errors.Join(p.refused[s.Address.Addr()], s.Check()); err != nil {
		return nil, err
	}
	barred := func(peer forward.Peer) bool {
		ip := peer.Address.Addr()
		return !forward.Routable(ip) || ip.Is4() != s.Address.Addr().Is4() || peer.Address.Port() == 0 || p.own[ip]
	}
	at := slices.IndexFunc(s.Peers, barred)
	if at < 0 {
		return s, nil
	}
	kept := *s
	kept.Peers = slices.DeleteFunc(slices.Clone(s.Peers), barred)
	return &kept, fmt.Errorf("the endpoint %s is left out: the kernel forwards only to routable addresses of the same family outside the edge hosts", s.Peers[at].Address)
}

package nat

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"

	"headgate/gateway/forward"
)

// PathChecker finds host settings that keep a service's packets from reaching its backends (peers), although the nftables rules are
// correct. It caches what it reads, so create a new PathChecker for each round of checks.
type PathChecker struct {
	defaultInterfaces []string
	sourceRouted      []netip.Prefix // service networks that have a routing rule such as "from 203.0.113.0/24 lookup 100"
	routingRules      []netlink.Rule
	bridges           map[interfaceFamily]int // the interface's index if it is a bridge with br_netfilter, or else 0
	strictRPFilter    map[string]bool         // by interface
	egressByPeer      map[netip.Addr]int      // the index of the interface towards a peer
}

type interfaceFamily struct {
	name string
	ipv6 bool
}

// defaultInterfaces lists the interfaces of the IPv4 default routes in the main routing table.
func (r *Rules) NewPathChecker(defaultInterfaces []string) *PathChecker {
	ipv4Table := r.tables[0] // Only IPv4 has a reverse path filter.
	return &PathChecker{
		defaultInterfaces: defaultInterfaces, sourceRouted: ipv4Table.sourceRouted, bridges: map[interfaceFamily]int{},
		strictRPFilter: map[string]bool{}, egressByPeer: map[netip.Addr]int{},
	}
}

// Obstacle returns the host setting that blocks a service, whose clients reach the given address through the interface iface. The second
// result is false if there is no such setting.
func (p *PathChecker) Obstacle(s *forward.Service, address netip.Addr, iface string) (Obstacle, bool) {
	if s.Local || len(s.Peers) == 0 {
		return Obstacle{}, false
	}
	if o, found := p.reversePathObstacle(s, address, iface); found {
		return o, true
	}
	return p.bridgeObstacle(s, interfaceFamily{iface, address.Is6()})
}

// reversePathObstacle detects a strict reverse path filter (rp_filter) that drops a service's packets. Such a filter accepts a packet only
// if the route back to its sender uses the interface on which it arrived. The filter runs after DNAT, so it looks up the route back from
// the pod's address, and not from the service's address. If only a source routing rule for the service's address leads to that interface,
// the lookup misses the rule, and the packet is dropped.
func (p *PathChecker) reversePathObstacle(s *forward.Service, address netip.Addr, iface string) (Obstacle, bool) {
	networkIndex := slices.IndexFunc(p.sourceRouted, func(n netip.Prefix) bool { return n.Contains(address) })
	if networkIndex < 0 || slices.Contains(p.defaultInterfaces, iface) {
		return Obstacle{}, false
	}
	if _, known := p.strictRPFilter[iface]; !known {
		// The kernel uses the higher of the two settings. 1 is strict, and 2 is loose.
		mode := max(sysctl("ipv4/conf/all/rp_filter"), sysctl("ipv4/conf/"+iface+"/rp_filter"))
		p.strictRPFilter[iface] = mode == "1"
	}
	// If the administrator has also written a source routing rule for the pods, assume that it fixes the lookup. One pod stands for all.
	if !p.strictRPFilter[iface] || p.hasSourceRuleFor(s.Peers[0].Address.Addr()) {
		return Obstacle{}, false
	}
	return Obstacle{
		Message: fmt.Sprintf("the strict reverse path filter of %s drops connections to the services in %s, "+
			"because only a routing rule for that source leads back to their clients", iface, p.sourceRouted[networkIndex]),
		Fix: fmt.Sprintf("sysctl -w net/ipv4/conf/%s/rp_filter=2, and put it into /etc/sysctl.d to keep it", iface),
	}, true
}

func (p *PathChecker) hasSourceRuleFor(peer netip.Addr) bool {
	if p.routingRules == nil {
		p.routingRules, _ = netlink.RuleList(netlink.FAMILY_V4) // after an error, the next call tries again
	}
	return slices.ContainsFunc(p.routingRules, func(r netlink.Rule) bool { return sourceOf(r).Contains(peer) })
}

// bridgeObstacle detects a bridge with br_netfilter that leads to both the clients and the backends. br_netfilter applies DNAT while
// the packet is still in the bridge. If the new route leads into the same bridge, the packet is bridged instead of routed, and a
// bridge never sends a frame back out of the port on which it arrived.
func (p *PathChecker) bridgeObstacle(s *forward.Service, iface interfaceFamily) (Obstacle, bool) {
	firewall := "iptables"
	if iface.ipv6 {
		firewall = "ip6tables"
	}
	bridgeIndex, known := p.bridges[iface]
	if !known {
		bridgeIndex = filteringBridge(iface.name, firewall)
		p.bridges[iface] = bridgeIndex
	}
	if bridgeIndex == 0 {
		return Obstacle{}, false
	}
	// Check only the first and the last backend, because this runs every second.
	first, last := s.Peers[0], s.Peers[len(s.Peers)-1]
	if p.egressInterface(first) != bridgeIndex && p.egressInterface(last) != bridgeIndex {
		return Obstacle{}, false
	}
	return Obstacle{
		Message: fmt.Sprintf("br_netfilter passes the frames of the bridge %s to %s, "+
			"so the kernel cannot forward connections to pods that it reaches through the same bridge", iface.name, firewall),
		Fix: fmt.Sprintf("sysctl -w net.bridge.bridge-nf-call-%[1]s=0 && ip link set %[2]s type bridge nf_call_%[1]s 0, "+
			"and to keep it, put the first into /etc/sysctl.d and br_netfilter into /etc/modules-load.d; "+
			"a bridge that needs the filter, such as docker0, gets it back with 'ip link set docker0 type bridge nf_call_%[1]s 1'", firewall,
			iface.name),
	}, true
}

func filteringBridge(name, firewall string) int {
	globalSetting := sysctl("bridge/bridge-nf-call-" + firewall)
	if globalSetting == "" { // the module is not loaded
		return 0
	}
	link, err := netlink.LinkByName(name)
	if err != nil || link.Type() != "bridge" {
		return 0
	}
	// Ignore the error: without sysfs, the global setting decides.
	bridgeSetting, _ := os.ReadFile("/sys/class/net/" + link.Attrs().Name + "/bridge/nf_call_" + firewall)
	if globalSetting == "0" && strings.TrimSpace(string(bridgeSetting)) != "1" {
		return 0
	}
	return link.Attrs().Index
}

func (p *PathChecker) egressInterface(peer forward.Peer) int {
	ip := peer.Address.Addr()
	if _, known := p.egressByPeer[ip]; !known {
		p.egressByPeer[ip] = 0
		if routes, err := netlink.RouteGet(ip.AsSlice()); err == nil && len(routes) > 0 {
			p.egressByPeer[ip] = routes[0].LinkIndex
		}
	}
	return p.egressByPeer[ip]
}

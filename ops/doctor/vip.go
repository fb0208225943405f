package doctor

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"

	"headgate/api/vipclient"
	"headgate/config"
	"headgate/gateway/bgpconfig"
	"headgate/vip/addr"
	"headgate/vip/arp"
	"headgate/vip/drain"
	"headgate/vip/floating"
	"headgate/vip/ndp"
	"headgate/vip/speaker"
)

func (r *checker) checkVIPs(ctx context.Context) {
	if !r.Config.NeedsSpeaker() {
		r.ok("no VIP is configured")
		return
	}
	if !r.Config.UsesVIPs() {
		r.ok("the hosts of this group share no VIP")
	}
	interfaceByAddress, err := localAddresses()
	if err != nil {
		r.warn("the addresses of this host are not known: %v", err).fix("ip address")
	}
	check := vipCheck{checker: r, interfaceByAddress: interfaceByAddress}
	if status, err := vipclient.FetchStatus(ctx, vipclient.PathsOf(r.Config)); err == nil {
		check.status = &status
		if status.NeedsRestartFor(r.Config) {
			r.fail("the VIP process was started before a VIP or a group was configured").fix("systemctl restart headgate-vip")
		}
		r.reportVIPConditions(status.AllConditions())
	}
	if hook := r.Config.VIP.Hook; len(hook) > 0 {
		r.checkProgram("vip.hook", hook[0])
	}
	bgpPlan := r.Config.BGPPlan()
	for _, group := range r.Config.VIP.All() {
		if group.Mode(bgpPlan) != bgpconfig.ARP {
			check.checkBGPGroup(group)
			continue
		}
		link, ok := r.checkVIPInterface(group.Interface)
		if !ok {
			continue
		}
		for _, text := range group.Addresses {
			vipPrefix, err := config.ParseVIP(text)
			if err != nil {
				continue // cannot happen: the configuration was validated when it was loaded
			}
			if len(r.Config.VIP.Hook) > 0 {
				check.checkFloatingIP(group, vipPrefix.Addr())
				continue
			}
			r.checkVIPSubnet(vipPrefix, link)
			check.checkHolder(ctx, group, vipPrefix, link)
		}
	}
}

func (r *checker) checkVIPInterface(name string) (*net.Interface, bool) {
	link, err := net.InterfaceByName(name)
	switch {
	case err != nil:
		r.fail("there is no interface %s on this host", name).fix("write one that 'ip link' shows into vip.interface")
		return nil, false
	case link.Flags&net.FlagUp == 0:
		r.fail("the interface %s is down", name).fix("ip link set " + name + " up")
		return nil, false
	case link.Flags&net.FlagRunning == 0:
		r.fail("the interface %s has no carrier", name).fix("check the cable and the switch (ip link show " + name + ")")
	}
	return link, true
}

// checkVIPSubnet checks that the VIP is in a subnet of the interface, because neighbours only send ARP or NDP requests for such
// addresses. A VIP that is configured with a prefix length, such as 192.0.2.10/24, adds its own subnet and always passes.
func (r *checker) checkVIPSubnet(vip netip.Prefix, link *net.Interface) {
	if hasOwnSubnet := vip.Bits() < vip.Addr().BitLen(); hasOwnSubnet {
		r.ok("%s has a prefix length, so it adds its own network to %s", vip, link.Name)
		return
	}
	addresses, err := link.Addrs()
	if err != nil {
		r.warn("the addresses of %s are not known: %v", link.Name, err).fix("ip address show " + link.Name)
		return
	}
	// The interface may currently have another VIP that has brought its own subnet. That subnet does not count, because it disappears when the
	// other VIP moves to another host.
	vips := r.Config.VIP.IPs()
	permanent := slices.DeleteFunc(toPrefixes(addresses), func(p netip.Prefix) bool { return slices.Contains(vips, p.Addr()) })
	r.reportVIPSubnet(vip.Addr(), link.Name, permanent)
}

func toPrefixes(addresses []net.Addr) []netip.Prefix {
	var list []netip.Prefix
	for _, a := range addresses {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			list = append(list, p)
		}
	}
	return list
}

func (r *checker) reportVIPSubnet(vip netip.Addr, iface string, subnets []netip.Prefix) {
	var networks []string
	for _, p := range subnets {
		if p.Addr() == vip || p.Addr().Is4() != vip.Is4() || p.Addr().IsLinkLocalUnicast() {
			continue
		}
		if p.Contains(vip) {
			r.ok("%s is in the network %s of %s", vip, p.Masked(), iface)
			return
		}
		networks = append(networks, p.Masked().String())
	}
	family := "IPv4"
	networkList := "none"
	if vip.Is6() {
		family = "IPv6"
	}
	if len(networks) > 0 {
		networkList = strings.Join(networks, ", ")
	}
	r.fail("%s is outside the networks of %s (%s: %s), so neighbours on that link will not find it", vip, iface, family, networkList).
		fix("choose a VIP in the interface's network, or the interface that is in the VIP's network; or add a prefix length (" + vip.String() +
			"/24) if the VIP has a network of its own")
}

type vipCheck struct {
	*checker
	interfaceByAddress map[netip.Addr]string // the addresses of this host, each with the name of its interface
	status             *vipclient.Status     // from the local VIP process (headgate-vip); nil if that process does not respond
}

func (c vipCheck) ownerOf(groupName string) string {
	for _, v := range c.status.VIPs {
		if v.Name == groupName {
			return string(v.Owner)
		}
	}
	return ""
}

// removalAdvice does not count VIPs as further addresses of the interface, because they can move away and so do not keep it reachable.
func (c vipCheck) removalAdvice(vip netip.Prefix, iface string) string {
	permanent := maps.Clone(c.interfaceByAddress)
	for _, ip := range c.Config.VIP.IPs() {
		delete(permanent, ip)
	}
	if c.status != nil { // Only the VIP process knows the addresses of Services.
		for _, v := range c.status.VIPs {
			for _, entry := range v.Addresses {
				delete(permanent, speaker.IPOf(entry))
			}
		}
	}
	return addr.RemovalAdvice(vip, iface, permanent)
}

// checkFloatingIP checks a VIP that a hosting provider routes to one host, at the request of the program in vip.hook. Such an address
// need not be in a local subnet, and ARP does not reveal its owner, so the check relies on the status of the VIP process.
func (c vipCheck) checkFloatingIP(group config.VIPGroup, ip netip.Addr) {
	if c.status == nil {
		c.ok("%s is a floating IP: vip.hook assigns it once the VIP process runs", ip)
		return
	}
	if c.status.Hook == nil {
		c.fail("the VIP process was started before vip.hook was configured, so nothing assigns %s", ip).
			fix("systemctl restart headgate-vip")
		return
	}
	assignment, _ := c.status.Assignment(group.Name)
	hasOwner := assignment.State != ""
	alreadyReported := assignment.State == floating.Failing // by reportVIPConditions
	if assignment.State == floating.Assigned {
		c.ok("%s is a floating IP: %s", ip, assignment)
	} else if hasOwner && !alreadyReported {
		// The hook is still running, or the owner has no hook, or the owner does not respond.
		c.warn("%s", assignment).fix("headgate vip status on " + assignment.Owner)
	}
}

const loopback = "lo"

// checkBGPGroup checks a group of VIPs that are announced by BGP. They belong on the loopback interface, outside the host's subnets.
// If something prevents this host from announcing them, reportVIPConditions has already said so.
func (c vipCheck) checkBGPGroup(group config.VIPGroup) {
	addresses, _ := net.InterfaceAddrs() // checkVIPs has already reported this error
	// A /32 or /128 address, such as the VIP itself, does not make a subnet.
	networks := slices.DeleteFunc(toPrefixes(addresses), netip.Prefix.IsSingleIP)
	for _, text := range group.Addresses {
		vipPrefix, err := config.ParseVIP(text)
		if err != nil {
			continue // cannot happen: the configuration was validated when it was loaded
		}
		if iface, isLocal := c.interfaceByAddress[vipPrefix.Addr()]; isLocal && iface != loopback {
			c.fail("%s is announced by BGP, but is also on %s, where this host answers for it", vipPrefix.Addr(), iface).
				fix(c.removalAdvice(vipPrefix, iface))
		} else if i := slices.IndexFunc(networks, func(n netip.Prefix) bool { return n.Contains(vipPrefix.Addr()) }); i >= 0 {
			c.warn("%s is announced by BGP, but lies in %s: clients in that network ask for it by ARP or NDP, and get no answer",
				vipPrefix.Addr(), networks[i].Masked()).
				fix("write an address outside the networks of the edge hosts, or take it out of bgp.advertisements")
		}
	}
	if c.status == nil {
		c.ok("%s is announced by BGP once the VIP process runs", group.Name)
		return
	}
	for _, v := range c.status.VIPs {
		if v.Name != group.Name {
			continue
		}
		hosts := v.ServingHosts()
		switch {
		case !v.Mode.BGP():
			c.fail("the VIP process still announces %s by ARP or NDP", group.Name).fix("systemctl restart headgate-vip")
		case len(hosts) > 0 && !v.LacksBGPSession:
			c.ok("%s is announced by BGP from %s", group.Name, strings.Join(hosts, ", "))
		}
	}
}

// keptForOpenConnections reports whether the VIP has moved to another host, but stays on the local loopback interface so that existing
// connections can finish (the setting vip.keepFlows). It also returns the time at which that ends.
func (c vipCheck) keptForOpenConnections(ip netip.Addr) (until time.Time, isKept bool) {
	if c.status == nil || c.interfaceByAddress[ip] != loopback {
		return until, false
	}
	for _, f := range c.status.Flows {
		if f.VIP == ip.String() && f.Role == drain.Keeping.String() {
			return f.Until, true
		}
	}
	return until, false
}

// checkHolder finds the VIP's holder, which is the machine that really has it on an interface. The holder should be the elected owner. If
// this host only keeps the VIP for open connections, another machine should have it too, so checkHolder probes the network.
func (c vipCheck) checkHolder(ctx context.Context, group config.VIPGroup, vipPrefix netip.Prefix, link *net.Interface) {
	ip := vipPrefix.Addr()
	until, isKept := c.keptForOpenConnections(ip)
	if isKept {
		c.ok("%s stays on %s until %s, for the connections that were open when it moved", ip, loopback, until.Format(time.TimeOnly))
	}
	if mac := c.findRival(ctx, group, ip, link); mac != nil {
		c.warn("%s belongs to %s, but another machine answers for it on %s (hardware address %s)", ip, c.ownerOf(group.Name), link.Name,
			mac).
			fix(fmt.Sprintf("take %s off the machine with the hardware address %s, for example by stopping its keepalived", ip, mac))
		return
	}
	if iface, isLocal := c.interfaceByAddress[ip]; isLocal && !isKept {
		c.checkLocalVIP(group, vipPrefix, iface)
	} else {
		c.probeForHolder(ctx, group, ip, link)
	}
}

func (c vipCheck) findRival(ctx context.Context, group config.VIPGroup, ip netip.Addr, link *net.Interface) net.HardwareAddr {
	if c.status == nil {
		return nil
	}
	owner := c.ownerOf(group.Name)
	var expected []string
	for _, member := range c.status.Members {
		if string(member.Host) == owner {
			expected = slices.Clone(member.MACAddresses)
		}
	}
	if len(expected) == 0 && owner != string(c.status.Host) { // The owner's answer could not be told from a rival's.
		return nil
	}
	own, _ := net.Interfaces() // By default, Linux answers ARP for a local address on every interface.
	for _, iface := range own {
		expected = append(expected, iface.HardwareAddr.String())
	}
	mac, _, _ := c.Host.Probe(ctx, link.Name, ip, expected...) // A probe that cannot be sent finds no rival.
	return mac
}

func (c vipCheck) checkLocalVIP(group config.VIPGroup, vipPrefix netip.Prefix, iface string) {
	ip := vipPrefix.Addr()
	switch {
	case c.status == nil:
		c.fail("%s is on %s of this host, and no VIP process runs here: another host may have it, too", ip, iface).
			fix("headgate vip cleanup removes it if headgate has added it. Otherwise, " + c.removalAdvice(vipPrefix, iface))
	case c.ownerOf(group.Name) != string(c.status.Host):
		c.warn("%s is on %s of this host, which does not own it", ip, iface).fix("headgate vip status")
	default:
		c.ok("%s is here: this host owns it", ip)
	}
}

func (c vipCheck) probeForHolder(ctx context.Context, group config.VIPGroup, ip netip.Addr, link *net.Interface) {
	mac, answered, err := c.Host.Probe(ctx, link.Name, ip)
	switch {
	case errors.Is(err, fs.ErrPermission):
		c.warn("cannot check which machine has %s: this user may not send probes on %s", ip, link.Name).fix("run headgate doctor as root")
	case err != nil:
		c.warn("cannot check which machine has %s: %v", ip, err).fix("headgate vip status")
	case answered:
		c.identifyResponder(ctx, group, ip, link, mac)
	case c.status != nil && c.ownerOf(group.Name) != "" && c.ownerOf(group.Name) != string(c.status.Host):
		// Nobody has answered, although the VIP process believes that another host owns the VIP.
		c.warn("%s is owned by %s, but that host does not answer for the address on %s", ip, c.ownerOf(group.Name), link.Name).
			fix("check whether both hosts are on one link (VLAN, switch)")
	default:
		c.ok("no machine answers for %s", ip)
	}
}

func (c vipCheck) identifyResponder(ctx context.Context, group config.VIPGroup, ip netip.Addr, link *net.Interface, mac net.HardwareAddr) {
	if c.status != nil {
		if owner := c.ownerOf(group.Name); owner != "" {
			c.ok("%s is on host %s (hardware address %s)", ip, owner, mac)
			return
		}
		// The VIP has no known owner. The responder may be an edge host that has dropped out of the group, for example because it has the wrong
		// key. EdgeHostAt recognizes such a host by its rejected heartbeats, and MissesHosts confirms that the group is incomplete.
		if host := c.status.EdgeHostAt(mac.String()); host != "" && c.status.MissesHosts() {
			c.ok("%s is on the edge host %q (hardware address %s), which is not in the group", ip, host, mac)
			return
		}
	}
	if name := c.findPeerByMAC(ctx, link, mac); name != "" {
		c.ok("%s is on host %s (hardware address %s)", ip, name, mac)
		return
	}
	fix := fmt.Sprintf("take %s off the machine with the hardware address %s, or configure another VIP", ip, mac)
	// findPeerByMAC recognizes a peer only if its gossip address is on this link. If the hosts gossip over a separate management network,
	// the responder may still be a peer, so the finding is only a warning.
	addresses, _ := link.Addrs()    // after an error, every peer counts as being on another network
	peers, _ := c.resolvePeers(ctx) // checkGossip has already reported this error
	for _, p := range peers {
		gossipsOnThisLink := slices.ContainsFunc(toPrefixes(addresses), func(n netip.Prefix) bool { return n.Contains(p.address.Addr()) })
		if !gossipsOnThisLink {
			c.warn("the machine with the hardware address %s on %s answers for %s, and may be %s, whose gossip uses another network", mac,
				link.Name, ip, p).
				fix("look for " + mac.String() + " in 'ip link' on the other edge hosts; only if none has it, " + fix)
			return
		}
	}
	c.fail("%s is taken: the machine with the hardware address %s on %s answers for it, and it is not a host in gossip.members", ip, mac,
		link.Name).
		fix(fix)
}

func (c vipCheck) findPeerByMAC(ctx context.Context, link *net.Interface, mac net.HardwareAddr) string {
	neighbours, err := netlink.NeighList(link.Index, netlink.FAMILY_ALL)
	if err != nil {
		return ""
	}
	peers, _ := c.resolvePeers(ctx) // checkGossip has already reported this error
	for _, p := range peers {
		isPeerWithMAC := func(n netlink.Neigh) bool {
			ip, ok := netip.AddrFromSlice(n.IP)
			return ok && ip.Unmap() == p.address.Addr() && bytes.Equal(n.HardwareAddr, mac)
		}
		if slices.ContainsFunc(neighbours, isPeerWithMAC) {
			return p.String()
		}
	}
	return ""
}

// probeAddress sends an ARP probe (RFC 5227 section 2.1.1) or a neighbour solicitation (RFC 4861 section 7.2.2) for ip.
func probeAddress(ctx context.Context, iface string, ip netip.Addr, ignoredMACs ...string) (net.HardwareAddr, bool, error) {
	log := slog.New(slog.DiscardHandler)
	if ip.Is6() {
		ndpLink, err := ndp.Open(iface, log)
		if err != nil {
			return nil, false, err
		}
		defer func() { _ = ndpLink.Close() }()
		ndpLink.Ignore(ignoredMACs)
		return ndpLink.Probe(ctx, ip)
	}
	arpLink, err := arp.Open(iface, log)
	if err != nil {
		return nil, false, err
	}
	defer func() { _ = arpLink.Close() }()
	arpLink.Ignore(ignoredMACs)
	return arpLink.Probe(ctx, ip)
}

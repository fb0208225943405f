package addr

import (
	"errors"
	"fmt"
	"hash/fnv"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// This file makes sure that the host can send replies from its VIPs, even if an interface has no other address in the VIP's subnet, or no
// other address at all.

// loopback is the interface for virtual IPs (VIPs) on which this host accepts packets without announcing them to its neighbours.
const loopback = "lo"

// foreignAddresses is keyed by interface index.
type foreignAddresses map[int][]netip.Prefix

func (s *Set) findForeign(existing kernelListing) foreignAddresses {
	foreign := foreignAddresses{}
	for _, address := range existing.list {
		if !s.owned.owns(address) {
			foreign[address.linkIndex] = append(foreign[address.linkIndex], netip.PrefixFrom(address.ip, address.bits))
		}
	}
	return foreign
}

func (foreign foreignAddresses) hasIPv4(linkIndex int) bool {
	return slices.ContainsFunc(foreign[linkIndex], func(p netip.Prefix) bool { return p.Addr().Is4() })
}

func (foreign foreignAddresses) hasRoutableIPv4(linkIndex int) bool {
	return slices.ContainsFunc(foreign[linkIndex], func(p netip.Prefix) bool { return p.Addr().Is4() && !p.Addr().IsLinkLocalUnicast() })
}

func (foreign foreignAddresses) hasSubnetOf(vip resolvedAddress) bool {
	return slices.ContainsFunc(foreign[vip.linkIndex], func(p netip.Prefix) bool { return p.Contains(vip.IP) })
}

// PrepareInterface makes sure that an interface keeps its routes when its IPv4 VIPs are removed. Apply does this automatically.
//
// When an interface loses its last IPv4 address, the kernel removes all its routes, including the administrator's (see the kernel function
// fib_disable_ip). So an interface that has only VIPs gets a link-local placeholder address, unless it is bare (see IsBare).
//
// The placeholder has a second use. When a VIP moves from this host to host B, some connections are still open here. B forwards their
// packets to this host, and needs an address to send them to.
//
// The error wraps [ErrNoLink] if there is no such interface.
func (s *Set) PrepareInterface(iface string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	link, err := s.lookUpAndWatchLink(iface)
	if err != nil {
		return err
	}
	existing, err := listAddresses(s.kernel)
	if err != nil {
		return err
	}
	s.findBareInterfaces(existing)
	return s.syncPlaceholder(link, s.findForeign(existing))
}

func (s *Set) syncPlaceholder(link Link, foreign foreignAddresses) error {
	placeholder := netip.PrefixFrom(placeholderAddress(link.HardwareAddr), linkLocalBits)
	// The placeholder is not a VIP, so it is listed among the foreign addresses.
	hasPlaceholder := slices.Contains(foreign[link.Index], placeholder)
	if hasPlaceholder && (foreign.hasRoutableIPv4(link.Index) || s.bare[link.Index]) {
		if err := s.sendPlaceholderRequest(unix.RTM_DELADDR, 0, link, placeholder); err != nil {
			return err
		}
		s.log.Info("the interface has, or waits for, an address of the host: the link-local one is off", "iface", link.Name,
			"address", placeholder.Addr().String())
		return nil
	}
	if link.Name == loopback || foreign.hasIPv4(link.Index) || s.bare[link.Index] {
		return nil
	}
	if err := s.sendPlaceholderRequest(unix.RTM_NEWADDR, unix.NLM_F_CREATE|unix.NLM_F_EXCL, link, placeholder); err != nil {
		return err
	}
	s.log.Info("the interface has no IPv4 address but VIPs: a link-local one keeps its routes when they go", "iface", link.Name,
		"address", placeholder.Addr().String())
	return nil
}

func (s *Set) sendPlaceholderRequest(messageType, flags int, link Link, placeholder netip.Prefix) error {
	request := addressRequest(messageType, flags, &netlink.Addr{
		IPNet:     &net.IPNet{IP: placeholder.Addr().AsSlice(), Mask: net.CIDRMask(placeholder.Bits(), 32)},
		LinkIndex: link.Index,
		Scope:     unix.RT_SCOPE_LINK,
		Flags:     unix.IFA_F_NOPREFIXROUTE,
	})
	results := s.batch.sendAll([]*nl.NetlinkRequest{request})
	if err := results[0].err; err != nil {
		return fmt.Errorf("add the placeholder address %s to %s, which keeps its routes when VIPs are removed: %w",
			placeholder.Addr(), link.Name, err)
	}
	return nil
}

// linkLocalBits is the prefix length of the placeholder address. It covers all of 169.254.0.0/16, because with arp_ignore=2 the kernel
// responds only to ARP requests from the same subnet.
const linkLocalBits = 16

// placeholderAddress derives an address in 169.254.0.0/16 from the hardware address. It avoids the first and last 256 addresses, which
// are reserved (RFC 3927 section 2.1).
func placeholderAddress(hardware net.HardwareAddr) netip.Addr {
	h := fnv.New32a()
	_, _ = h.Write(hardware) // documented never to fail
	const reserved, usable = 256, 1<<16 - 2*256
	n := reserved + h.Sum32()%usable
	return netip.AddrFrom4([4]byte{169, 254, byte(n >> 8), byte(n)})
}

type vipSubnet struct {
	prefix    netip.Prefix
	linkIndex int
}

const (
	// subnetRouteMetric is high, so that the routes of other programs take precedence.
	subnetRouteMetric = 4096
	// ipv6RouteLifetime is how long the route to the subnet of an IPv6 VIP outlives the VIP. The host needs the route to respond on
	// existing connections after a planned move of the VIP.
	ipv6RouteLifetime = 10 * time.Minute
)

// addSubnetRoutes adds a route to the subnet of each VIP, unless the interface has a foreign address in that subnet. The routes need
// no cleanup. An IPv4 route has a VIP as its source, so the kernel removes it together with the VIP. An IPv6 route expires.
func (s *Set) addSubnetRoutes(wanted []resolvedAddress, foreign foreignAddresses) error {
	var errs []error
	seen := map[vipSubnet]bool{}
	for _, vip := range wanted {
		subnet := vipSubnet{netip.PrefixFrom(vip.IP, vip.Bits).Masked(), vip.linkIndex}
		// A /32 or /128 has no subnet, and the loopback interface has no neighbours.
		if vip.Bits == vip.IP.BitLen() || vip.Interface == loopback {
			continue
		}
		alreadyRouted := seen[subnet] || foreign.hasSubnetOf(vip)
		if alreadyRouted {
			continue
		}
		seen[subnet] = true
		results := s.batch.sendAll([]*nl.NetlinkRequest{subnet.routeRequest(vip.IP)})
		if err := results[0].err; err != nil {
			errs = append(errs, fmt.Errorf("route to %s, the network of %s: %w", subnet.prefix, vip, err))
		}
	}
	return errors.Join(errs...)
}

// UnreachableReason explains why the host could not respond to clients of a /32 IPv4 VIP on the interface. It returns "" if the host
// could respond. Such a VIP has no subnet route, so it depends on another route or address of the host. These can vanish, for example
// when a DHCP lease expires.
func (s *Set) UnreachableReason(iface string, vip netip.Addr) (string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	link, err := s.lookUpAndWatchLink(iface)
	if err != nil {
		return "", err
	}
	existing, err := listAddresses(s.kernel)
	if err != nil {
		return "", err
	}
	foreign := s.findForeign(existing)
	if foreign.hasSubnetOf(resolvedAddress{Address: Address{IP: vip}, linkIndex: link.Index}) {
		return "", nil
	}
	// headgate sets the sysctl arp_ignore to 1, but leaves the stricter value 2 in place. With 2, the kernel ignores ARP requests from
	// outside the subnet of the VIP, which for a /32 means all requests.
	arpIgnore := arpIgnoreRule(iface)
	if arpIgnore.hasStricterValue() {
		return fmt.Sprintf("%s has no address in the network of %s, and with %s=2 it does not answer ARP requests for that address",
			iface, vip, sysctlKey(arpIgnore.path)), nil
	}
	if foreign.hasRoutableIPv4(link.Index) {
		return "", nil
	}
	routes, err := s.kernel.RouteListFiltered(netlink.FAMILY_V4, &netlink.Route{Table: unix.RT_TABLE_MAIN}, netlink.RT_FILTER_TABLE)
	if err != nil {
		return "", fmt.Errorf("list the routes: %w", err)
	}
	// A default route is enough, and so is a route through this interface to a destination that is not link-local.
	reachesClients := func(r netlink.Route) bool {
		isDefault := r.Dst == nil || r.Dst.IP.IsUnspecified()
		if isDefault {
			return true
		}
		return r.LinkIndex == link.Index && !r.Dst.IP.IsLinkLocalUnicast()
	}
	if slices.ContainsFunc(routes, reachesClients) {
		return "", nil
	}
	return iface + " has neither an IPv4 address of its own nor a route", nil
}

func (s *Set) Recheck() { s.notify() }

func (subnet vipSubnet) routeRequest(source netip.Addr) *nl.NetlinkRequest {
	r := nl.NewNetlinkRequest(unix.RTM_NEWROUTE, unix.NLM_F_CREATE|unix.NLM_F_REPLACE)
	header := nl.NewRtMsg()
	header.Dst_len = uint8(subnet.prefix.Bits())
	header.Scope = unix.RT_SCOPE_LINK
	header.Family = unix.AF_INET
	if source.Is6() {
		header.Scope = unix.RT_SCOPE_UNIVERSE
		header.Family = unix.AF_INET6
	}
	r.AddData(header)
	r.AddData(nl.NewRtAttr(unix.RTA_DST, subnet.prefix.Addr().AsSlice()))
	r.AddData(nl.NewRtAttr(unix.RTA_OIF, nl.Uint32Attr(uint32(subnet.linkIndex)))) // an index fits in 32 bits
	r.AddData(nl.NewRtAttr(unix.RTA_PRIORITY, nl.Uint32Attr(subnetRouteMetric)))
	if source.Is4() {
		r.AddData(nl.NewRtAttr(unix.RTA_PREFSRC, source.AsSlice()))
	} else {
		r.AddData(nl.NewRtAttr(unix.RTA_EXPIRES, nl.Uint32Attr(uint32(ipv6RouteLifetime/time.Second))))
	}
	return r
}

func (s *Set) syncPlaceholders(wanted []resolvedAddress, foreign foreignAddresses) []error {
	var errs []error
	visited := map[int]bool{} // by interface index
	for _, target := range wanted {
		if target.IP.Is4() && !visited[target.linkIndex] {
			visited[target.linkIndex] = true
			errs = append(errs, s.syncPlaceholder(s.links[target.Interface], foreign))
		}
	}
	return errs
}

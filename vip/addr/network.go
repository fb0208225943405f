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

// loopback holds the addresses that this host answers for without announcing them.
const loopback = "lo"

// others are the addresses that are not ours, by the index of their interface.
type others map[int][]netip.Prefix

func (s *Set) others(have inventory) others {
	o := others{}
	for _, p := range have.list {
		if !s.owned.owns(p) {
			o[p.index] = append(o[p.index], netip.PrefixFrom(p.ip, p.bits))
		}
	}
	return o
}

func (o others) haveIPv4(index int) bool {
	return slices.ContainsFunc(o[index], func(p netip.Prefix) bool { return p.Addr().Is4() })
}

// outward says that the interface has an IPv4 address which is not just for the link.
func (o others) outward(index int) bool {
	return slices.ContainsFunc(o[index], func(p netip.Prefix) bool { return p.Addr().Is4() && !p.Addr().IsLinkLocalUnicast() })
}

// cover says that the interface is in the VIP's network by an address of its own.
func (o others) cover(w placed) bool {
	return slices.ContainsFunc(o[w.index], func(p netip.Prefix) bool { return p.Contains(w.IP) })
}

// Hold prepares an interface for IPv4 VIPs, as Apply does. When its last IPv4 address goes, the kernel removes all its routes, including the
// administrator's (fib_disable_ip). So an interface without another address gets a link-local one, which other hosts also use to forward
// drained connections. The error wraps [ErrNoLink] if there is no such interface.
func (s *Set) Hold(iface string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	l, err := s.link(iface)
	if err != nil {
		return err
	}
	have, err := present(s.kernel)
	if err != nil {
		return err
	}
	return s.hold(l, s.others(have))
}

func (s *Set) hold(l Link, there others) error {
	own := netip.PrefixFrom(holder(l.HardwareAddr), linkLocalBits)
	held := slices.Contains(there[l.Index], own)
	kind := unix.RTM_NEWADDR
	flags := unix.NLM_F_CREATE | unix.NLM_F_EXCL
	switch {
	case held && there.outward(l.Index):
		kind = unix.RTM_DELADDR
		flags = 0
	case l.Name == loopback || there.haveIPv4(l.Index):
		return nil
	}
	request := addressRequest(kind, flags, &netlink.Addr{
		IPNet: &net.IPNet{IP: own.Addr().AsSlice(), Mask: net.CIDRMask(own.Bits(), 32)}, LinkIndex: l.Index,
		Scope: unix.RT_SCOPE_LINK, Flags: unix.IFA_F_NOPREFIXROUTE,
	})
	if err := s.bulk.do([]*nl.NetlinkRequest{request}, s.rest)[0].err; err != nil {
		return fmt.Errorf("%s on %s, which keeps the routes there when VIPs go: %w", own.Addr(), l.Name, err)
	}
	if held {
		s.log.Info("the interface has an IPv4 address of the host again: the link-local one is off", "iface", l.Name, "address", own.Addr().String())
	} else {
		s.log.Info("the interface has no IPv4 address but VIPs: a link-local one keeps its routes when they go", "iface", l.Name, "address", own.Addr().String())
	}
	return nil
}

// linkLocalBits is that of 169.254.0.0/16: with arp_ignore=2 the kernel answers only who asks from the same network.
const linkLocalBits = 16

// holder derives an address in 169.254.0.0/16 from the hardware address, without the first and last 256 (RFC 3927 section 2.1).
func holder(hardware net.HardwareAddr) netip.Addr {
	h := fnv.New32a()
	_, _ = h.Write(hardware) // documented never to fail
	const reserved, rest = 256, 1<<16 - 2*256
	n := reserved + h.Sum32()%rest
	return netip.AddrFrom4([4]byte{169, 254, byte(n >> 8), byte(n)}) //nolint:gosec // its bytes
}

// network is one that VIPs bring to an interface.
type network struct {
	prefix netip.Prefix
	index  int
}

const (
	// networkMetric ranks our routes after those of other programs.
	networkMetric = 4096
	// networkStays is how long the network of an IPv6 VIP stays after it: connections go on being answered after a planned move.
	networkStays = 10 * time.Minute
)

// connect adds routes to the networks of VIPs, if the interface has no other address in them. An IPv4 route has a VIP as its source, so the
// kernel removes it once the VIP has left the host. An IPv6 route expires.
func (s *Set) connect(wanted []placed, there others) error {
	var faults []error
	seen := map[network]bool{}
	for _, w := range wanted {
		n := network{netip.PrefixFrom(w.IP, w.Bits).Masked(), w.index}
		if w.Bits == w.IP.BitLen() || w.Interface == loopback || seen[n] || there.cover(w) {
			continue
		}
		seen[n] = true
		if err := s.bulk.do([]*nl.NetlinkRequest{n.route(w.IP)}, s.rest)[0].err; err != nil {
			faults = append(faults, fmt.Errorf("route to %s, the network of %s: %w", n.prefix, w, err))
		}
	}
	return errors.Join(faults...)
}

// Mute says why an IPv4 VIP without a prefix could not answer from the interface; "" if it could. It needs a route, or an address of the host
// there, which a lost DHCP lease removes.
func (s *Set) Mute(iface string, vip netip.Addr) (string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	l, err := s.link(iface)
	if err != nil {
		return "", err
	}
	have, err := present(s.kernel)
	if err != nil {
		return "", err
	}
	there := s.others(have)
	if there.cover(placed{Address: Address{IP: vip}, index: l.Index}) {
		return "", nil
	}
	if r := arpIgnore(iface); r.strict() {
		return fmt.Sprintf("%s has no address in the network of %s, and with %s=2 it answers nobody who asks for it", iface, vip, dotted(r.path)), nil
	}
	if there.outward(l.Index) {
		return "", nil
	}
	routes, err := s.kernel.RouteListFiltered(netlink.FAMILY_V4, &netlink.Route{Table: unix.RT_TABLE_MAIN}, netlink.RT_FILTER_TABLE)
	if err != nil {
		return "", fmt.Errorf("list the routes: %w", err)
	}
	if slices.ContainsFunc(routes, func(r netlink.Route) bool {
		return r.Dst == nil || r.Dst.IP.IsUnspecified() || r.LinkIndex == l.Index && !r.Dst.IP.IsLinkLocalUnicast()
	}) {
		return "", nil
	}
	return iface + " has neither an IPv4 address of its own nor a route", nil
}

// Recheck signals Changes.
func (s *Set) Recheck() { s.notify() }

// route is the request for a route to the network; source is a VIP in it.
func (n network) route(source netip.Addr) *nl.NetlinkRequest {
	r := nl.NewNetlinkRequest(unix.RTM_NEWROUTE, unix.NLM_F_CREATE|unix.NLM_F_REPLACE)
	m := nl.NewRtMsg()
	m.Scope, m.Family, m.Dst_len = unix.RT_SCOPE_LINK, unix.AF_INET, uint8(n.prefix.Bits()) //nolint:gosec // ≤ 128
	if source.Is6() {
		m.Scope = unix.RT_SCOPE_UNIVERSE
		m.Family = unix.AF_INET6
	}
	r.AddData(m)
	r.AddData(nl.NewRtAttr(unix.RTA_DST, n.prefix.Addr().AsSlice()))
	r.AddData(nl.NewRtAttr(unix.RTA_OIF, nl.Uint32Attr(uint32(n.index)))) //nolint:gosec // as the kernel gave it
	r.AddData(nl.NewRtAttr(unix.RTA_PRIORITY, nl.Uint32Attr(networkMetric)))
	if source.Is4() {
		r.AddData(nl.NewRtAttr(unix.RTA_PREFSRC, source.AsSlice()))
	} else {
		r.AddData(nl.NewRtAttr(unix.RTA_EXPIRES, nl.Uint32Attr(uint32(networkStays/time.Second))))
	}
	return r
}

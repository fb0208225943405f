package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"headgate/config"
	"headgate/group/gossip"
)

// Interface is a network interface of this host.
type Interface struct {
	Name      string         `json:"Name"`
	Addresses []netip.Prefix `json:"Addresses"` // without link-local addresses
	Transient []netip.Addr   `json:"-"`         // those of Addresses that are temporary (RFC 8981) or deprecated
}

// Interfaces lists this host's network interfaces that are up, except loopback, in the kernel's order.
func Interfaces() ([]Interface, error) {
	all, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("list the interfaces: %w", err)
	}
	transient := listTransientAddresses()
	var list []Interface
	for _, iface := range all {
		if iface.Flags&net.FlagLoopback != 0 || iface.Flags&net.FlagUp == 0 {
			continue
		}
		addresses, err := iface.Addrs()
		if err != nil {
			return nil, fmt.Errorf("list the addresses of %s: %w", iface.Name, err)
		}
		entry := Interface{Name: iface.Name, Transient: transient[iface.Index]}
		for _, a := range addresses {
			if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().IsGlobalUnicast() {
				entry.Addresses = append(entry.Addresses, p)
			}
		}
		list = append(list, entry)
	}
	return list, nil
}

func listTransientAddresses() (byLinkIndex map[int][]netip.Addr) {
	byLinkIndex = map[int][]netip.Addr{}
	addresses, _ := netlink.AddrList(nil, netlink.FAMILY_V6) // The flags only rank the addresses, so an incomplete list will do.
	for _, a := range addresses {
		if ip, ok := netip.AddrFromSlice(a.IP); ok && a.Flags&(unix.IFA_F_TEMPORARY|unix.IFA_F_DEPRECATED) != 0 {
			byLinkIndex[a.LinkIndex] = append(byLinkIndex[a.LinkIndex], ip)
		}
	}
	return byLinkIndex
}

// InterfaceOf returns the name of the interface whose subnet contains vip, a virtual IP address (VIP) that the headgate hosts share.
// It fails unless exactly one interface matches.
func InterfaceOf(interfaces []Interface, vip string) (string, error) {
	p, err := config.ParseVIP(vip)
	if err != nil {
		return "", err
	}
	var found []string
	for _, iface := range interfaces {
		if slices.ContainsFunc(iface.Addresses, func(a netip.Prefix) bool { return a.Contains(p.Addr()) }) {
			found = append(found, iface.Name)
		}
	}
	switch len(found) {
	case 0:
		return "", fmt.Errorf("no interface is in the network of %s: give --interface", p.Addr())
	case 1:
		return found[0], nil
	}
	return "", fmt.Errorf("%s is in the network of %s: give --interface", p.Addr(), strings.Join(found, " and "))
}

// ErrNoAddress reports that an interface has no address that other hosts could use.
var ErrNoAddress = errors.New("no address at which the other hosts can reach this host: give --address")

// OwnAddress chooses the address at which the other headgate hosts reach this host. If members already has an address of this host,
// that entry is returned as it is written, so that the host is not listed twice.
func OwnAddress(interfaces []Interface, interfaceName string, vips, members []string) (string, error) {
	isVIP := map[netip.Addr]bool{}
	wantIPv6 := false
	for n, text := range vips {
		p, err := config.ParseVIP(text)
		if err != nil {
			return "", err
		}
		if n == 0 {
			wantIPv6 = p.Addr().Is6()
		}
		isVIP[p.Addr()] = true
	}
	for _, member := range members {
		host, _, _ := gossip.PeerAddress(member, 0) // An invalid entry matches no address.
		isListed := func(a netip.Prefix) bool { return a.Addr().String() == host && !isVIP[a.Addr()] }
		if slices.ContainsFunc(interfaces, func(iface Interface) bool { return slices.ContainsFunc(iface.Addresses, isListed) }) {
			return member, nil
		}
	}
	hint, lastResort := "", ""
	for _, iface := range interfaces {
		if iface.Name != interfaceName {
			continue
		}
		for _, a := range iface.Addresses {
			if a.Addr().Is6() == wantIPv6 && !isVIP[a.Addr()] {
				if !slices.Contains(iface.Transient, a.Addr()) {
					return a.Addr().String(), nil
				}
				lastResort = cmp.Or(lastResort, a.Addr().String())
			}
			if isVIP[a.Addr()] {
				hint = fmt.Sprintf("; if %s is this host's own address, choose an unused address as the VIP", a.Addr())
			}
		}
	}
	if lastResort != "" {
		return lastResort, nil
	}
	return "", fmt.Errorf("%s has %w%s", interfaceName, ErrNoAddress, hint)
}

// RouteToMembers finds this host's address and the MTU for a group without VIPs, from the route to the first member that is another host.
// If members already has an address of this host, that entry is returned as it is written.
func RouteToMembers(ctx context.Context, members []string) (own string, mtu int, err error) {
	listed := ""
	for _, member := range members {
		host, _, _ := gossip.PeerAddress(member, 0)
		addresses, _ := net.DefaultResolver.LookupIP(ctx, "ip", host) // Validation reports an invalid entry.
		if len(addresses) == 0 {
			continue
		}
		routes, err := netlink.RouteGet(addresses[0])
		switch {
		case err != nil || len(routes) == 0:
		case routes[0].Type == unix.RTN_LOCAL:
			listed = member
		case own == "" && routes[0].Src != nil:
			own = routes[0].Src.String()
			if link, err := net.InterfaceByIndex(routes[0].LinkIndex); err == nil {
				mtu = link.MTU
			}
		}
	}
	if own = cmp.Or(listed, own); own == "" {
		return "", 0, fmt.Errorf("there is no route to %s, and so %w", strings.Join(members, " or "), ErrNoAddress)
	}
	return own, mtu, nil
}

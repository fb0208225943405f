package addr

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

type kernelAddress struct {
	linkIndex int
	iface     string
	ip        netip.Addr
	bits      int
	lifetime  time.Duration // the remaining lifetime; 0 if the address never expires
	// autoconfigured is set if the kernel itself has derived the address from a router advertisement. Network managers do that in user
	// space, and set noprefixroute.
	autoconfigured bool
}

func (a kernelAddress) entry() stateEntry {
	return stateEntry{Interface: a.iface, Index: a.linkIndex, IP: a.ip, Bits: a.bits}
}

func (a kernelAddress) ipNet() *net.IPNet {
	return &net.IPNet{IP: a.ip.AsSlice(), Mask: net.CIDRMask(a.bits, a.ip.BitLen())}
}

func (a kernelAddress) String() string {
	return netip.PrefixFrom(a.ip, a.bits).String() + " on " + a.iface
}

type kernelListing struct {
	list    []kernelAddress
	byIP    map[netip.Addr][]kernelAddress
	partial bool // concurrent changes interrupted the listing, so addresses may be missing
}

func (listing kernelListing) find(target resolvedAddress) (kernelAddress, bool) {
	for _, address := range listing.byIP[target.IP] {
		if address.linkIndex == target.linkIndex && address.bits == target.Bits {
			return address, true
		}
	}
	return kernelAddress{}, false
}

// maxDumpAttempts limits the retries of a netlink dump (listing). The kernel interrupts a dump when addresses change, and new IPv6
// addresses keep changing state for a moment.
const maxDumpAttempts = 10

func listAddresses(kernel *netlink.Handle) (kernelListing, error) {
	var addresses []netlink.Addr
	var links []netlink.Link
	var err error = netlink.ErrDumpInterrupted
	for try := 0; try < maxDumpAttempts && errors.Is(err, netlink.ErrDumpInterrupted); try++ {
		addresses, err = kernel.AddrList(nil, netlink.FAMILY_ALL)
		if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
		var linkErr error
		links, linkErr = kernel.LinkList()
		err = cmp.Or(linkErr, err) // the first error that is not nil, so an interruption of either dump repeats both
	}
	partial := errors.Is(err, netlink.ErrDumpInterrupted)
	if err != nil && !partial {
		return kernelListing{}, fmt.Errorf("list the kernel's addresses: %w", err)
	}
	interfaceNames := map[int]string{}
	for _, l := range links {
		interfaceNames[l.Attrs().Index] = l.Attrs().Name
	}
	listing := newKernelListing(addresses, interfaceNames)
	listing.partial = partial
	return listing, nil
}

func newKernelListing(list []netlink.Addr, interfaceNames map[int]string) kernelListing {
	result := kernelListing{byIP: map[netip.Addr][]kernelAddress{}}
	for _, a := range list {
		ip, ok := netip.AddrFromSlice(a.IP)
		name, linkExists := interfaceNames[a.LinkIndex]
		if !ok || !linkExists {
			continue
		}
		bits, _ := a.Mask.Size()
		address := kernelAddress{linkIndex: a.LinkIndex, iface: name, ip: ip.Unmap(), bits: bits, lifetime: remainingLifetime(a)}
		address.autoconfigured = address.ip.Is6() && a.Flags&(unix.IFA_F_PERMANENT|unix.IFA_F_NOPREFIXROUTE) == 0 && bits < 128
		result.list = append(result.list, address)
		result.byIP[address.ip] = append(result.byIP[address.ip], address)
	}
	return result
}

func remainingLifetime(a netlink.Addr) time.Duration {
	if uint32(a.ValidLft) == forever { // the kernel's value for an infinite lifetime
		return 0
	}
	// An address that expires within a second must not get the lifetime 0, which means that it never expires.
	return max(time.Duration(uint32(a.ValidLft))*time.Second, time.Nanosecond)
}

// Package hostnet reads the links, addresses and routes of this host, and reports when they change. It needs no capabilities and modifies
// nothing.
package hostnet

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"headgate/gateway/reach"
	"headgate/internal/realtime"
)

// Protocol marks the routes that headgate installs; list them with `ip route show proto 171`. Neither the kernel nor iproute2 uses
// this number.
const Protocol netlink.RouteProtocol = 171

// State is a snapshot of the host's network configuration.
type State struct {
	reach.Host
	// Links are all interfaces, by index.
	Links     map[int]netlink.Link
	OwnRoutes []netlink.Route
}

// Reader reads the network namespace in which it was opened. Only one goroutine may call Read.
type Reader struct {
	// Netlink is the Reader's netlink socket, which callers may use too. Close closes it.
	Netlink *netlink.Handle

	vips       map[netip.Addr]bool
	routeCount int
}

// Open returns a Reader that ignores the given virtual IP addresses, because they move between hosts.
func Open(vips []netip.Addr) (*Reader, error) {
	handle, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open netlink: %w", err)
	}
	r := &Reader{Netlink: handle, vips: map[netip.Addr]bool{}}
	for _, vip := range vips {
		r.vips[vip] = true
	}
	return r, nil
}

func (r *Reader) Close() { r.Netlink.Close() }

// Read opens a Reader, reads the host's network once, and closes the Reader again.
func Read(vips []netip.Addr) (reach.Host, error) {
	r, err := Open(vips)
	if err != nil {
		return reach.Host{}, err
	}
	defer r.Close()
	s, err := r.Read()
	return s.Host, err
}

// Read returns the complete state or an error, never a partial state.
func (r *Reader) Read() (State, error) {
	const tries = 10 // the kernel interrupts a dump if its content changes meanwhile
	for try := 1; ; try++ {
		s, err := r.readOnce()
		if try == tries || !errors.Is(err, netlink.ErrDumpInterrupted) {
			return s, err
		}
	}
}

func (r *Reader) readOnce() (State, error) {
	links, err := r.Netlink.LinkList()
	if err != nil {
		return State{}, fmt.Errorf("list interfaces: %w", err)
	}
	builder := newStateBuilder(links, r.vips)
	addresses, err := r.Netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return State{}, fmt.Errorf("list addresses: %w", err)
	}
	builder.addAddresses(addresses)
	r.routeCount = 0
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		rules, _ := r.Netlink.RuleList(family) // A kernel without policy routing has only the main table.
		earlierTables := tablesBeforeMain(rules)
		allTables := &netlink.Route{Table: unix.RT_TABLE_UNSPEC}
		err := r.Netlink.RouteListFilteredIter(family, allTables, netlink.RT_FILTER_TABLE, func(route netlink.Route) bool {
			realtime.Yield()
			if route.Table == unix.RT_TABLE_MAIN {
				r.routeCount++
				builder.addRoute(route)
			} else if table := earlierTables[route.Table]; table != nil {
				r.routeCount++
				table.add(route)
			}
			return true
		})
		if err != nil {
			return State{}, fmt.Errorf("list routes: %w", err)
		}
		builder.addEarlierRoutes(earlierTables)
	}
	// With systemd-resolved, /etc/resolv.conf lists only the local stub. The real servers are in the second file.
	builder.Resolvers = remoteNameservers("/etc/resolv.conf", "/run/systemd/resolve/resolv.conf")
	return builder.sortedState(), nil
}

func remoteNameservers(paths ...string) []netip.Addr {
	var list []netip.Addr
	for _, path := range paths {
		text, _ := os.ReadFile(path) // a missing file counts as empty
		for line := range strings.Lines(string(text)) {
			if words := strings.Fields(line); len(words) > 1 && words[0] == "nameserver" {
				if a, err := netip.ParseAddr(words[1]); err == nil && a.IsGlobalUnicast() {
					list = append(list, a.Unmap())
				}
			}
		}
	}
	slices.SortFunc(list, netip.Addr.Compare)
	return slices.Compact(list)
}

// Addr converts an address of the netlink library; nil becomes the zero address.
func Addr(ip net.IP) netip.Addr {
	a, _ := netip.AddrFromSlice(ip)
	return a.Unmap()
}

// Prefix converts a network of the netlink library; nil becomes the zero prefix.
func Prefix(n *net.IPNet) netip.Prefix {
	if n == nil {
		return netip.Prefix{}
	}
	bits, _ := n.Mask.Size()
	return netip.PrefixFrom(Addr(n.IP), bits).Masked()
}

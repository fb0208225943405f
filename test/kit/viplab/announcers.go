package viplab

import (
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// Routed is a VIP of both families outside all networks of the lab. number is the last part of its addresses.
func Routed(name string, number int, settings string) VIP {
	return VIP{Name: name, Addresses: []string{fmt.Sprint("198.51.100.", number), fmt.Sprint("2001:db8:ffff::", number)}, Settings: settings}
}

// Addrs are the addresses of a VIP that has no prefixes.
func (v VIP) Addrs() (list []netip.Addr) {
	for _, text := range v.Addresses {
		list = append(list, netip.MustParseAddr(text))
	}
	return list
}

// AwaitRoutes waits until the router sends the addresses to exactly these hosts, which are in the order of the lab. Next hops of IPv6 may be
// link-local, so they are only counted.
func (l *Lab) AwaitRoutes(t testing.TB, addresses []netip.Addr, hosts ...*Host) {
	t.Helper()
	var want []netip.Addr
	for _, h := range hosts {
		want = append(want, h.Address())
	}
	for deadline := time.Now().Add(WaitTimeout); ; rest() {
		routes := l.Router.Routes(t)
		if !slices.ContainsFunc(addresses, func(a netip.Addr) bool {
			hops := routes[netip.PrefixFrom(a, a.BitLen())]
			return len(hops) != len(want) || a.Is4() && !slices.Equal(hops, want)
		}) {
			return
		}
		if time.Now().After(deadline) {
			for _, h := range l.Hosts {
				t.Logf("%s:\n%s", h.Name, h.Tail())
			}
			t.Fatalf("the router has %v, want %v via %v\n%s", routes, addresses, want, l.Router.Tail())
		}
	}
}

// Accepted counts the TCP connections that the host's kernel has accepted so far.
func (h *Host) Accepted(t testing.TB) int {
	t.Helper()
	var text []byte
	if err := h.Namespace.Do(func() (err error) {
		text, err = os.ReadFile("/proc/thread-self/net/snmp")
		return err
	}); err != nil {
		t.Fatal(err)
	}
	rows := strings.Split(string(text), "\nTcp:") // the names, then the values
	n, err := strconv.Atoi(strings.Fields(rows[2])[slices.Index(strings.Fields(rows[1]), "PassiveOpens")])
	if err != nil {
		t.Fatal(err)
	}
	return n
}

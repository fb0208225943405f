package hostnet

import (
	"maps"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

func TestOnlyTablesForAllPacketsComeBeforeMain(t *testing.T) {
	rule := func(table int, change func(*netlink.Rule)) netlink.Rule {
		r := netlink.NewRule()
		r.Table = table
		change(r)
		return *r
	}
	plain := func(*netlink.Rule) {}
	rules := []netlink.Rule{
		rule(unix.RT_TABLE_LOCAL, plain),
		rule(unix.RT_TABLE_MAIN, func(r *netlink.Rule) { r.Mark = 0x80000 }), // Tailscale's own packets
		rule(52, plain),
		rule(unix.RT_TABLE_MAIN, func(r *netlink.Rule) { r.SuppressPrefixlen = 0 }), // wg-quick with a default route
		rule(51820, func(r *netlink.Rule) { r.Mark, r.Invert = 51820, true }),
		rule(unix.RT_TABLE_MAIN, plain),
		rule(unix.RT_TABLE_DEFAULT, plain),
	}
	if got := slices.Sorted(maps.Keys(tablesBeforeMain(rules))); !slices.Equal(got, []int{52}) {
		t.Errorf("got the tables %v, want only 52", got)
	}
}

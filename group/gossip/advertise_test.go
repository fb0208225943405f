package gossip

import (
	"context"
	"errors"
	"net/netip"
	"testing"

	"headgate/test/kit/netns"
)

// The host edge1 has Debian's line for its own name in /etc/hosts, and a default route through eth1. The group is on eth0.
func TestTheAdvertisedAddressIsOneThatTheGroupReaches(t *testing.T) {
	const (
		ownAddress   = "ip address add 192.0.2.11/24 dev eth0"
		defaultRoute = "ip address add 198.51.100.11/24 dev eth1; ip route add default via 198.51.100.1"
	)
	for name, c := range map[string]struct {
		members          []string
		before, later    string
		want, wantBetter string
	}{
		"its own name comes first":  {members: []string{"edge1", "edge2"}, before: ownAddress, want: "192.0.2.11"},
		"all members are on lo":     {members: []string{"edge1:1", "127.0.0.1:2"}, before: ownAddress, want: "127.0.0.1"},
		"a member does not resolve": {members: []string{"edge1", "edge9", "edge2"}, before: ownAddress, want: "192.0.2.11"},
		"the group is behind eth1":  {members: []string{"203.0.113.12"}, before: defaultRoute, later: ownAddress, want: "198.51.100.11"},
		"eth0 loses its address": {
			members: []string{"edge2"}, before: defaultRoute + ";" + ownAddress, later: "ip address flush eth0", want: "192.0.2.11",
		},
		"eth0 gets its address late": {
			members: []string{"edge2"}, before: defaultRoute, later: ownAddress, want: "198.51.100.11", wantBetter: "192.0.2.11",
		},
		"the network comes late": {members: []string{"edge1", "edge2"}, later: ownAddress, want: "127.0.0.1", wantBetter: "192.0.2.11"},
	} {
		t.Run(name, func(t *testing.T) {
			n := netns.New(t)
			netns.Veth(t, netns.End{Namespace: n, Interface: "eth0"}, netns.End{Namespace: n, Interface: "eth1"})
			g := &Gossip{cfg: Config{Bind: netip.MustParseAddrPort("0.0.0.0:7946"), Peers: c.members, Lookup: lookUpEdgeHosts}}
			after := func(script string, f func() error) {
				if out, err := n.Shell("set -e; " + script); err != nil {
					t.Fatal(err, out)
				}
				if err := n.Do(f); err != nil {
					t.Fatal(err)
				}
			}
			after(c.before, func() error { return g.chooseAddress(t.Context(), 7946) })
			better := ""
			after(c.later, func() error {
				if ip, found := g.BetterAddress(t.Context()); found {
					better = ip.String()
				}
				return nil
			})
			if got := g.Address().Addr().String(); got != c.want || better != c.wantBetter {
				t.Errorf("advertises %s and then finds %q better, want %s and %q", got, better, c.want, c.wantBetter)
			}
		})
	}
}

func lookUpEdgeHosts(_ context.Context, host string) ([]netip.Addr, error) {
	if ip, found := map[string]string{"edge1": "127.0.1.1", "edge2": "192.0.2.12"}[host]; found {
		return []netip.Addr{netip.MustParseAddr(ip)}, nil
	}
	return nil, errors.New("no such host")
}

func TestAHostDoesNotJoinItsOwnNameOnLoopback(t *testing.T) {
	cfg := Config{Peers: []string{"edge1", "edge2"}, Lookup: lookUpEdgeHosts}.withDefaults()
	g := &Gossip{cfg: cfg, address: netip.MustParseAddrPort("192.0.2.11:7946"), conditions: newConditionTracker(cfg.Log)}
	if got := g.missingPeers(t.Context()); len(got) != 1 || got[0].String() != "192.0.2.12:7946" {
		t.Errorf("joins %v, want only edge2", got)
	}
}

package nat

import (
	"net"
	"net/netip"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/savedrules"
)

// applyIn applies a variant of the services, and keeps the Rules open until the test ends.
func applyIn(t *testing.T, host *netns.Namespace, variant int) {
	t.Helper()
	err := host.Do(func() error {
		rules, err := Open(filepath.Join(t.TempDir(), "settings"))
		if err != nil {
			return err
		}
		t.Cleanup(rules.Close)
		rules.LimitEvents()
		links, err := net.Interfaces()
		if err != nil {
			return err
		}
		pooled := []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")}
		path := ReplyPath{Interface: "br0", Network: netip.MustParsePrefix("192.0.2.0/24")}
		return rules.Apply(serviceVariant(variant), &Network{Links: links, Pooled: pooled, ReplyPaths: []ReplyPath{path}})
	})
	if err != nil {
		t.Fatal(err)
	}
}

func mustRun(t *testing.T, n *netns.Namespace, script string) string {
	t.Helper()
	out, err := n.Shell("set -e; " + script)
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return out
}

// The bridge does not exist yet when a booting host loads its firewall.
func TestASavedRulesetLoadsAtBoot(t *testing.T) {
	for _, variant := range []int{withAffinity | withSourceRanges | withManyBackends, withLocalProcess, withDSR, withDSR | withUDP} {
		host := netns.New(t)
		mustRun(t, host, "echo 0 >/proc/sys/net/ipv4/ip_forward; ip link add br0 type bridge; "+
			"ip rule add from 192.0.2.0/24 lookup 100; ip -6 rule add from 2001:db8::/64 lookup 100")
		applyIn(t, host, variant)
		savedrules.LoadAtBoot(t, host)
	}
}

// An interface keeps the forwarding that Apply has turned on when it is renamed, even while no process watches.
func TestARenamedInterfaceDoesNotForward(t *testing.T) {
	needs.OrSkip(t, needs.Programs("nft"))
	client, host, server := netns.New(t), netns.New(t), netns.New(t)
	netns.Veth(t, netns.End{Namespace: client, Interface: "eth0"}, netns.End{Namespace: host, Interface: "eth0"})
	netns.Veth(t, netns.End{Namespace: server, Interface: "eth0"}, netns.End{Namespace: host, Interface: "eth1"})
	mustRun(t, host, "echo 0 >/proc/sys/net/ipv4/ip_forward; ip address add 10.0.1.1/24 dev eth0; ip address add 10.0.2.1/24 dev eth1")
	mustRun(t, client, "ip address add 10.0.1.2/24 dev eth0; ip route add default via 10.0.1.1")
	applyIn(t, host, 0)
	mustRun(t, host, `ip link set eth0 down; ip link set eth0 name lan0; ip link set lan0 up
		nft 'add table ip watch; add chain ip watch before { type filter hook forward priority -2000; counter; }
			add chain ip watch after { type filter hook forward priority 2000; counter; }'`)
	hasCounted := func(chain string) bool {
		return !strings.Contains(mustRun(t, host, "nft list chain ip watch "+chain), "packets 0 ")
	}
	netns.Eventually(t, 10*time.Second, "the host routes a packet", func() bool {
		if conn, err := client.Dial(t.Context(), "udp", "10.0.2.2:9"); err == nil {
			_, _ = conn.Write([]byte("x")) // The counter shows whether it has arrived.
			_ = conn.Close()
		}
		return hasCounted("before")
	})
	if hasCounted("after") {
		t.Error("the renamed interface forwards")
	}
}

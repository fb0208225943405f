package nat

import (
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
)

// inNamespace runs f in a new network namespace, and passes it a function that runs a shell script there. f runs in another goroutine,
// so it must not call t.Fatal.
func inNamespace(t *testing.T, f func(shell func(string) string)) {
	netns.Require(t)
	expectNoError(t, netns.New(t).Do(func() error {
		f(func(script string) string {
			out, err := exec.Command("sh", "-ec", script).CombinedOutput()
			if err != nil {
				t.Errorf("%s: %v\n%.3000s", script, err, out)
			}
			return string(out)
		})
		return nil
	}))
}

func expectNoError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Error(err)
	}
}

// serviceVariant returns four services: for IPv4 and IPv6, on one address and on the wildcard address. The bits of features select
// their settings. Bits 8, 32 and 64 apply only to the services on one address.
//
//	1   22 backends instead of 2
//	2   session affinity
//	4   restricted source ranges
//	8   served by a local process
//	16  UDP instead of TCP
//	32  direct server return
//	64  direct server return without any nodes
func serviceVariant(features int) map[forward.Key]*forward.Service {
	all := map[forward.Key]*forward.Service{}
	for i, address := range []string{"192.0.2.1:53", "0.0.0.0:53", "[2001:db8::1]:53", "[::]:53"} {
		s := &forward.Service{
			Key: forward.Key{Address: netip.MustParseAddrPort(address), Transport: []model.Transport{model.TCP, model.UDP}[features>>4&1]},
		}
		ip := netip.MustParseAddr([]string{"10.0.0.0", "fd00::"}[i/2])
		s.Local, s.Affinity = features&8 != 0 && i%2 == 0, time.Duration(features&2)*time.Minute
		if s.Restricted = features&4 != 0; s.Restricted {
			s.Sources = []netip.Prefix{netip.PrefixFrom(ip, 8+features%8)}
		}
		for range 2 + 20*(features&1) {
			ip = ip.Next()
			s.Peers = append(s.Peers, forward.Peer{Address: netip.AddrPortFrom(ip, 53), Weight: 1})
		}
		if features&96 != 0 && i%2 == 0 {
			s.Direct = &forward.Direct{}
			for _, p := range s.Peers[:len(s.Peers)*(features>>5&1)] {
				s.Direct.Nodes = append(s.Direct.Nodes, forward.Peer{Address: netip.AddrPortFrom(p.Address.Addr(), 0), Weight: 1})
			}
		}
		all[s.Key] = s
	}
	return all
}

// Applying a series of changes must leave the same rules as applying only the last state to an empty kernel. Each series starts as a
// new process, on top of the previous series' rules. nft must also be able to save the resulting rules and load them again.
func TestChangesEqualAFreshStart(t *testing.T) {
	needs.OrSkip(t, needs.Programs("nft"))
	inNamespace(t, func(shell func(string) string) {
		file, n := filepath.Join(t.TempDir(), "settings"), &Network{Pooled: []netip.Addr{netip.MustParseAddr("192.0.2.1")}, Returns: []Return{{}}}
		// applyAndList applies the variants in order, and returns the sorted words of the resulting rule set.
		applyAndList := func(variants ...int) []string {
			r, err := Open(file, func() {})
			if expectNoError(t, err); err != nil {
				return nil
			}
			defer r.Close()
			r.LimitEvents()
			for _, v := range variants {
				expectNoError(t, r.Apply(serviceVariant(v), n))
			}
			// Exclude this set from the comparison, because it deliberately keeps the addresses of earlier services.
			shell("nft flush set ip " + TableName + " " + keptSet + "; nft flush set ip6 " + TableName + " " + keptSet)
			return slices.Sorted(strings.FieldsSeq(shell("nft list ruleset")))
		}
		for _, variants := range [][]int{{0, 7, 6}, {4}, {6, 14}, {14, 2}, {22}, {22, 0}, {32, 39}, {39, 0}, {54}, {0, 64}, {0}} {
			changed := applyAndList(variants...)
			shell("nft flush ruleset")
			if !slices.Equal(changed, applyAndList(variants[len(variants)-1])) {
				t.Errorf("%v differs from a fresh start", variants)
			}
			shell(fmt.Sprintf("nft list ruleset >%s.nft; nft flush ruleset; nft -f %[1]s.nft", file))
		}
	})
}

// keptSet lists the addresses whose connections vip/drain may be draining. It must include the addresses in vip/drain's own table
// after a restart (192.0.2.2 and .3), and the configured VIP (.4). An address that a local process has served (.1) must stay in it
// afterwards.
func TestKeptAddressesOutliveTheirServices(t *testing.T) {
	needs.OrSkip(t, needs.Programs("nft"))
	inNamespace(t, func(shell func(string) string) {
		shell("nft 'add table ip headgate_flows; add set ip headgate_flows kept { type ipv4_addr; elements = { 192.0.2.2 }; }; " +
			"add map ip headgate_flows old_owner { type ipv4_addr : ipv4_addr; elements = { 192.0.2.3 : 10.0.0.1 }; }'")
		r, err := Open(filepath.Join(t.TempDir(), "settings"), func() {})
		if expectNoError(t, err); err != nil {
			return
		}
		defer r.Close()
		n := &Network{Pooled: []netip.Addr{lanAddress(1), lanAddress(2), lanAddress(3)}, VIPs: []netip.Addr{lanAddress(4)}}
		const local = 8
		for _, step := range []struct{ features, wantCount int }{{0, 3}, {local, 4}, {0, 4}} {
			expectNoError(t, r.Apply(serviceVariant(step.features), n))
			if got := shell("nft list set ip " + TableName + " " + keptSet); strings.Count(got, "192.0.2.") != step.wantCount {
				t.Errorf("variant %d: want %d addresses in %s", step.features, step.wantCount, got)
			}
		}
	})
}

// Before Linux 6.17, IPv6 forwarding can only be enabled globally. Doing so must not change the settings of the individual interfaces.
func TestForwardingIPv6LeavesInterfacesAlone(t *testing.T) {
	inNamespace(t, func(shell func(string) string) {
		const settings = "cd /proc/sys/net/ipv6/conf; grep . */forwarding */accept_ra"
		before, sysctls := shell("ip link add eth0 type veth peer eth1;"+settings), forwardingSysctls{conf: "ipv6/conf/"}
		links, err := net.Interfaces()
		expectNoError(t, err)
		scope := sysctls.neededScope(forwardingScope{}, links)
		for _, value := range []string{"1", "0"} {
			expectNoError(t, sysctls.set(scope, links, value))
			now := shell(settings)
			if now != strings.Replace(before, "all/forwarding:0", "all/forwarding:"+value, 1) || !sysctls.neededScope(scope, links).All {
				t.Errorf("forwarding %s:\n%s", value, now)
			}
		}
		if expectNoError(t, setSysctl("ipv6/conf/all/forwarding", "1")); sysctls.neededScope(scope, links).All {
			t.Error("forwarding is still restricted, although the administrator has enabled it")
		}
	})
}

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

// These bits select the settings of the services that serviceVariant returns.
const (
	withManyBackends = 1 << iota // 22 backends instead of 2
	withAffinity
	withSourceRanges
	withLocalProcess // a process on the host serves the port
	withUDP
	withDSR      // direct server return
	withEmptyDSR // direct server return without any nodes
)

// serviceVariant returns four services with the given features: for IPv4 and IPv6, on one address and on the wildcard address. The wildcard
// services never have a local process or direct server return.
func serviceVariant(features int) map[forward.Key]*forward.Service {
	all := map[forward.Key]*forward.Service{}
	for _, address := range []string{"192.0.2.1:53", "0.0.0.0:53", "[2001:db8::1]:53", "[::]:53"} {
		s := serviceWithFeatures(netip.MustParseAddrPort(address), features)
		all[s.Key] = s
	}
	return all
}

func serviceWithFeatures(address netip.AddrPort, features int) *forward.Service {
	has := func(feature int) bool { return features&feature != 0 }
	s := &forward.Service{Key: forward.Key{Address: address, Transport: model.TCP}}
	if has(withUDP) {
		s.Transport = model.UDP
	}
	if has(withAffinity) {
		s.AffinityTimeout = 2 * time.Minute
	}
	ip := netip.MustParseAddr("10.0.0.0")
	if address.Addr().Is6() {
		ip = netip.MustParseAddr("fd00::")
	}
	if has(withSourceRanges) {
		s.Restricted = true
		// Let the prefix length depend on the features, from /8 to /15, so that a change of the variant can also change the allowed range.
		prefixLength := 8 + features%8
		s.Sources = []netip.Prefix{netip.PrefixFrom(ip, prefixLength)}
	}
	backends := 2
	if has(withManyBackends) {
		backends = 22
	}
	for range backends {
		ip = ip.Next()
		s.Peers = append(s.Peers, forward.Peer{Address: netip.AddrPortFrom(ip, 53), Weight: 1})
	}
	s.Lingering = []netip.AddrPort{netip.AddrPortFrom(ip.Next(), 53)}
	if address.Addr().IsUnspecified() {
		return s
	}
	s.Local = has(withLocalProcess)
	if has(withDSR) || has(withEmptyDSR) {
		s.Direct = &forward.Direct{}
	}
	if has(withDSR) {
		if has(withUDP) {
			s.Direct.Lingering = []netip.Addr{ip.Next()}
		}
		for _, p := range s.Peers {
			s.Direct.Nodes = append(s.Direct.Nodes, forward.Peer{Address: netip.AddrPortFrom(p.Address.Addr(), 0), Weight: 1})
		}
	}
	return s
}

// Applying a series of changes must leave the same rules as applying only the last state to an empty kernel. nft must also be able to
// save the resulting rules and load them again.
//
// Each series opens a new Rules, as a restarted process would, and finds the rules of the previous series in the kernel. So even a series
// with only one variant tests a change.
func TestChangesEqualAFreshStart(t *testing.T) {
	needs.OrSkip(t, needs.Programs("nft"))
	inNamespace(t, func(shell func(string) string) {
		file := filepath.Join(t.TempDir(), "settings")
		// In this network, the service address 192.0.2.1 comes from an address pool. The empty ReplyPath says that all backends can send replies
		// to that address, so the rules may use it as the NAT source.
		network := &Network{Pooled: []netip.Addr{netip.MustParseAddr("192.0.2.1")}, ReplyPaths: []ReplyPath{{}}}
		// applyAndList applies the variants in order, and returns the sorted words of the resulting rule set.
		applyAndList := func(variants ...int) []string {
			rules, err := Open(file)
			if err != nil {
				t.Error(err)
				return nil
			}
			defer rules.Close()
			rules.LimitEvents() // Also cover the rules that filter connection tracking events.
			for _, v := range variants {
				expectNoError(t, rules.Apply(serviceVariant(v), network))
			}
			// Empty the nftables set drainableSet, which would spoil the comparison. It keeps the addresses of earlier services on purpose, as the
			// next test shows.
			shell("nft flush set ip " + TableName + " " + drainableSet + "; nft flush set ip6 " + TableName + " " + drainableSet)
			return slices.Sorted(strings.FieldsSeq(shell("nft list ruleset")))
		}
		const plain = 0
		const stickyAndRestricted = withAffinity | withSourceRanges
		for _, variants := range [][]int{
			{plain, stickyAndRestricted | withManyBackends, stickyAndRestricted},
			{withSourceRanges},
			{stickyAndRestricted, stickyAndRestricted | withLocalProcess},
			{stickyAndRestricted | withLocalProcess, withAffinity},
			{stickyAndRestricted | withUDP},
			{stickyAndRestricted | withUDP, plain},
			{withDSR, withDSR | stickyAndRestricted | withManyBackends},
			{withDSR | stickyAndRestricted | withManyBackends, plain},
			{withDSR | stickyAndRestricted | withUDP},
			{plain, withEmptyDSR},
			{plain},
		} {
			afterChanges := applyAndList(variants...)
			shell("nft flush ruleset")
			lastVariant := variants[len(variants)-1]
			afterFreshStart := applyAndList(lastVariant)
			if !slices.Equal(afterChanges, afterFreshStart) {
				t.Errorf("%v differs from a fresh start", variants)
			}
			// Save the rules and load them again. They stay in the kernel for the next series.
			shell(fmt.Sprintf("nft list ruleset >%s.nft; nft flush ruleset; nft -f %[1]s.nft", file))
		}
	})
}

// After an address has moved to another host, its old connections may still be served (drained). The nftables set drainableSet lists the
// addresses for which that can be the case. It must contain:
//   - 192.0.2.2 and .3, which a previous process has left in headgate_flows, the table for draining;
//   - 192.0.2.4, the configured VIP;
//   - 192.0.2.1 as soon as a local process has served it, and also after that has ended.
func TestDrainableAddressesOutliveTheirServices(t *testing.T) {
	needs.OrSkip(t, needs.Programs("nft"))
	inNamespace(t, func(shell func(string) string) {
		shell("nft 'add table ip headgate_flows; add set ip headgate_flows kept { type ipv4_addr; elements = { 192.0.2.2 }; }; " +
			"add element ip headgate_flows kept { 192.0.2.3 }'")
		r, err := Open(filepath.Join(t.TempDir(), "settings"))
		if err != nil {
			t.Error(err)
			return
		}
		defer r.Close()
		n := &Network{Pooled: []netip.Addr{lanAddress(1), lanAddress(2), lanAddress(3)}, VIPs: []netip.Addr{lanAddress(4)}}
		const plain = 0
		for _, step := range []struct{ features, wantCount int }{
			{features: plain, wantCount: 3},            // .2, .3 and .4
			{features: withLocalProcess, wantCount: 4}, // adds .1
			{features: plain, wantCount: 4},            // .1 must stay
		} {
			expectNoError(t, r.Apply(serviceVariant(step.features), n))
			if got := shell("nft list set ip " + TableName + " " + drainableSet); strings.Count(got, "192.0.2.") != step.wantCount {
				t.Errorf("variant %d: want %d addresses in %s", step.features, step.wantCount, got)
			}
		}
	})
}

// Before Linux 6.17, IPv6 forwarding can only be enabled globally. Doing so must not change the settings of the individual interfaces.
func TestForwardingIPv6LeavesInterfacesAlone(t *testing.T) {
	inNamespace(t, func(shell func(string) string) {
		const printSettings = "cd /proc/sys/net/ipv6/conf; grep . */forwarding */accept_ra"
		before := shell("ip link add eth0 type veth peer eth1;" + printSettings)
		sysctls := forwardingSysctls{folder: "ipv6/conf/"}
		links, err := net.Interfaces()
		expectNoError(t, err)
		// headgate must know whether it has enabled forwarding itself, or whether the administrator has.
		scope := sysctls.neededScope(forwardingScope{}, links)
		for _, value := range []string{"1", "0"} {
			expectNoError(t, sysctls.set(scope, links, value))
			after := shell(printSettings)
			if after != strings.Replace(before, "all/forwarding:0", "all/forwarding:"+value, 1) {
				t.Errorf("forwarding %s: want only all/forwarding to change, got:\n%s", value, after)
			}
			if !sysctls.neededScope(scope, links).All {
				t.Errorf("forwarding %s: want the global setting to stay under headgate's control", value)
			}
		}
		// The administrator enables forwarding. Unlike headgate's own change, that also enables it on each interface.
		expectNoError(t, setSysctl("ipv6/conf/all/forwarding", "1"))
		if sysctls.neededScope(scope, links).All {
			t.Error("forwarding is still restricted, although the administrator has enabled it")
		}
	})
}

package dsr

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"headgate/gateway/forward"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
	"headgate/vip/nat"
)

// This file tests direct server return (DSR) with two edge hosts, a and b. The numbers 50 to 53 identify Kubernetes nodes.
// dsrServices(nodes...) returns four services: TCP and UDP over IPv4, then TCP and UDP over IPv6.

// awaitObstacle waits until the host's reason for not using DSR contains text, for both IPv4 services.
// If text is empty, it waits until DSR is ready.
func awaitVerdict(t *testing.T, h *viplab.Host, text string) {
	t.Helper()
	product.Until(t, h.Name+" has the verdict "+text, func() bool {
		return !slices.ContainsFunc(ports()[:2], func(s forward.Service) bool {
			v := h.Daemon(t).Verdicts()[s.Key]
			return v.Ready != (text == "") || !strings.Contains(v.Obstacle, text)
		})
	})
}

// awaitPins waits until all hosts have the same pins in their kernels, and at least one for each service.
// A hash normally selects a flow's node. When the set of nodes changes, a pin keeps an existing flow on its old node.
func awaitPins(t *testing.T, hosts []*viplab.Host, services ...forward.Service) {
	t.Helper()
	settings := filepath.Join(t.TempDir(), "settings")
	read := func(h *viplab.Host) (pins []map[uint32]netip.Addr, err error) {
		err = h.Namespace.Do(func() error {
			rules, err := nat.Open(settings, func() {})
			if err != nil {
				return err
			}
			defer rules.Close()
			all, err := rules.DirectPorts()
			for _, s := range services {
				if p := all[s.Key]; p != nil && len(p.Nodes) > 0 {
					pins = append(pins, p.Nodes)
				}
			}
			return err
		})
		return pins, err
	}
	product.Eventually(t, func() error { // a read can fail while the host writes its rules
		first, err := read(hosts[0])
		if err != nil || len(first) != len(services) {
			return errors.Join(fmt.Errorf("%s has pins for %d of %d ports", hosts[0].Name, len(first), len(services)), err)
		}
		for _, h := range hosts[1:] {
			if pins, err := read(h); err != nil || !slices.EqualFunc(pins, first, maps.Equal) {
				return errors.Join(fmt.Errorf("%s has other pins than %s", h.Name, hosts[0].Name), err)
			}
		}
		return nil
	})
}

// awaitPath waits until new flows to all services use DSR if direct is true, and NAT otherwise.
func awaitPath(t *testing.T, l *viplab.Lab, direct bool) {
	t.Helper()
	product.Until(t, "the path has changed", func() bool {
		return !slices.ContainsFunc(connect(t, l.Client, 1, ports()...), func(f *viplab.Flow) bool { return seesClient(f) != direct })
	})
}

// steerClientTo sends the client's packets to the given host with a static neighbor entry, as an ECMP router might at any time.
func steer(t *testing.T, l *viplab.Lab, h *viplab.Host) {
	t.Helper()
	shell(t, l.Client, "for a in %s %s; do ip neighbour replace $a lladdr %s dev %s nud permanent; done", pool4, pool6,
		h.Namespace.HardwareAddr(t, viplab.Interface), viplab.Interface)
}

// startTwoHosts starts two edge hosts and four nodes. The timeouts are long, so that a busy machine does not cause a failover.
func start(t *testing.T, c viplab.Config) (l *viplab.Lab, a, b *viplab.Host, nodes map[int]*viplab.Pods) {
	t.Parallel()
	c.Binary, c.Hosts, c.Pool = headgate, []string{"a", "b"}, true
	l = viplab.New(t, c)
	for _, h := range l.Hosts {
		h.Settings = append(h.Settings, "nopreempt: true", "heartbeat: 100ms", "misses: 100", "proxyTimeout: 10s")
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("%s:\n%s", h.Name, h.Tail())
			}
		})
	}
	nodes = addNodes(t, l, 50, 51, 52, 53)
	l.Start(t)
	return l, l.Hosts[0], l.Hosts[1], nodes
}

func TestGroup(t *testing.T) {
	t.Parallel()
	netns.Require(t)
	product.LookAt(t, "vip")
	proxy := viplab.Assemble(t, headgate)
	t.Run("nodes change", func(t *testing.T) { nodesChange(t, proxy) })
	t.Run("all hosts serve", func(t *testing.T) { allServe(t, proxy) })
	t.Run("the path changes", func(t *testing.T) { pathChanges(t, proxy) })
	t.Run("the path is broken", func(t *testing.T) { pathIsBroken(t, proxy) })
}

// testNodesChange changes the set of nodes, and then moves the flows between the edge hosts. Every flow must stay on its node, even on
// a host that has never seen it. Only UDP flows of a removed node may move.
func nodesChange(t *testing.T, proxy *viplab.Proxy) {
	l, a, b, _ := start(t, viplab.Config{Proxy: proxy})
	l.Serve(t, changed(ports(50, 51), func(s *forward.Service) { s.Direct.Nodes[1].Weight = 3 })...)
	l.Gather(t, a)
	steer(t, l, a)
	awaitPath(t, l, true)
	flows := connect(t, l.Client, 100, ports()...)
	light := slices.DeleteFunc(slices.Clone(flows), func(f *viplab.Flow) bool { return nodeOf(f) != 50 })
	if n := len(light); n < 50 || n > 150 { // 100 of 400 are expected, give or take about six standard deviations
		t.Errorf("the node with a quarter of the pods has %d of %d flows", n, len(flows))
	}
	if all, err := a.Daemon(t).Figures(t.Context()); err != nil || all[ports()[0].Key].Active < 100 || all[ports()[1].Key].Connections < 100 {
		t.Errorf("the statistics miss flows: %+v, %v", all, err)
	}

	l.Serve(t, ports(51, 52, 53)...)
	awaitPins(t, l.Hosts, ports()...)
	flows = slices.DeleteFunc(flows, func(f *viplab.Flow) bool { return isUDP(f) && nodeOf(f) == 50 })
	stay(t, "the nodes have changed", flows)

	// Host b must keep its pins when its nftables rules are flushed, and when they are restored from a file.
	shell(t, b.Namespace, "nft list ruleset >%s/saved.nft; nft flush ruleset", b.Dir())
	awaitPins(t, l.Hosts, ports()...)
	shell(t, b.Namespace, "(echo flush ruleset; cat %s/saved.nft) >%[1]s/load.nft; nft -f %[1]s/load.nft", b.Dir())
	awaitPins(t, l.Hosts, ports()...)
	steer(t, l, b)
	stay(t, "another host gets the packets", flows)

	// Host a dies. It later comes back with empty kernel rules, and must fetch the pins from host b.
	a.KillBoth(t)
	stay(t, "the owner has died", flows)
	b.StopVIP(t)
	stay(t, "no VIP process runs", flows)
	b.StartVIP(t)
	stay(t, "the VIP process has restarted", flows)
	shell(t, a.Namespace, "nft flush ruleset")
	a.StartVIP(t)
	awaitPins(t, l.Hosts, ports()...)
	steer(t, l, a)
	stay(t, "a host has joined", flows)
}

// testSwitchBetweenNATAndDSR checks that DSR starts only when all hosts are ready for it, and stops if one host reports an obstacle.
// Open connections must keep the mode in which they began.
func pathChanges(t *testing.T, proxy *viplab.Proxy) {
	l, a, b, nodes := start(t, viplab.Config{Proxy: proxy})
	translated := changed(ports(50, 51), func(s *forward.Service) { s.Direct = nil })
	l.Serve(t, translated...)
	l.Gather(t, a)
	a.Daemon(t).Set(t.Context(), viplab.Desire(ports(50, 51)...))
	old := connect(t, l.Client, 5, ports()...)
	if slices.ContainsFunc(old, seesClient) || len(a.Daemon(t).Verdicts()) > 0 && a.Daemon(t).Verdicts()[ports()[0].Key].Ready {
		t.Fatal("host a uses DSR before host b is configured for it")
	}

	l.Serve(t, ports(50, 51)...)
	awaitVerdict(t, a, "")
	awaitPath(t, l, true)
	stay(t, "direct return has begun", old)
	flows := slices.DeleteFunc(connect(t, l.Client, 10, ports()...), isUDP)

	l.Serve(t, translated...)
	awaitPath(t, l, false)
	stay(t, "direct return has ended", slices.Concat(old, flows))
	awaitPins(t, l.Hosts, ports()[0], ports()[2])
	product.Until(t, "the host without connections knows that the port is in use", func() bool {
		return b.Daemon(t).Verdicts()[ports()[0].Key].InUse
	})
	steer(t, l, b)
	stay(t, "another host gets the packets", flows)
	steer(t, l, a)

	// Only host b has an obstacle, a node in another subnet. Host a must report it too.
	a.Daemon(t).Set(t.Context(), viplab.Desire(changed(ports(50, 51), func(s *forward.Service) { s.Direct.On = false })...))
	b.Daemon(t).Set(t.Context(), viplab.Desire(changed(ports(50)[:2],
		func(s *forward.Service) { s.Direct.Nodes[0].Address = netip.MustParseAddrPort("198.51.100.7:0") })...))
	awaitVerdict(t, a, "the node 198.51.100.7 is in another subnet than edge host b")

	// Simulate kube-proxy in IPVS mode without strictARP: the node replies to ARP requests for Service addresses, which rules DSR out.
	clusterIP := netip.MustParseAddr("10.96.0.1")
	ipvs := func() []forward.Service {
		return changed(ports(50, 51), func(s *forward.Service) { s.Direct.ClusterIP = clusterIP })
	}
	nodes[51].Namespace.AddAddress(t, "lo", netip.PrefixFrom(clusterIP, 32))
	nodes[51].Namespace.Sysctl(t, "net/ipv4/conf/all/arp_ignore", "0")
	l.Serve(t, ipvs()...)
	awaitVerdict(t, a, "set ipvs.strictARP")
	awaitPath(t, l, false)
	nodes[51].Namespace.Sysctl(t, "net/ipv4/conf/all/arp_ignore", "1")
	clusterIP = clusterIP.Next() // a new ClusterIP is probed immediately, so the test need not wait
	nodes[51].Namespace.AddAddress(t, "lo", netip.PrefixFrom(clusterIP, 32))
	l.Serve(t, ipvs()...)
	awaitVerdict(t, a, "")
	awaitPath(t, l, true)
}

// testActiveActive lets a BGP router spread the flows over both hosts. When one host dies, its flows must continue through the other.
func allServe(t *testing.T, proxy *viplab.Proxy) {
	l, a, _, _ := start(t, viplab.Config{Proxy: proxy, Router: viplab.BIRD, PeerSettings: "holdTime: 90s"})
	awaitHops := func(n int) {
		product.Until(t, "the router has its next hops", func() bool {
			return len(l.Router.NextHops(t, pool4)) == n && len(l.Router.NextHops(t, pool6)) == n
		})
	}
	l.Serve(t, ports(50, 51)...)
	awaitHops(2)
	for _, h := range l.Hosts {
		awaitVerdict(t, h, "")
	}
	var flows []*viplab.Flow
	product.Until(t, "both hosts have direct return", func() bool {
		flows = connect(t, l.Client, 120, ports()...)
		return !slices.ContainsFunc(flows, func(f *viplab.Flow) bool { return !seesClient(f) })
	})
	flows = slices.DeleteFunc(flows, func(f *viplab.Flow) bool { return isUDP(f) && nodeOf(f) == 50 })
	a.Daemon(t).Set(t.Context(), viplab.Desire(ports(51, 52, 53)...)) // update only host a first, so that the pins must come from it
	awaitPins(t, l.Hosts, ports()...)
	l.Serve(t, ports(51, 52, 53)...)
	stay(t, "the nodes have changed", flows)
	a.KillBoth(t)
	awaitHops(1)
	stay(t, "a host has died", flows)
}

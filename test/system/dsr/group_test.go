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

const (
	viaDSR = true
	viaNAT = false
)

// noObstacle makes awaitObstacle wait until DSR is ready.
const noObstacle = ""

func awaitObstacle(t *testing.T, h *viplab.Host, text string) {
	t.Helper()
	wantReady := text == noObstacle
	product.Until(t, h.Name+" has the verdict "+text, func() bool {
		ipv4Services := dsrServices()[:2]
		for _, s := range ipv4Services {
			verdict := h.Daemon(t).Verdicts()[s.Key]
			if verdict.Ready != wantReady || !strings.Contains(verdict.Obstacle, text) {
				return false
			}
		}
		return true
	})
}

// awaitPins waits until all hosts have the same pins in their kernels, and at least one for each service.
//
// A hash normally selects a flow's node, so a change of the set of nodes would send open flows elsewhere. A "pin" is an entry that
// overrides this choice, and keeps a flow on its node.
func awaitPins(t *testing.T, hosts []*viplab.Host, services ...forward.Service) {
	t.Helper()
	settings := filepath.Join(t.TempDir(), "settings")
	// readPins reads the pins from the host's nftables rules. For each service that has pins, it returns a map from flow hash to node.
	readPins := func(h *viplab.Host) (pins []map[uint32]netip.Addr, err error) {
		err = h.Namespace.Do(func() error {
			rules, err := nat.Open(settings)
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
		pinsOfFirstHost, err := readPins(hosts[0])
		if err != nil || len(pinsOfFirstHost) != len(services) {
			return errors.Join(fmt.Errorf("%s has pins for %d of %d ports", hosts[0].Name, len(pinsOfFirstHost), len(services)), err)
		}
		for _, h := range hosts[1:] {
			if pins, err := readPins(h); err != nil || !slices.EqualFunc(pins, pinsOfFirstHost, maps.Equal) {
				return errors.Join(fmt.Errorf("%s has other pins than %s", h.Name, hosts[0].Name), err)
			}
		}
		return nil
	})
}

func awaitPath(t *testing.T, lab *viplab.Lab, wantDSR bool) {
	t.Helper()
	product.Until(t, "the path has changed", func() bool {
		for _, f := range openFlows(t, lab.Client, 1, dsrServices()...) {
			if podSeesClient(f) != wantDSR { // only DSR preserves the client's address
				return false
			}
		}
		return true
	})
}

// steerClientTo sends the client's packets to the given host with a static neighbor entry, as an ECMP router might at any time.
func steerClientTo(t *testing.T, lab *viplab.Lab, h *viplab.Host) {
	t.Helper()
	shell(t, lab.Client, "for a in %s %s; do ip neighbour replace $a lladdr %s dev %s nud permanent; done", serviceIPv4, serviceIPv6,
		h.Namespace.HardwareAddr(t, viplab.Interface), viplab.Interface)
}

// startTwoHosts starts two edge hosts and four nodes. The timeouts are long, so that a busy machine does not cause a failover.
func startTwoHosts(t *testing.T, config viplab.Config) (lab *viplab.Lab, a, b *viplab.Host, nodes map[int]*viplab.Pods) {
	t.Parallel()
	config.Binary = headgateBinary
	config.Hosts = []string{"a", "b"}
	config.Pool = true
	lab = viplab.New(t, config)
	for _, h := range lab.Hosts {
		h.Settings = append(h.Settings, "nopreempt: true", "heartbeat: 100ms", "misses: 100", "proxyTimeout: 10s")
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("%s:\n%s", h.Name, h.Tail())
			}
		})
	}
	nodes = addNodes(t, lab, 50, 51, 52, 53)
	lab.Start(t)
	return lab, lab.Hosts[0], lab.Hosts[1], nodes
}

func TestGroup(t *testing.T) {
	t.Parallel()
	netns.Require(t)
	product.DependOnSources(t, "vip")
	proxy := viplab.GenerateProxy(t, headgateBinary)
	t.Run("nodes change", func(t *testing.T) { testNodesChange(t, proxy) })
	t.Run("all hosts serve", func(t *testing.T) { testActiveActive(t, proxy) })
	t.Run("the path changes", func(t *testing.T) { testSwitchBetweenNATAndDSR(t, proxy) })
	t.Run("the nodes lag behind", func(t *testing.T) { testNodesLagBehindTheStatus(t, proxy) })
	t.Run("a pod terminates", func(t *testing.T) { testTerminatingPod(t, proxy) })
	t.Run("the path is broken", func(t *testing.T) { testBrokenDSRPath(t, proxy) })
}

// testNodesChange changes the set of nodes, and then moves the flows between the edge hosts. Every flow must stay on its node, even on
// a host that has never seen it. Only UDP flows of a removed node may move.
func testNodesChange(t *testing.T, proxy *viplab.Proxy) {
	lab, a, b, _ := startTwoHosts(t, viplab.Config{Proxy: proxy})
	// The second node, 51, gets three times the weight of node 50. So a quarter of the flows should go to node 50.
	lab.Serve(t, modifyEach(dsrServices(50, 51), func(s *forward.Service) { s.Direct.Nodes[1].Weight = 3 })...)
	lab.MoveAllVIPs(t, a)
	steerClientTo(t, lab, a)
	awaitPath(t, lab, viaDSR)
	flows := openFlows(t, lab.Client, 100, dsrServices()...)
	onNode50 := slices.DeleteFunc(slices.Clone(flows), func(f *viplab.Flow) bool { return nodeOf(f) != 50 })
	if n := len(onNode50); n < 50 || n > 150 { // 100 of 400 are expected, give or take about six standard deviations
		t.Errorf("the node with a quarter of the pods has %d of %d flows", n, len(flows))
	}
	stats, err := a.Daemon(t).FetchStats(t.Context())
	product.Must(t, err)
	tcpIPv4, udpIPv4 := dsrServices()[0], dsrServices()[1]
	if tcp := stats[tcpIPv4.Key]; tcp.Active < 100 {
		t.Errorf("TCP statistics: %+v, want at least 100 active flows", tcp)
	}
	if udp := stats[udpIPv4.Key]; udp.TotalConnections < 100 {
		t.Errorf("UDP statistics: %+v, want at least 100 connections", udp)
	}

	lab.Serve(t, dsrServices(51, 52, 53)...)
	awaitPins(t, lab.Hosts, dsrServices()...)
	flows = slices.DeleteFunc(flows, func(f *viplab.Flow) bool { return isUDP(f) && nodeOf(f) == 50 })
	requireFlowsIntact(t, "the nodes have changed", flows)

	// Host b must keep its pins when its nftables rules are flushed, and when they are restored from a file.
	shell(t, b.Namespace, "nft list ruleset >%s/saved.nft; nft flush ruleset", b.Dir())
	awaitPins(t, lab.Hosts, dsrServices()...)
	shell(t, b.Namespace, "(echo flush ruleset; cat %s/saved.nft) >%[1]s/load.nft; nft -f %[1]s/load.nft", b.Dir())
	awaitPins(t, lab.Hosts, dsrServices()...)
	steerClientTo(t, lab, b)
	requireFlowsIntact(t, "another host gets the packets", flows)

	// Host a dies. The flows go through host b, and must also survive a restart of its VIP process. Then host a comes back with empty kernel
	// rules, and must fetch the pins from host b.
	a.KillVIPAndProxy(t)
	requireFlowsIntact(t, "the owner has died", flows)
	b.StopVIP(t)
	requireFlowsIntact(t, "no VIP process runs", flows)
	b.StartVIP(t)
	requireFlowsIntact(t, "the VIP process has restarted", flows)
	shell(t, a.Namespace, "nft flush ruleset")
	a.StartVIP(t)
	awaitPins(t, lab.Hosts, dsrServices()...)
	steerClientTo(t, lab, a)
	requireFlowsIntact(t, "a host has joined", flows)
}

// testSwitchBetweenNATAndDSR checks that DSR starts only when all hosts are ready for it, and stops if one host reports an obstacle.
// Open connections must keep the mode in which they began.
func testSwitchBetweenNATAndDSR(t *testing.T, proxy *viplab.Proxy) {
	lab, a, b, nodes := startTwoHosts(t, viplab.Config{Proxy: proxy})
	natServices := modifyEach(dsrServices(50, 51), func(s *forward.Service) { s.Direct = nil })
	lab.Serve(t, natServices...)
	lab.MoveAllVIPs(t, a)
	a.Daemon(t).Set(t.Context(), viplab.DesiredState(dsrServices(50, 51)...))
	natFlows := openFlows(t, lab.Client, 5, dsrServices()...)
	tcpIPv4, tcpIPv6 := dsrServices()[0], dsrServices()[2]
	if slices.ContainsFunc(natFlows, podSeesClient) || a.Daemon(t).Verdicts()[tcpIPv4.Key].Ready {
		t.Fatal("host a uses DSR before host b is configured for it")
	}

	lab.Serve(t, dsrServices(50, 51)...)
	awaitObstacle(t, a, noObstacle)
	awaitPath(t, lab, viaDSR)
	requireFlowsIntact(t, "direct server return has begun", natFlows)
	dsrFlows := slices.DeleteFunc(openFlows(t, lab.Client, 10, dsrServices()...), isUDP)

	// Go back to NAT. The TCP connections that began with DSR must survive too.
	lab.Serve(t, natServices...)
	awaitPath(t, lab, viaNAT)
	requireFlowsIntact(t, "direct server return has ended", slices.Concat(natFlows, dsrFlows))
	awaitPins(t, lab.Hosts, tcpIPv4, tcpIPv6) // the open DSR connections are pinned to their nodes
	// InUse means that DSR connections may still be open. Host b has none itself, but must learn about those of host a.
	product.Until(t, "the host without connections knows that the port is in use", func() bool {
		return b.Daemon(t).Verdicts()[tcpIPv4.Key].InUse
	})
	steerClientTo(t, lab, b)
	requireFlowsIntact(t, "another host gets the packets", dsrFlows)
	steerClientTo(t, lab, a)

	// A host must also report the obstacle of another host. Host a gets nodes that it can reach. With Direct.On set to false, it only tests
	// whether DSR is possible, and does not use it.
	servicesOfA := modifyEach(dsrServices(50, 51), func(s *forward.Service) { s.Direct.On = false })
	a.Daemon(t).Set(t.Context(), viplab.DesiredState(servicesOfA...))
	// Host b gets a node in another subnet, to which DSR cannot deliver packets.
	remoteNode := netip.MustParseAddrPort("198.51.100.7:0")
	ipv4Services := dsrServices(50)[:2]
	servicesOfB := modifyEach(ipv4Services, func(s *forward.Service) { s.Direct.Nodes[0].Address = remoteNode })
	b.Daemon(t).Set(t.Context(), viplab.DesiredState(servicesOfB...))
	awaitObstacle(t, a, "the node 198.51.100.7 is in another subnet than edge host b")

	// Simulate kube-proxy in IPVS mode without strictARP: the node replies to ARP requests for Service addresses, which rules DSR out.
	clusterIP := netip.MustParseAddr("10.96.0.1")
	// headgate detects such a node by sending an ARP request for a service's ClusterIP.
	servicesWithClusterIP := func(ip netip.Addr) []forward.Service {
		return modifyEach(dsrServices(50, 51), func(s *forward.Service) { s.Direct.ClusterIP = ip })
	}
	nodes[51].Namespace.AddAddress(t, "lo", netip.PrefixFrom(clusterIP, 32))
	nodes[51].Namespace.Sysctl(t, "net/ipv4/conf/all/arp_ignore", "0")
	lab.Serve(t, servicesWithClusterIP(clusterIP)...)
	awaitObstacle(t, a, "set ipvs.strictARP")
	awaitPath(t, lab, viaNAT)
	// Turn strictARP on.
	nodes[51].Namespace.Sysctl(t, "net/ipv4/conf/all/arp_ignore", "1")
	clusterIP = clusterIP.Next() // a new ClusterIP is probed immediately, so the test need not wait
	nodes[51].Namespace.AddAddress(t, "lo", netip.PrefixFrom(clusterIP, 32))
	lab.Serve(t, servicesWithClusterIP(clusterIP)...)
	awaitObstacle(t, a, noObstacle)
	awaitPath(t, lab, viaDSR)
}

// testActiveActive lets a BGP router spread the flows over both hosts. When one host dies, its flows must continue through the other.
func testActiveActive(t *testing.T, proxy *viplab.Proxy) {
	lab, a, _, _ := startTwoHosts(t, viplab.Config{Proxy: proxy, Router: viplab.BIRD, PeerSettings: "holdTime: 90s"})
	awaitHops := func(n int) {
		product.Until(t, "the router has its next hops", func() bool {
			return len(lab.Router.NextHops(t, serviceIPv4)) == n && len(lab.Router.NextHops(t, serviceIPv6)) == n
		})
	}
	lab.Serve(t, dsrServices(50, 51)...)
	awaitHops(2)
	for _, h := range lab.Hosts {
		awaitObstacle(t, h, noObstacle)
	}
	var flows []*viplab.Flow
	product.Until(t, "both hosts have direct server return", func() bool {
		flows = openFlows(t, lab.Client, 120, dsrServices()...)
		return !slices.ContainsFunc(flows, func(f *viplab.Flow) bool { return !podSeesClient(f) })
	})
	// Node 50 is about to be removed, and its UDP flows may then move.
	flows = slices.DeleteFunc(flows, func(f *viplab.Flow) bool { return isUDP(f) && nodeOf(f) == 50 })
	// Update only host a first, so that the pins must come from it.
	a.Daemon(t).Set(t.Context(), viplab.DesiredState(dsrServices(51, 52, 53)...))
	awaitPins(t, lab.Hosts, dsrServices()...)
	lab.Serve(t, dsrServices(51, 52, 53)...)
	requireFlowsIntact(t, "the nodes have changed", flows)
	a.KillVIPAndProxy(t)
	awaitHops(1)
	requireFlowsIntact(t, "a host has died", flows)
}

package dsr

import (
	"context"
	"net/netip"
	"slices"
	"testing"
	"time"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
)

// testNodesLagBehindTheStatus opens connections while the node acts on the previous ipMode, as kube-proxy does for a moment.
func testNodesLagBehindTheStatus(t *testing.T, proxy *viplab.Proxy) {
	lab, a, _, nodes := startTwoHosts(t, viplab.Config{Proxy: proxy})
	node := nodes[50].Namespace
	serve := func(change func(*forward.Service)) { lab.Serve(t, modifyEach(dsrServices(50), change)...) }
	keepConnecting := func() {
		const lag = time.Second
		for end := time.Now().Add(lag); time.Now().Before(end); time.Sleep(lag / 25) { // The rate is the test's input.
			for _, s := range dsrServices() {
				ctx, cancel := context.WithTimeout(t.Context(), 8*time.Second)
				flow, err := viplab.Dial(ctx, lab.Client, netip.AddrPort{}, s.Key)
				cancel()
				product.Must(t, err)
				product.Must(t, flow.Close())
			}
		}
	}
	dropOnNode := func(field string) {
		shell(t, node, `nft 'add table inet lag; add chain inet lag in { type filter hook prerouting priority raw; }
			add rule inet lag in ip %[1]s %[2]s drop; add rule inet lag in ip6 %[1]s %[3]s meta l4proto { tcp, udp } drop'`,
			field, serviceIPv4, serviceIPv6)
	}
	catchUp := func() { shell(t, node, "nft delete table inet lag") }

	dropOnNode("daddr")
	serve(func(s *forward.Service) { s.Direct.On = false })
	lab.MoveAllVIPs(t, a)
	awaitObstacle(t, a, noObstacle)
	serve(func(*forward.Service) {})
	keepConnecting()
	catchUp()
	awaitPath(t, lab, viaDSR)

	// In IPVS mode, a node drops packets from the Service's address for as long as it has that address itself.
	dropOnNode("saddr")
	serve(func(s *forward.Service) { s.Direct, s.Masquerade = nil, true })
	keepConnecting()
	serve(func(s *forward.Service) { s.Direct = nil })
	keepConnecting()
	catchUp()
	product.Until(t, "pods see the Service's address again", func() bool {
		return openFlows(t, lab.Client, 1, dsrServices()[0])[0].Source.Addr() == serviceIPv4
	})
}

// testTerminatingPod checks that UDP flows stay with such a pod, also on a host that has never seen them, until the pod is gone.
func testTerminatingPod(t *testing.T, proxy *viplab.Proxy) {
	lab, a, b, _ := startTwoHosts(t, viplab.Config{Proxy: proxy})
	udpServices := func(nodes ...int) []forward.Service {
		return slices.DeleteFunc(dsrServices(nodes...), func(s forward.Service) bool { return s.Transport != model.UDP })
	}
	isOnOldNode := func(f *viplab.Flow) bool { return nodeOf(f) == 50 }
	lab.Serve(t, dsrServices(50)...)
	lab.MoveAllVIPs(t, a)
	steerClientTo(t, lab, a)
	awaitPath(t, lab, viaDSR)
	flows := openFlows(t, lab.Client, 10, udpServices()...)

	lab.Serve(t, modifyEach(udpServices(51), func(s *forward.Service) {
		s.Direct.Lingering = []netip.Addr{viplab.Address6(50)}
		if s.Address.Addr().Is4() {
			s.Direct.Lingering[0] = viplab.Address4(50)
		}
	})...)
	requireFlowsIntact(t, "the pod is terminating", flows)
	if slices.ContainsFunc(openFlows(t, lab.Client, 10, udpServices()...), isOnOldNode) {
		t.Error("the terminating pod gets a new flow")
	}
	awaitPins(t, lab.Hosts, udpServices()...)
	steerClientTo(t, lab, b)
	requireFlowsIntact(t, "another host gets the packets", flows)

	lab.Serve(t, udpServices(51)...)
	for _, f := range flows {
		if err := f.RoundTrip(t.Context()); err != nil || isOnOldNode(f) {
			t.Fatalf("a flow stays with the removed pod %s (%v)", f.Pod, err)
		}
	}
}

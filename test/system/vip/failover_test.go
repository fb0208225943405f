package vip

import (
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
)

// This file tests the failover of TCP and UDP Services, which listen on virtual IP addresses (VIPs).
//
// Numbers such as 50 (a pod) and 201 (a client) are the last parts of addresses.

// testServiceFailover checks that flows survive planned moves of the VIPs, the death of a host, and a stop of the VIP process.
//
// A flow must survive because the new owner has a copy of its connection tracking entry. The test makes sure that the new owner cannot
// simply recreate that entry:
//   - Several clients use the same source port, so the new owner cannot guess how the port was translated.
//   - The TCP pods are removed from their Services, so the new owner cannot pick the same pod again.
//   - After each event, the pod sends first, so no packet from the client can create a new entry.
func testServiceFailover(t *testing.T, proxy *viplab.Proxy) {
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web(""), Pool: true})
	a, b := lab.Hosts[0], lab.Hosts[1]
	pods := lab.NewPods(t, 50, 51, 52)
	for _, h := range lab.Hosts {
		h.Settings = append(h.Settings, "nopreempt: true", "misses: 20")
	}
	for n := range 4 {
		viplab.AddAddresses(t, lab.Client, 201+n)
	}
	lab.Start(t)

	localService := viplab.Service(model.TCP, pool4, 993)
	localService.Local = true
	udpPods := []int{50, 51}
	applyServices := func(tcpPods ...int) {
		services := slices.Concat(tcpAndUDPServices(pool4, pool6, 80, udpPods...),
			tcpAndUDPServices(netip.IPv4Unspecified(), netip.IPv6Unspecified(), 5000, udpPods...))
		for i, s := range services {
			if s.Transport == model.TCP {
				services[i] = viplab.Service(model.TCP, s.Address.Addr(), s.Address.Port(), tcpPods...)
			}
		}
		lab.Serve(t, append(services, localService)...)
	}
	var flows []*viplab.Flow
	sourcePort := uint16(20000)
	// For one Service, all clients use the same source port.
	openMoreFlows := func() {
		for _, s := range slices.Concat(tcpAndUDPServices(pool4, pool6, 80), tcpAndUDPServices(viplab.Web4(), viplab.Web6(), 5000)) {
			sourcePort++
			for n := range 4 {
				from := viplab.Address6(201 + n)
				if s.Address.Addr().Is4() {
					from = viplab.Address4(201 + n)
				}
				flows = append(flows, connect(t, lab.Client, netip.AddrPortFrom(from, sourcePort), s))
			}
		}
	}
	awaitCopied := func() {
		t.Helper()
		netns.Eventually(t, viplab.WaitTimeout, "both hosts know all flows", func() bool {
			return a.CountTracked(t, flows)+b.CountTracked(t, flows) == 2*len(flows)
		})
	}
	checkFlowsAfter := func(event string) {
		t.Helper()
		pods.Push(event)
		for _, f := range flows {
			if err := f.CheckSurvived(t.Context(), pods, event); err != nil {
				t.Fatalf("%s: %v", event, err)
			}
		}
		openMoreFlows()
	}

	applyServices(50, 51)
	lab.MoveAllVIPs(t, a)
	openMoreFlows()
	applyServices(52)
	for _, h := range lab.Hosts {
		localProcess := &viplab.Pods{Namespace: h.Namespace} // the pods' test server, but running on the edge host itself
		localProcess.Listen(t, localService.Address)
	}

	// Move the VIPs to b and back. Connections to a process on the previous owner must survive too.
	var localFlows []*viplab.Flow
	for _, newOwner := range []*viplab.Host{b, a} {
		awaitCopied()
		localFlows = append(localFlows, connect(t, lab.Client, anySource, localService))
		lab.MoveAllVIPs(t, newOwner)
		checkFlowsAfter("moved-to-" + newOwner.Name)
		for _, f := range localFlows {
			if err := f.RoundTrip(t.Context()); err != nil {
				t.Fatalf("a connection to a process, after the move to %s: %v", newOwner.Name, err)
			}
		}
	}

	// When a connection through host a is closed, host b must delete its copy of the entry.
	awaitCopied()
	_ = flows[0].Close()
	netns.Eventually(t, viplab.WaitTimeout, "the copy of a closed connection is deleted", func() bool {
		return b.CountTracked(t, flows[:1]) == 0
	})
	flows = flows[1:]

	lab.LAN.Unplug(t, a.Namespace, viplab.Interface)
	a.KillVIP(t)
	checkFlowsAfter("died")

	// Host a returns as after a reboot, with empty connection tracking. It must get all entries from b, and take over when b stops.
	a.Cleanup(t)
	a.ForgetFlows(t)
	lab.LAN.Plug(t, a.Namespace, viplab.Interface)
	a.StartVIP(t)
	lab.MoveAllVIPs(t, b) // b has the VIPs already, so this only waits until it copies its entries to a
	awaitCopied()
	netns.Eventually(t, viplab.WaitTimeout, "a could take all VIPs", func() bool { return len(a.Status(t).Degraded) == 0 })
	b.StopVIP(t)
	checkFlowsAfter("stopped")
}

// testServiceAffinityWithThreeHosts kills the active host twice in a row. Open flows and session affinity must survive both failovers.
// The clients are bound to pod 50 before the other pods are added, so their new flows must still reach that pod.
func testServiceAffinityWithThreeHosts(t *testing.T, proxy *viplab.Proxy) {
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b", "c"}, Pool: true})
	pods := lab.NewPods(t, 50, 51, 52)
	for i, h := range lab.Hosts {
		h.Settings = append(h.Settings, "nopreempt: true", "misses: 20", fmt.Sprint("priority: ", 150-i))
	}
	const clients = 6
	for n := range clients {
		viplab.AddAddresses(t, lab.Client, 201+n)
	}
	lab.Start(t)
	var services []forward.Service
	applyServices := func(podNumbers ...int) {
		services = tcpAndUDPServices(pool4, pool6, 5000, podNumbers...)
		for i := range services {
			services[i].AffinityTimeout = time.Hour
		}
		lab.Serve(t, services...)
	}
	var flows []*viplab.Flow
	openMoreFlows := func() {
		for _, s := range services {
			address := viplab.Address6
			if s.Address.Addr().Is4() {
				address = viplab.Address4
			}
			for n := range clients {
				unusedPort := uint16(20000 + len(flows))
				f := connect(t, lab.Client, netip.AddrPortFrom(address(201+n), unusedPort), s)
				flows = append(flows, f)
				if f.Pod.Addr() != address(50) {
					t.Fatalf("%s leads %s to %s", s.Key, f.LocalAddr(), f.Pod)
				}
			}
		}
	}
	applyServices(50)
	lab.MoveAllVIPs(t, lab.Hosts[0])
	openMoreFlows()
	applyServices(50, 51, 52)
	// Session affinity binds each client to one pod per Service. Each binding has two entries in nftables maps: the pod's address, and its
	// port. nft prints each entry with the word "expires".
	wantMapEntries := 2 * clients * len(services)
	for i, owner := range lab.Hosts[:2] {
		survivors := lab.Hosts[i+1:]
		for _, h := range survivors {
			netns.Eventually(t, viplab.WaitTimeout, h.Name+" knows all flows and bindings", func() bool {
				return h.CountTracked(t, flows) == len(flows) &&
					strings.Count(shell(t, h.Namespace, "nft list ruleset"), " expires ") == wantMapEntries
			})
		}
		lab.LAN.Unplug(t, owner.Namespace, viplab.Interface)
		owner.KillVIP(t)
		pods.Push(owner.Name)
		for _, f := range flows {
			if err := f.CheckSurvived(t.Context(), pods, owner.Name); err != nil {
				t.Fatalf("after the death of %s: %v", owner.Name, err)
			}
		}
		openMoreFlows()
	}
}

// testServiceWithoutCopy deletes the tracking entry of an open connection, as if the entry had not been copied before a failover. The host
// picks pods by a hash, so with unchanged pods it picks the same one again, and the connection must survive. That is not guaranteed in
// general, so the host's status must count the connection in the field Uncopied.
func testServiceWithoutCopy(t *testing.T, proxy *viplab.Proxy) {
	lab, h := startSingleHost(t, proxy)
	s := viplab.Service(model.TCP, pool4, 5000, 50, 51, 52)
	lab.Serve(t, s)
	lab.AwaitSettled(t)
	f := connect(t, lab.Client, anySource, s)
	if n := h.Status(t).Services.Uncopied; n != 0 {
		t.Errorf("%d connections arrived without a copy, want none so far", n)
	}
	h.ForgetFlows(t)
	if err := f.RoundTrip(t.Context()); err != nil {
		t.Fatal(err)
	}
	netns.Eventually(t, viplab.WaitTimeout, "the connection is counted", func() bool { return h.Status(t).Services.Uncopied > 0 })
}

// A host that has missed the handshake takes the acknowledgments of large bursts for invalid. Its kernel then gives the entry the timeout
// for unacknowledged data, which would end the connection after five idle minutes.
func testConnectionMayBeIdleAfterAMove(t *testing.T, proxy *viplab.Proxy) {
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, Pool: true})
	pods := lab.NewPods(t, 50)
	for _, h := range lab.Hosts {
		h.Settings = append(h.Settings, "nopreempt: true", "misses: 20")
	}
	lab.Start(t)
	service := viplab.Service(model.TCP, pool4, 5000, 50)
	lab.Serve(t, service)
	lab.MoveAllVIPs(t, lab.Hosts[0])
	var flows []*viplab.Flow
	for range 10 {
		flow := connect(t, lab.Client, anySource, service)
		product.Must(t, flow.SetReadDeadline(time.Time{}))
		go io.Copy(io.Discard, flow.Conn) //nolint:errcheck // it ends when the flow is closed
		flows = append(flows, flow)
	}
	owner := lab.Hosts[1]
	// A shorter timeout looks as if the first idle minute were over, and saves the test that time.
	owner.Namespace.Sysctl(t, "net/netfilter/nf_conntrack_tcp_timeout_unacknowledged", "200")
	netns.Eventually(t, viplab.WaitTimeout, "the flows are copied", func() bool { return owner.CountTracked(t, flows) == len(flows) })

	var sending sync.WaitGroup
	for _, flow := range flows {
		sending.Go(func() {
			for burst, end := strings.Repeat("x", 512<<10), time.Now().Add(time.Second); time.Now().Before(end); {
				pods.PushTo(flow, burst)
			}
		})
	}
	lab.MoveAllVIPs(t, owner)
	sending.Wait()

	netns.Eventually(t, viplab.WaitTimeout, "all entries last for days", func() bool {
		return !slices.ContainsFunc(flows, func(f *viplab.Flow) bool { return owner.TimeLeft(t, f) < 48*time.Hour })
	})
}

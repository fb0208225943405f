package vip

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/test/kit/netns"
	"headgate/test/kit/viplab"
	"headgate/vip/speaker"
)

// These scenarios use the default timers, so the VIP moves during a fault. No connection may be lost, whether it has begun before the fault
// or during it.

// shortFault leaves a busy machine some room below the 2.5 s that headgate promises.
const shortFault = 1500 * time.Millisecond

// A fault injects itself into a host, and returns its repair.
type fault func(t *testing.T, lab *failoverLab, h *viplab.Host) (repair func())

func cutOff(t *testing.T, lab *failoverLab, h *viplab.Host) func() {
	lab.LAN.Cut(t, h.Namespace, viplab.Interface)
	return func() { lab.LAN.Heal(t, h.Namespace, viplab.Interface) }
}

func unplugged(t *testing.T, lab *failoverLab, h *viplab.Host) func() {
	lab.LAN.Unplug(t, h.Namespace, viplab.Interface)
	return func() { lab.LAN.Plug(t, h.Namespace, viplab.Interface) }
}

func proxyPaused(t *testing.T, _ *failoverLab, h *viplab.Host) func() {
	h.FreezeProxy(t)
	return func() { h.ThawProxy(t) }
}

func speakerPaused(t *testing.T, _ *failoverLab, h *viplab.Host) func() {
	h.FreezeVIP(t)
	return func() { h.ThawVIP(t) }
}

// The kernel of a paused machine responds to nothing either.
func hostPaused(t *testing.T, lab *failoverLab, h *viplab.Host) func() {
	resumeSpeaker, resumeProxy, heal := speakerPaused(t, lab, h), proxyPaused(t, lab, h), cutOff(t, lab, h)
	return func() { heal(); resumeProxy(); resumeSpeaker() }
}

func testShortFaults(t *testing.T, proxy *viplab.Proxy) {
	const owner, standby = 0, 1
	for _, c := range []struct {
		name     string
		fault    fault
		victims  []int
		duration time.Duration
		// thirdHostDrains adds a host that has owned the VIPs before, and still has connections.
		thirdHostDrains bool
	}{
		{name: "owner paused", fault: hostPaused, victims: []int{owner}},
		{name: "owner cut off", fault: cutOff, victims: []int{owner}},
		{name: "owner unplugged", fault: unplugged, victims: []int{owner}},
		{name: "nginx paused", fault: proxyPaused, victims: []int{owner}},
		{name: "speaker paused", fault: speakerPaused, victims: []int{owner}},
		{name: "standby paused", fault: hostPaused, victims: []int{standby}},
		{name: "standby cut off for long", fault: cutOff, victims: []int{standby}, duration: 6 * time.Second},
		{name: "both paused", fault: hostPaused, victims: []int{owner, standby}},
		{name: "both cut off", fault: cutOff, victims: []int{owner, standby}},
		{name: "owner of three paused", fault: hostPaused, victims: []int{owner}, thirdHostDrains: true},
		{name: "owner of three cut off", fault: cutOff, victims: []int{owner}, thirdHostDrains: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			names := []string{"a", "b"}
			if c.thirdHostDrains {
				names = append(names, "c")
			}
			site := startBusySite(t, proxy, names)
			if c.thirdHostDrains {
				site.MoveAllVIPs(t, site.Hosts[2])
				site.connectClients(t, "before the move")
			}
			site.MoveAllVIPs(t, site.Hosts[owner])
			site.connectClients(t, "before the fault")
			site.awaitCopiesOfRemappedFlows(t)

			var repairs []func()
			for _, victim := range c.victims {
				repairs = append(repairs, c.fault(t, site.failoverLab, site.Hosts[victim]))
			}
			duration := max(c.duration, shortFault)
			time.Sleep(duration / 2) // The fault's duration is the test's input.
			site.clients.Go(func() { site.connectClients(t, "during the fault") })
			time.Sleep(duration / 2) // The fault's duration is the test's input.
			for _, repair := range repairs {
				repair()
			}

			site.AwaitSettled(t)
			site.wantAllConnectionsAlive(t, "after the fault")
			site.MoveAllVIPs(t, site.Hosts[owner])
			site.wantAllConnectionsAlive(t, "after the failback")
		})
	}
}

// busySite has connections of every kind, each of which keeps sending.
type busySite struct {
	*failoverLab
	services []forward.Service
	clients  sync.WaitGroup

	mu         sync.Mutex // guards the fields below
	sourcePort uint16
	toNginx    map[string]*viplab.Flows
	toServices []*busyFlow
	remapped   []*viplab.Flow // NAT has changed their source port
}

type busyFlow struct {
	name     string
	mu       sync.Mutex // guards the fields below
	servedAt time.Time
	err      error
}

func startBusySite(t *testing.T, proxy *viplab.Proxy, hosts []string) *busySite {
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: hosts, VIPs: viplab.Web(""), Pool: true})
	pods := lab.NewPods(t, 50, 51, 52)
	const apiPort = 6443
	controlPlane := viplab.Service(model.TCP, viplab.Address4(99), apiPort)
	pods.Listen(t, netip.AddrPortFrom(viplab.Address4(50), apiPort))
	ofAProcess := viplab.Service(model.TCP, pool4, 993)
	ofAProcess.Local = true
	for _, h := range lab.Hosts {
		h.Settings = []string{fmt.Sprintf("controlPlane: {address: %s, nodes: [%s]}", controlPlane.Address.Addr(), viplab.Address4(50))}
		(&viplab.Pods{Namespace: h.Namespace}).Listen(t, ofAProcess.Address)
	}
	viplab.AddAddresses(t, lab.Client, 201)
	lab.Start(t)
	services := append(tcpAndUDPServices(pool4, pool6, 5000, 50, 51, 52), ofAProcess)
	lab.Serve(t, services...)
	return &busySite{failoverLab: lab, services: append(services, controlPlane), sourcePort: 20000, toNginx: map[string]*viplab.Flows{}}
}

// connectClients may be called from any goroutine. Two clients use the same source port, so that NAT changes one of them if they reach the
// same pod. Only a copy of that flow lets another host continue it.
func (s *busySite) connectClients(t *testing.T, when string) {
	var dialing sync.WaitGroup
	defer dialing.Wait()
	for _, ip := range []netip.Addr{viplab.Web4(), viplab.Web6()} {
		dialing.Go(func() {
			flows := viplab.OpenFlowsDuringFault(t.Context(), s.Client, ip, 3, viplab.WaitTimeout)
			t.Cleanup(flows.Close)
			s.mu.Lock()
			defer s.mu.Unlock()
			s.toNginx[fmt.Sprintf("to %s, opened %s", ip, when)] = flows
		})
	}
	s.mu.Lock()
	s.sourcePort += 100
	port := s.sourcePort
	s.mu.Unlock()
	for i, service := range s.services {
		for _, number := range []int{200, 201} {
			from := viplab.Address6(number)
			if service.Address.Addr().Is4() {
				from = viplab.Address4(number)
			}
			dialing.Go(func() { s.connectToService(t, netip.AddrPortFrom(from, port+uint16(i)), service.Key, when) })
		}
	}
}

func (s *busySite) connectToService(t *testing.T, from netip.AddrPort, to forward.Key, when string) {
	busy := &busyFlow{name: fmt.Sprintf("from %s to %s, opened %s", from, to, when)}
	flow, err := viplab.Dial(t.Context(), s.Client, from, to)
	if err != nil {
		t.Errorf("%s: %v", busy.name, err)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.toServices = append(s.toServices, busy)
	if flow.Source.Port() != from.Port() {
		s.remapped = append(s.remapped, flow)
	}
	go busy.keepSending(t.Context(), flow)
}

// Replication is asynchronous, so a flow that depends on its copy is unprotected for its first milliseconds. The other flows get no time,
// because they must survive without one.
func (s *busySite) awaitCopiesOfRemappedFlows(t *testing.T) {
	for _, h := range s.Hosts {
		netns.Eventually(t, viplab.WaitTimeout, h.Name+" has the copies", func() bool {
			return h.CountTracked(t, s.remapped) == len(s.remapped)
		})
	}
}

func (b *busyFlow) keepSending(ctx context.Context, flow *viplab.Flow) {
	defer flow.Close()
	ticker := time.NewTicker(20 * time.Millisecond)
	defer ticker.Stop()
	for pod := flow.Pod; ctx.Err() == nil; <-ticker.C {
		began := time.Now()
		err := flow.RoundTrip(ctx)
		if err == nil && flow.Pod != pod {
			err = fmt.Errorf("it has moved from %s to %s", pod, flow.Pod)
		}
		b.mu.Lock()
		b.servedAt, b.err = began, err
		b.mu.Unlock()
		if err != nil {
			return
		}
	}
}

func (s *busySite) wantAllConnectionsAlive(t *testing.T, when string) {
	t.Helper()
	s.clients.Wait()
	now := time.Now()
	for name, flows := range s.toNginx {
		if alive, firstError := flows.Survivors(t, now); alive == 0 || alive < flows.Count() {
			t.Errorf("%s: %d of %d connections %s are alive: %s", when, alive, flows.Count(), name, firstError)
		}
	}
	for _, flow := range s.toServices {
		var err error
		netns.Eventually(t, viplab.WaitTimeout, when+": the flow "+flow.name+" goes on or fails", func() bool {
			flow.mu.Lock()
			defer flow.mu.Unlock()
			err = flow.err
			return err != nil || flow.servedAt.After(now)
		})
		if err != nil {
			t.Errorf("%s: the flow %s: %v", when, flow.name, err)
		}
	}
}

func testShortFaultsWithManyAddresses(t *testing.T, proxy *viplab.Proxy) {
	vips := viplab.ThousandAddresses()
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: vips})
	shell(t, lab.Client, "ip route add 10.64.0.0/16 dev "+viplab.Interface)
	lab.Hosts[0].Settings = append(lab.Hosts[0].Settings, "priority: 150")
	lab.Start(t)
	owner := lab.Hosts[0]
	awaitOwner := func() {
		netns.Eventually(t, viplab.WaitTimeout, "the preferred host has all VIPs", func() bool {
			lab.AwaitSettled(t)
			return !slices.ContainsFunc(owner.Status(t).VIPs, func(v speaker.VIPStatus) bool { return v.State != speaker.Active })
		})
	}
	awaitOwner()
	var flows []*viplab.Flows
	for _, vip := range vips {
		flows = append(flows, viplab.OpenFlowsWithTimeout(t, lab.Client, vip.Addrs()[0], 1, viplab.WaitTimeout))
	}
	for name, inject := range map[string]fault{"a pause": hostPaused, "a partition": cutOff} {
		repair := inject(t, lab, owner)
		time.Sleep(shortFault) // The fault's duration is the test's input.
		repair()
		awaitOwner()
		for i, f := range flows {
			if alive, firstError := f.Survivors(t, time.Now()); alive == 0 {
				t.Fatalf("the connection to %s has not survived %s: %s", vips[i].Name, name, firstError)
			}
		}
	}
}

// The clients must get a reset, and not run into their own timeout.
func testOldConnectionsAreResetAfterADeath(t *testing.T, proxy *viplab.Proxy) {
	lab := startPair(t, proxy)
	owner := lab.AwaitSettled(t)
	flows := viplab.OpenFlowsWithTimeout(t, lab.Client, viplab.Web4(), 5, viplab.WaitTimeout)
	cutOff(t, lab, owner)
	owner.KillVIPAndProxy(t)
	if alive, firstError := flows.Survivors(t, time.Now()); alive > 0 || !strings.Contains(firstError, "reset") {
		t.Errorf("%d connections are alive, and the first has ended with %q, want resets", alive, firstError)
	}
	lab.assertClientsRecovered(t, "the owner loses power")
}

package vip

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/gateway/model"
	"headgate/test/kit/netns"
	"headgate/test/kit/viplab"
	"headgate/vip/grade"
	"headgate/vip/speaker"
)

const shortKeepFlows = 4 * time.Second

func startPairWithFailback(t *testing.T, proxy *viplab.Proxy) (lab *failoverLab, preferred, standby *viplab.Host) {
	t.Helper()
	lab = newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("preemptDelay: 2s")})
	preferred, standby = lab.Hosts[0], lab.Hosts[1]
	preferred.Settings = append(preferred.Settings, "priority: 150")
	for _, h := range lab.Hosts {
		h.Settings = append(h.Settings, fmt.Sprint("keepFlows: ", shortKeepFlows))
		h.ReportGrade(t)
	}
	lab.Start(t)
	lab.awaitSoleOwner(t, preferred, "the start")
	return lab, preferred, standby
}

// awaitLastAnnouncement waits until a new owner has stopped repeating its announcement. If it is frozen before that, its clock does not
// show the pause. It then announces at once, and draws the clients away from the standby before the hosts have heard each other.
func awaitLastAnnouncement(t *testing.T, owner *viplab.Host) {
	t.Helper()
	netns.Eventually(t, viplab.WaitTimeout, owner.Name+" has sent its last announcement", func() bool {
		return !slices.ContainsFunc(owner.Status(t).VIPs, func(v speaker.VIPStatus) bool { return v.State != speaker.Active || v.Announcing })
	})
}

func (l *failoverLab) openFlowsAt(t *testing.T, h *viplab.Host) (flows []*viplab.Flows) {
	t.Helper()
	netns.Eventually(t, viplab.WaitTimeout, h.Name+" has the VIP", func() bool { return l.holdsVIP(h) })
	for _, ip := range []netip.Addr{viplab.Web4(), viplab.Web6()} {
		flows = append(flows, viplab.OpenFlowsWithTimeout(t, l.Client, ip, 3, viplab.WaitTimeout))
	}
	return flows
}

func wantAliveBeyondKeepFlows(t *testing.T, flows []*viplab.Flows) {
	t.Helper()
	time.Sleep(3 * shortKeepFlows) // The wait is the test's input.
	wantAlive(t, flows)
}

func wantAlive(t *testing.T, flows []*viplab.Flows) {
	t.Helper()
	for _, f := range flows {
		if alive, firstError := f.Survivors(t, time.Now()); alive < f.Count() {
			t.Fatalf("%d of %d connections are alive: %s", alive, f.Count(), firstError)
		}
	}
}

func awaitAllCut(t *testing.T, flows []*viplab.Flows) {
	t.Helper()
	for _, f := range flows {
		netns.Eventually(t, viplab.WaitTimeout, "the connections are cut", func() bool { return len(f.FailureTimes()) == f.Count() })
	}
}

func testConnectionsOutlastAFailback(t *testing.T, proxy *viplab.Proxy) {
	for name, inject := range map[string]fault{"a pause": hostPaused, "a partition": cutOff} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			lab, preferred, standby := startPairWithFailback(t, proxy)
			awaitLastAnnouncement(t, preferred)
			repair := inject(t, lab, preferred)
			flows := lab.openFlowsAt(t, standby)
			repair()
			lab.awaitSoleOwner(t, preferred, "the failback")

			wantAliveBeyondKeepFlows(t, flows)

			for command, want := range map[string]string{"vip status": "as long as they are in use", "drain --wait 0s": "earlier failover"} {
				if out, _ := standby.Command(t, strings.Fields(command)...); !strings.Contains(out, want) {
					t.Errorf("%s does not say %q:\n%s", command, want, out)
				}
			}
			standby.ReportGrade(t, grade.SourceUnreadable)
			awaitAllCut(t, flows)
		})
	}
}

func testKeepFlowsBoundsAPlannedFailback(t *testing.T, proxy *viplab.Proxy) {
	lab, preferred, standby := startPairWithFailback(t, proxy)
	preferred.StopVIP(t)
	flows := lab.openFlowsAt(t, standby)
	preferred.StartVIP(t)
	awaitAllCut(t, flows)
}

// systemd runs the cleanup after a crash. Another supervisor may only start the process again.
func testKilledAndRestartedAtOnce(t *testing.T, proxy *viplab.Proxy) {
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true"), Pool: true})
	lab.Start(t)
	lab.Serve(t, viplab.Service(model.TCP, pool4, 5000, 50))
	var flows []*viplab.Flows
	for _, cleanup := range []bool{true, false} { // Each host is killed once, so no earlier drain keeps its address.
		owner := lab.AwaitSettled(t)
		lab.MoveAllVIPs(t, owner)
		flows = append(flows, lab.openFlowsAt(t, owner)...)
		owner.KillVIP(t)
		if cleanup {
			owner.Cleanup(t)
		}
		owner.StartVIP(t)
		lab.awaitSoleOwner(t, lab.Other(owner), "the crash")
		time.Sleep(addressLifetime) // long enough for the address to expire, if it could
		for _, f := range flows {
			if alive, firstError := f.Survivors(t, time.Now()); alive < f.Count() {
				t.Fatalf("%d of %d connections are alive; cleanup: %t: %s", alive, f.Count(), cleanup, firstError)
			}
		}
		if onLoopback, _ := owner.Exec("ip", "address", "show", "dev", "lo"); strings.Contains(onLoopback, pool4.String()) {
			t.Errorf("an address without local connections stays on the loopback:\n%s", onLoopback)
		}
	}
}

func testOwnerReceivesNothing(t *testing.T, proxy *viplab.Proxy) {
	lab := startPairOnSwitch(t, proxy)
	for _, h := range lab.Hosts {
		h.ReportGrade(t)
	}
	deaf := lab.AwaitSettled(t)
	other := lab.Other(deaf)
	flows := lab.openFlowsAt(t, deaf)
	cutInput := func(f netns.Fault) {
		lab.Switch.Set(switchPort(other), switchPort(deaf), f)
		lab.Switch.Set(netns.End{Namespace: lab.Client, Interface: viplab.Interface}, switchPort(deaf), f)
	}
	cutInput(netns.Fault{Cut: true})
	netns.Eventually(t, viplab.WaitTimeout, "the owner hears nothing", func() bool { return !deaf.Status(t).Members[0].Alive })
	deaf.ReportGrade(t, grade.NodesUnreachable, grade.SourceUnreadable)

	netns.Eventually(t, viplab.WaitTimeout, "the other host has the VIP", func() bool { return lab.holdsVIP(other) })
	lab.startClients(t)
	awaitAllCut(t, flows)
	for _, f := range flows {
		if _, firstError := f.Survivors(t, time.Now()); !strings.Contains(firstError, "reset") {
			t.Errorf("an old connection has ended with %q, want a reset", firstError)
		}
	}
	cutInput(netns.Fault{})
	lab.awaitSoleOwner(t, other, "the repair")
	lab.assertClientsRecovered(t, "the repair")
}

func testADrainThatOutlastsKeepFlows(t *testing.T, proxy *viplab.Proxy) {
	lab, preferred, _ := startPairWithFailback(t, proxy)
	flows := lab.openFlowsAt(t, preferred)
	began := time.Now()

	out, err := preferred.Command(t, "drain", "--wait", "10m")

	warning, result, _ := strings.Cut(out, "raise vip.keepFlows")
	if err != nil || strings.Contains(warning, "to the VIPs open") || !strings.Contains(result, "no connection to the VIPs is open") {
		t.Errorf("drain has ended after %s with %v, and has printed:\n%s", time.Since(began), err, out)
	}
	awaitAllCut(t, flows)
}

// Without a cluster, a Service can be pending on the standby, which then does not know its address.
func testADrainNamesAServiceThatOnlyThisHostHas(t *testing.T, proxy *viplab.Proxy) {
	lab, a, _ := newPairWithPool(t, proxy)
	lab.Start(t)
	service := viplab.Service(model.TCP, pool4, 5000, 50)
	service.Object = "Service shop/kafka"
	a.Daemon(t).Set(t.Context(), viplab.DesiredState(service))
	netns.Eventually(t, viplab.WaitTimeout, "a has the Service's address", func() bool {
		return slices.ContainsFunc(a.Status(t).VIPs, func(v speaker.VIPStatus) bool {
			return v.State == speaker.Active && strings.HasPrefix(v.Addresses[0], pool4.String()+"/")
		})
	})

	out, err := a.Command(t, "drain", "--wait", "0s")

	words := strings.Join(strings.Fields(out), " ")
	hasAdvice := strings.Contains(words, "Service shop/kafka is pending") && strings.Contains(words, "loadBalancerIPs: "+pool4.String())
	if err == nil || !hasAdvice {
		t.Errorf("drain has ended with %v, and has printed:\n%s", err, out)
	}
}

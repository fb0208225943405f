package speaker

import (
	"net"
	"testing"
	"time"
)

func TestAnEarlyProbeCountsOnlyIfItHasJustFoundTheVIPFree(t *testing.T) {
	const untilTimeout = deadAfter - quietAfter
	answered := probeResult{responses: []probeResponse{{hardware: net.HardwareAddr{0xaa, 0, 0, 0, 0, 1}}}}
	for name, c := range map[string]struct {
		result       probeResult
		age          time.Duration
		overdueAgain bool
		wantFree     bool
	}{
		"nobody answers":                {age: untilTimeout, wantFree: true},
		"the probe cannot be sent":      {age: untilTimeout, result: probeResult{err: errNoLink}},
		"another machine answers":       {age: untilTimeout, result: answered},
		"the result is too old":         {age: earlyProbeValidity},
		"the owner was back in between": {age: untilTimeout, overdueAgain: true},
	} {
		t.Run(name, func(t *testing.T) {
			sim := startGroup(t, 2, newVIP("192.0.2.10"))
			owner := sim.owner()
			successor := sim.hostAfter(owner)
			m, vip, began := successor.machine, successor.vipState(sim.vips[0]), successor.clock()
			m.launchProbe = func(p probe) { c.result.token, c.result.vip = p.token, p.vip }

			m.handleMemberEvent(began, MemberEvent{Host: owner.name, Kind: MemberQuiet})
			m.step(began)
			if c.result.token == 0 {
				t.Fatal("overdue heartbeats have started no probe")
			}
			m.handleProbeResult(began, c.result)

			now := began.Add(c.age)
			if c.overdueAgain {
				m.handleMemberEvent(now, MemberEvent{Host: owner.name, Kind: MemberQuiet})
			}
			m.handleMemberEvent(now, MemberEvent{Host: owner.name, Kind: MemberSilent})
			if free := m.useEarlyProbe(vip, now); free != c.wantFree {
				t.Errorf("the VIP counts as free: %t, want %t", free, c.wantFree)
			}
		})
	}
}

// Without a probe, a dead owner looks the same as one whose heartbeats are blocked.
func TestAHostThatCannotProbeDoesNotTakeOver(t *testing.T) {
	sim := startGroup(t, 2, newVIP("192.0.2.10"))
	owner := sim.owner()
	successor := sim.hostAfter(owner)
	successor.machine.launchProbe = func(p probe) {
		sim.after(time.Millisecond, func() {
			successor.deliver(successor.bootNumber, func(m *machine) {
				m.handleProbeResult(successor.clock(), probeResult{token: p.token, vip: p.vip, err: errNoLink})
			})
		})
	}
	owner.powerOff()
	sim.wantStable(2 * time.Second)

	successor.machine.launchProbe = successor.simulateProbe
	sim.runUntil("a takeover", time.Second, sim.ownedBy(successor))
}

func TestAForeignClaimIsReportedAndMovesNothing(t *testing.T) {
	sim := startGroup(t, 2, newVIP("192.0.2.10"))
	owner := sim.owner()
	reportedAfter := func(d time.Duration) string { return owner.machine.snapshot(owner.clock().Add(d)).VIPs[0].ForeignMAC }
	claim := func(mac net.HardwareAddr) {
		owner.receiveAnnouncement(Conflict{sim.vips[0].Addresses[0].IP, mac})
		sim.wantStable(5 * time.Second)
	}
	claim(sim.hostAfter(owner).mac)
	if got := reportedAfter(0); got != "" {
		t.Errorf("the member %s is reported as foreign", got)
	}
	claim(net.HardwareAddr{0xaa, 0, 0, 0, 0, 1})
	if now, later := reportedAfter(0), reportedAfter(foreignClaimRetention); now != "aa:00:00:00:00:01" || later != "" {
		t.Errorf("%q is reported now and %q later, want the machine and then nothing", now, later)
	}
}

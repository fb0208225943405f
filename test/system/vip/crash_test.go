package vip

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"headgate/api/vipclient"
	"headgate/test/kit/netns"
	"headgate/test/kit/seed"
	"headgate/test/kit/viplab"
)

// This file has the scenarios in which processes crash or hang. Methods such as KillVIP and StartVIP act on the speaker.

// addressLifetime is the longest time for which the kernel keeps a VIP after the speaker has last refreshed it.
const addressLifetime = 3500 * time.Millisecond

// When the owner's speaker is killed, the other host must take the VIP at once. No request may fail, because the old host's kernel and
// proxy keep serving until the address expires there. The VIP must not move back when the speaker restarts.
func testSpeakerKilled(t *testing.T, proxy *viplab.Proxy) {
	lab := startPair(t, proxy)
	owner := lab.AwaitSettled(t)
	other := lab.Other(owner)
	lab.beginObservation(t)
	owner.KillVIP(t)
	lab.awaitSoleOwner(t, other, "the speaker is killed")
	lab.assertNoRequestFailed(t, "the speaker is killed")
	lab.assertTakeovers(t, "the speaker is killed", 1)
	owner.StartVIP(t)
	lab.AwaitSettled(t)
	time.Sleep(time.Second)                       // gives an unwanted move time to happen
	lab.assertTakeovers(t, "and starts again", 1) // still only the takeover from above
	lab.awaitClientsServedBy(t, other)
}

// When the owner's speaker is killed, the proxy on that host must keep serving established and half-open connections. The test covers two
// cases: the VIP expires by itself, or `headgate vip cleanup` removes it at once, as happens under systemd.
func testConnectionsSurviveSpeakerKill(t *testing.T, proxy *viplab.Proxy) {
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true")})
	lab.Start(t)
	for _, cleanup := range []bool{false, true} {
		owner := lab.AwaitSettled(t)
		other := lab.Other(owner)
		const connectionCount = 10
		for _, ip := range []netip.Addr{viplab.Web4(), viplab.Web6()} { // the two addresses of the VIP
			time.Sleep(addressLifetime) // lets the VIP expire on the owner of the previous round
			opened := viplab.Open(t, lab.Client, ip, connectionCount)
			// Drop the client's ACKs, so that the next connections stay half open on the owner.
			firewall := viplab.AllowOnlySYN(t, lab.Client)
			halfOpen := viplab.Open(t, lab.Client, ip, connectionCount)
			firewall.AwaitDrop(t)
			owner.KillVIP(t)
			if cleanup {
				owner.Cleanup(t)
			}
			// Once the client sends its packets to the other host, let the ACKs through. The other host must pass them on to the old owner.
			lab.awaitNeighborEntries(t, other, ip)
			firewall.Remove(t)
			for state, conns := range map[string][]net.Conn{"open": opened, "being opened": halfOpen} {
				if answered, firstError := viplab.CountResponding(conns); answered < connectionCount {
					t.Errorf("of %d connections of %s that were %s %d are answered; cleanup: %t: %s",
						connectionCount, ip, state, answered, cleanup, firstError)
				}
			}
			owner.StartVIP(t)
			lab.AwaitSettled(t)
			owner, other = other, owner
		}
	}
}

func testSpeakerAndProxyKilled(t *testing.T, proxy *viplab.Proxy) {
	lab := startPair(t, proxy)
	for range 2 {
		owner := lab.AwaitSettled(t)
		other := lab.Other(owner)
		lab.beginObservation(t)
		owner.KillVIPAndProxy(t)
		lab.awaitSoleOwner(t, other, "speaker and proxy are killed")
		lab.assertClientsRecovered(t, "speaker and proxy are killed")
		lab.assertTakeovers(t, "speaker and proxy are killed", 1)
		owner.StartProxy(t)
		owner.StartVIP(t)
		lab.awaitClientsServedBy(t, other)
	}
}

// A single host has no partner to take over, so it must keep its VIPs when its speaker is killed, stopped or cleaned up.
func testSingleHostKeepsVIP(t *testing.T, proxy *viplab.Proxy) {
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a"}, VIPs: viplab.Web("")})
	lab.Start(t)
	lab.startClients(t)
	h := lab.Hosts[0]
	lab.awaitSoleOwner(t, h, "a start")
	lab.beginObservation(t)
	for range 2 {
		h.KillVIP(t)
		h.Cleanup(t)
		time.Sleep(addressLifetime) // long enough for the address to expire, if it could
		h.StartVIP(t)
		lab.AwaitSettled(t)
		h.StopVIP(t)
		time.Sleep(addressLifetime) // long enough for the address to expire, if it could
		h.StartVIP(t)
		lab.AwaitSettled(t)
	}
	lab.assertNoRequestFailed(t, "restarts of a host alone")
	lab.assertTakeoversWithoutOverlap(t, "restarts of a host alone", 0)
	if !lab.isSoleOwner(h) {
		t.Error("the addresses are gone")
	}
}

// After speakers are killed at random moments, exactly one host must hold the VIP.
func testSpeakersKilledAtRandom(t *testing.T, proxy *viplab.Proxy) {
	lab := startPair(t, proxy)
	lab.beginObservation(t)
	const kills = 12
	random := seed.Rand(t)
	for range kills {
		h := lab.Hosts[random.IntN(len(lab.Hosts))]
		sleepRandomly(random, 700*time.Millisecond)
		h.KillVIP(t)
		sleepRandomly(random, 200*time.Millisecond)
		h.StartVIP(t)
	}
	lab.awaitClientsServedBy(t, lab.AwaitSettled(t))
	// If a killed speaker never restarts, the cleanup command must leave the VIP only on the other host.
	owner := lab.AwaitSettled(t)
	owner.KillVIP(t)
	owner.Cleanup(t)
	lab.awaitSoleOwner(t, lab.Other(owner), "the last kill")
}

// testKillsDuringPreemption restarts the speaker of the preferred host, and then kills either speaker at a random moment: before, during or
// just after the preferred host takes the VIP back. One speaker is always alive, so only very few connections may be refused or cut. In the
// end, the client's neighbor cache must point to the owner.
func testKillsDuringPreemption(t *testing.T, proxy *viplab.Proxy) {
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("preemptDelay: 300ms")})
	lab.Hosts[0].Settings = append(lab.Hosts[0].Settings, "priority: 150")
	lab.Start(t)
	// One client sends a request every 2 ms, and the other every 4 ms. Both give up after only 300 ms, so a lost packet ends as a timeout.
	// The check at the end ignores timeouts. It looks at damage.Refused, which counts the other errors, such as a reset.
	lab.clients = []*viplab.Client{
		viplab.NewClient(t, lab.Client, viplab.Web4(), 2*time.Millisecond), viplab.NewClient(t, lab.Client, viplab.Web6(), 4*time.Millisecond),
	}
	lab.awaitClientsServed(t)
	lab.beginObservation(t)
	const rounds = 24
	random := seed.Rand(t)
	for range rounds {
		preferred, other := lab.Hosts[0], lab.Hosts[1]
		netns.Eventually(t, viplab.WaitTimeout, "the preferred host has the VIP", func() bool {
			return preferred.Owner() == preferred.Name && other.Owner() == preferred.Name && lab.isSoleOwner(preferred)
		})
		preferred.KillVIP(t)
		sleepRandomly(random, 300*time.Millisecond)
		preferred.SpawnVIP(t)
		sleepRandomly(random, 900*time.Millisecond)
		// Kill the other speaker only if the preferred one is up again, which it shows by naming an owner.
		victim := preferred
		if preferred.Owner() != "" && random.IntN(2) == 0 {
			victim = other
		}
		victim.KillVIP(t)
		sleepRandomly(random, 300*time.Millisecond)
		victim.SpawnVIP(t)
	}
	for _, damage := range lab.clientImpact(t) {
		t.Logf("%d of %d failed: %s", damage.Failed, damage.Attempts, damage.FirstError)
		// A killed speaker normally breaks no connection, because its host keeps serving the open ones. The exception is a speaker that is killed
		// just after it has taken the VIP, before the other host has learned of that. So a few broken connections are tolerated.
		if damage.Refused > rounds/4 || damage.StillFailing {
			t.Errorf("%+v, want hardly a connection that was cut", damage)
		}
	}
	lab.awaitClientsServedBy(t, lab.AwaitSettled(t))
}

// The addresses of a frozen speaker must expire. When the speaker resumes, it must not take them back.
func testSpeakerFrozen(t *testing.T, proxy *viplab.Proxy) {
	lab := startPair(t, proxy)
	owner := lab.AwaitSettled(t)
	other := lab.Other(owner)
	lab.beginObservation(t)
	owner.FreezeVIP(t)
	lab.awaitSoleOwner(t, other, "the speaker hangs")
	time.Sleep(6500 * time.Millisecond) // together with the wait for the address to expire, it hangs for about 10 s
	if !lab.isSoleOwner(other) {
		t.Fatalf("meanwhile %v have the VIP", lab.addressWatcher.Holders(viplab.Web4()))
	}
	owner.ThawVIP(t)
	lab.AwaitSettled(t)
	time.Sleep(time.Second) // gives an unwanted move time to happen
	lab.assertTakeoversWithoutOverlap(t, "the speaker hung for 10 s", 1)
	lab.awaitClientsServedBy(t, other)
	lab.assertClientsRecovered(t, "the speaker hung for 10 s")
}

// Setting a host's clock must not move the VIP or distort the ages in its status. Moves and failovers must also work while the clocks
// differ, because neither messages nor deadlines use the wall clock.
func testClockJumps(t *testing.T, proxy *viplab.Proxy) {
	lab := startPair(t, proxy)
	owner := lab.AwaitSettled(t)
	other := lab.Other(owner)
	lab.beginObservation(t)
	for _, offset := range []time.Duration{time.Hour, -time.Hour, 0} {
		for _, h := range []*viplab.Host{owner, other} {
			h.SetClock(t, offset)
			time.Sleep(addressLifetime) // if the clock change had stopped the refreshes, the address would have expired by now
			lab.assertNoRequestFailed(t, h.Name+"'s clock is set")
			lab.assertTakeoversWithoutOverlap(t, h.Name+"'s clock is set", 0)
			for _, checked := range lab.Hosts {
				assertStatusUnaffectedByClock(t, checked)
			}
		}
	}
	const flowCount = 10
	for _, offset := range []time.Duration{time.Hour, -time.Hour} { // planned moves between hosts whose clocks differ
		owner, other = lab.AwaitSettled(t), lab.Other(lab.AwaitSettled(t))
		flows := viplab.OpenFlows(t, lab.Client, viplab.Web4(), flowCount)
		other.SetClock(t, offset)
		lab.beginObservation(t)
		owner.SendCommand(t, "move", vipclient.Order{VIP: "web", Host: other.Name})
		lab.awaitSoleOwner(t, other, "a move")
		owner.SetClock(t, -offset)
		lab.assertNoRequestFailed(t, "a move, and a clock that is set meanwhile")
		if alive, firstError := flows.Survivors(t, time.Now()); alive < flowCount {
			t.Errorf("%d of %d open connections survived: %s", alive, flowCount, firstError)
		}
		flows.Close()
		// For a while after a move, the new owner passes old connections on to the previous owner. The clock changes must not have ended that
		// period early.
		if vipsStillPassedOn := other.Status(t).Flows; len(vipsStillPassedOn) == 0 {
			t.Error("the new owner has already stopped passing old connections to the previous owner")
		}
	}
	owner, other = lab.AwaitSettled(t), lab.Other(lab.AwaitSettled(t))
	owner.KillVIPAndProxy(t)
	lab.awaitSoleOwner(t, other, "the owner dies, and clocks are apart")
	lab.assertClientsRecovered(t, "the owner dies, and clocks are apart")
}

// assertStatusUnaffectedByClock checks that the host reports no fault, and that the timestamps in its status are at most 10 minutes old.
// A timestamp that ignored a clock change would be off by an hour or more.
func assertStatusUnaffectedByClock(t *testing.T, h *viplab.Host) {
	t.Helper()
	status := h.Status(t)
	if len(status.Degraded) > 0 || status.Stalls > 0 {
		t.Errorf("%s is degraded: %q, stalled %d times", h.Name, status.Degraded, status.Stalls)
	}
	for field, timestamp := range map[string]time.Time{
		"the start":              status.Started,
		"the VIP's state":        status.VIPs[0].Since,
		"the peer's":             status.Members[0].Since,
		"the last transition":    status.RecentTransitions[len(status.RecentTransitions)-1].At,
		"the detector's verdict": status.Heartbeats[0].Since,
		"the last heartbeat":     status.Heartbeats[0].Channels[0].LastReceived,
	} {
		if age := status.Time.Sub(timestamp); age < 0 || age > 10*time.Minute {
			t.Errorf("%s reports an age of %s for %s", h.Name, age, field)
		}
	}
}

func testProxyFails(t *testing.T, proxy *viplab.Proxy) {
	lab := newFailoverLab(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true")})
	for _, h := range lab.Hosts {
		h.Settings = []string{"proxyTimeout: 300ms"}
	}
	lab.Start(t)
	lab.startClients(t)
	firstOwner := lab.AwaitSettled(t)
	secondOwner := lab.Other(firstOwner)
	lab.beginObservation(t)
	firstOwner.KillProxy(t)
	lab.awaitSoleOwner(t, secondOwner, "the proxy is killed")
	lab.assertClientsRecovered(t, "the proxy is killed")
	lab.assertTakeovers(t, "the proxy is killed", 1)
	firstOwner.StartProxy(t)
	lab.AwaitSettled(t)
	lab.beginObservation(t)
	secondOwner.FreezeProxy(t) // the VIP must move back to the first owner
	lab.awaitSoleOwner(t, firstOwner, "the proxy hangs")
	lab.assertClientsRecovered(t, "the proxy hangs")
	lab.assertTakeovers(t, "the proxy hangs", 1)
	secondOwner.ThawProxy(t)
	netns.Eventually(t, viplab.WaitTimeout, "it is ready again", func() bool { return secondOwner.Status(t).Ready })
	lab.awaitClientsServedBy(t, firstOwner)
}

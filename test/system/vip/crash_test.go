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

// This file has the scenarios in which processes crash or hang. The "speaker" is headgate's VIP process, which adds the virtual IP
// address (VIP) to the interface and announces it. The "owner" is the host that holds the VIP, and the proxy is its nginx.

// addressLifetime is the longest time for which the kernel keeps a VIP after the speaker has last refreshed it.
const lifetime = 2500 * time.Millisecond

// When the owner's speaker is killed, the other host must take the VIP at once. No request may fail, because the old host's kernel and
// proxy keep serving until the address expires there. The VIP must not move back when the speaker restarts.
func speakerKilled(t *testing.T, proxy *viplab.Proxy) {
	e := pair(t, proxy)
	owner := e.Settled(t)
	other := e.Other(owner)
	e.mark(t)
	owner.KillVIP(t)
	e.taken(t, other, "the speaker is killed")
	e.unnoticed(t, "the speaker is killed")
	e.came(t, "the speaker is killed", 1)
	owner.StartVIP(t)
	e.Settled(t)
	time.Sleep(time.Second) // gives an unwanted move time to happen
	e.came(t, "and starts again", 1)
	e.known(t, other)
}

// When the owner's speaker is killed, its proxy must keep serving established and half-open connections. That must work both if the
// VIP expires by itself, and if `headgate vip cleanup` removes it at once, as it does under systemd.
func underWay(t *testing.T, proxy *viplab.Proxy) {
	e := open(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true")})
	e.Start(t)
	for _, cleanup := range []bool{false, true} {
		owner := e.Settled(t)
		other := e.Other(owner)
		const some = 10
		for _, ip := range []netip.Addr{viplab.Web4(), viplab.Web6()} {
			time.Sleep(lifetime) // wait until the hosts have finished the previous move
			opened := viplab.Open(t, e.Client, ip, some)
			wall := viplab.OpenOnly(t, e.Client)
			opening := viplab.Open(t, e.Client, ip, some)
			wall.Dropped(t)
			owner.KillVIP(t)
			if cleanup {
				owner.Cleanup(t)
			}
			e.client(t, other, ip)
			wall.Open(t)
			for what, conns := range map[string][]net.Conn{"open": opened, "being opened": opening} {
				if answered, why := viplab.Answered(conns); answered < some {
					t.Errorf("of %d connections of %s that were %s %d are answered; cleanup: %t: %s", some, ip, what, answered, cleanup, why)
				}
			}
			owner.StartVIP(t)
			e.Settled(t)
			owner, other = other, owner
		}
	}
}

func everythingKilled(t *testing.T, proxy *viplab.Proxy) {
	e := pair(t, proxy)
	for range 2 {
		owner := e.Settled(t)
		other := e.Other(owner)
		e.mark(t)
		owner.KillBoth(t)
		e.taken(t, other, "speaker and proxy are killed")
		e.recovered(t, "speaker and proxy are killed")
		e.came(t, "speaker and proxy are killed", 1)
		owner.StartProxy(t)
		owner.StartVIP(t)
		e.known(t, other)
	}
}

// A single host has no partner to take over, so it must keep its VIPs when its speaker is killed, stopped or cleaned up.
func alone(t *testing.T, proxy *viplab.Proxy) {
	e := open(t, proxy, viplab.Config{Hosts: []string{"a"}, VIPs: viplab.Web("")})
	e.Start(t)
	e.ask(t)
	h := e.Hosts[0]
	e.taken(t, h, "a start")
	e.mark(t)
	for range 2 {
		h.KillVIP(t)
		h.Cleanup(t)
		time.Sleep(lifetime) // long enough for the address to expire, if it could
		h.StartVIP(t)
		e.Settled(t)
		h.StopVIP(t)
		time.Sleep(lifetime) // long enough for the address to expire, if it could
		h.StartVIP(t)
		e.Settled(t)
	}
	e.unnoticed(t, "restarts of a host alone")
	e.single(t, "restarts of a host alone", 0)
	if !e.alone(h) {
		t.Error("the addresses are gone")
	}
}

// After speakers are killed at random moments, exactly one host must hold the VIP.
func killedAtRandom(t *testing.T, proxy *viplab.Proxy) {
	e := pair(t, proxy)
	e.mark(t)
	const kills = 12
	random := seed.Rand(t)
	for range kills {
		h := e.Hosts[random.IntN(len(e.Hosts))]
		pause(random, 700*time.Millisecond)
		h.KillVIP(t)
		pause(random, 200*time.Millisecond)
		h.StartVIP(t)
	}
	e.known(t, e.Settled(t))
	// If a killed speaker never restarts, the cleanup command must leave the VIP only on the other host.
	owner := e.Settled(t)
	owner.KillVIP(t)
	owner.Cleanup(t)
	e.taken(t, e.Other(owner), "the last kill")
}

// testKillsDuringPreemption restarts the speaker of the preferred host, and then kills either speaker at a random moment: before,
// during or just after the preferred host takes the VIP back. One speaker is always alive, so very few connections may be refused.
// In the end, the client's neighbor cache must point to the owner.
func killedAroundMoves(t *testing.T, proxy *viplab.Proxy) {
	e := open(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("preemptDelay: 300ms")})
	e.Hosts[0].Settings = append(e.Hosts[0].Settings, "priority: 150")
	e.Start(t)
	// These clients time out before TCP would retransmit a request, so a lost connection counts as a timeout and not as a refusal.
	e.clients = []*viplab.Client{
		viplab.NewClient(t, e.Client, viplab.Web4(), 2*time.Millisecond), viplab.NewClient(t, e.Client, viplab.Web6(), 4*time.Millisecond),
	}
	e.served(t)
	e.mark(t)
	const rounds = 24
	random := seed.Rand(t)
	for range rounds {
		preferred, other := e.Hosts[0], e.Hosts[1]
		netns.Eventually(t, viplab.WaitTimeout, "the preferred host has the VIP", func() bool {
			return preferred.Owner() == preferred.Name && other.Owner() == preferred.Name && e.alone(preferred)
		})
		preferred.KillVIP(t)
		pause(random, 300*time.Millisecond)
		preferred.SpawnVIP(t)
		pause(random, 900*time.Millisecond)
		victim := preferred
		if preferred.Owner() != "" && random.IntN(2) == 0 {
			victim = other
		}
		victim.KillVIP(t)
		pause(random, 300*time.Millisecond)
		victim.SpawnVIP(t)
	}
	for _, d := range e.noticed(t) {
		t.Logf("%d of %d failed: %s", d.Failed, d.Attempts, d.First)
		// The host of a killed speaker normally keeps serving its open connections. A few connections break because a speaker can be killed
		// before the other host has learned that it took the VIP.
		if d.Refused > rounds/4 || d.Lasting {
			t.Errorf("%+v, want hardly a connection that was cut", d)
		}
	}
	e.known(t, e.Settled(t))
}

// The addresses of a frozen speaker must expire. When the speaker resumes, it must not take them back.
func stoppedAndContinued(t *testing.T, proxy *viplab.Proxy) {
	e := pair(t, proxy)
	owner := e.Settled(t)
	other := e.Other(owner)
	e.mark(t)
	owner.FreezeVIP(t)
	e.taken(t, other, "the speaker hangs")
	time.Sleep(7500 * time.Millisecond) // it hangs for 10 s in all
	if !e.alone(other) {
		t.Fatalf("meanwhile %v have the VIP", e.kernel.Holders(viplab.Web4()))
	}
	owner.ThawVIP(t)
	e.Settled(t)
	time.Sleep(time.Second) // gives an unwanted move time to happen
	e.single(t, "the speaker hung for 10 s", 1)
	e.known(t, other)
	e.recovered(t, "the speaker hung for 10 s")
}

// Setting a host's clock must not move the VIP or distort the ages in its status. Moves and failovers must also work while the clocks
// differ, because neither messages nor deadlines use the wall clock.
func clockJumps(t *testing.T, proxy *viplab.Proxy) {
	e := pair(t, proxy)
	owner := e.Settled(t)
	other := e.Other(owner)
	e.mark(t)
	for _, later := range []time.Duration{time.Hour, -time.Hour, 0} {
		for _, h := range []*viplab.Host{owner, other} {
			h.SetClock(t, later)
			time.Sleep(lifetime) // an address that is no longer refreshed has expired
			e.unnoticed(t, h.Name+"'s clock is set")
			e.single(t, h.Name+"'s clock is set", 0)
			for _, h := range e.Hosts {
				s := h.Status(t)
				if len(s.Degraded) > 0 || s.Stalls > 0 {
					t.Errorf("%s is degraded: %q, stalled %d times", h.Name, s.Degraded, s.Stalls)
				}
				for what, at := range map[string]time.Time{
					"the start": s.Started, "the VIP's state": s.VIPs[0].Since, "the peer's": s.Members[0].Since, "the last transition": s.Recent[len(s.Recent)-1].At,
					"the detector's verdict": s.Detectors[0].Since, "the last heartbeat": s.Detectors[0].Detectors[0].Heard,
				} {
					if age := s.Time.Sub(at); age < 0 || age > 10*time.Minute {
						t.Errorf("%s reports an age of %s for %s", h.Name, age, what)
					}
				}
			}
		}
	}
	const open = 10
	for _, later := range []time.Duration{time.Hour, -time.Hour} { // planned moves between hosts whose clocks differ
		owner, other = e.Settled(t), e.Other(e.Settled(t))
		flows := viplab.OpenFlows(t, e.Client, viplab.Web4(), open)
		other.SetClock(t, later)
		e.mark(t)
		owner.Order(t, "move", vipclient.Order{VIP: "web", Host: other.Name})
		e.taken(t, other, "a move")
		owner.SetClock(t, -later)
		e.unnoticed(t, "a move, and a clock that is set meanwhile")
		if alive, why := flows.Survivors(t, time.Now()); alive < open {
			t.Errorf("%d of %d open connections survived: %s", alive, open, why)
		}
		flows.Close()
		if f := other.Status(t).Flows; len(f) == 0 {
			t.Error("the new owner has already stopped passing old connections to the previous owner")
		}
	}
	owner, other = e.Settled(t), e.Other(e.Settled(t))
	owner.KillBoth(t)
	e.taken(t, other, "the owner dies, and clocks are apart")
	e.recovered(t, "the owner dies, and clocks are apart")
}

// The VIP must move to the other host when the owner's proxy is killed, and when it hangs.
func proxyFails(t *testing.T, proxy *viplab.Proxy) {
	e := open(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true")})
	for _, h := range e.Hosts {
		h.Settings = []string{"proxyTimeout: 300ms"}
	}
	e.Start(t)
	e.ask(t)
	owner := e.Settled(t)
	other := e.Other(owner)
	e.mark(t)
	owner.KillProxy(t)
	e.taken(t, other, "the proxy is killed")
	e.recovered(t, "the proxy is killed")
	e.came(t, "the proxy is killed", 1)
	owner.StartProxy(t)
	e.Settled(t)
	e.mark(t)
	other.FreezeProxy(t)
	e.taken(t, owner, "the proxy hangs")
	e.recovered(t, "the proxy hangs")
	e.came(t, "the proxy hangs", 1)
	other.ThawProxy(t)
	netns.Eventually(t, viplab.WaitTimeout, "it is ready again", func() bool { return other.Status(t).Ready })
	e.known(t, owner)
}

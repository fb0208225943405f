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

// lifetime is how long the kernel keeps an address at most after its speaker's last word.
const lifetime = 2500 * time.Millisecond

// The dead speaker's kernel answers until the address expires; the new owner takes it at once, and clients notice nothing.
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
	time.Sleep(time.Second) // time for a move that must not come
	e.came(t, "and starts again", 1)
	e.known(t, other)
}

// What is under way when the owner's speaker dies goes on at its host, whose proxy lives: connections that are open, and those
// that are being opened. With systemd a cleanup follows at once, without it the kernel takes the address off later.
func underWay(t *testing.T, proxy *viplab.Proxy) {
	e := open(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true")})
	e.Start(t)
	for _, cleanup := range []bool{false, true} {
		owner := e.Settled(t)
		other := e.Other(owner)
		const some = 10
		for _, ip := range []netip.Addr{viplab.Web4(), viplab.Web6()} {
			time.Sleep(lifetime) // the other host's own second chance is over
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

// A host that nobody could replace loses nothing by a kill -9, a stop or a cleanup of its speaker.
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
		time.Sleep(lifetime) // an address that could expire has done so
		h.StartVIP(t)
		e.Settled(t)
		h.StopVIP(t)
		time.Sleep(lifetime) // likewise
		h.StartVIP(t)
		e.Settled(t)
	}
	e.unnoticed(t, "restarts of a host alone")
	e.single(t, "restarts of a host alone", 0)
	if !e.alone(h) {
		t.Error("the addresses are gone")
	}
}

// However it is hit, nothing is left behind and there is one owner in the end.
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
	// Whoever is killed last and never started again is swept by its cleanup.
	owner := e.Settled(t)
	owner.KillVIP(t)
	owner.Cleanup(t)
	e.taken(t, e.Other(owner), "the last kill")
}

// killedAroundMoves kills the preferred host, lets it start again, and kills somebody at any instant of what follows: while
// the preferred one looks around, takes the VIP back, or has just taken it. One of the two lives at any time, so hardly
// anybody is refused, and clients know the owner in the end.
func killedAroundMoves(t *testing.T, proxy *viplab.Proxy) {
	e := open(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("preemptDelay: 300ms")})
	e.Hosts[0].Settings = append(e.Hosts[0].Settings, "priority: 150")
	e.Start(t)
	// These clients give up before they would send a request again and learn that its connection is gone.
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
		// A connection that is under way at the moment of an unplanned move goes on through the host of the dead speaker, unless
		// that one was killed before anybody knew that it had the VIP.
		if d.Refused > rounds/4 || d.Lasting {
			t.Errorf("%+v, want hardly a connection that was cut", d)
		}
	}
	e.known(t, e.Settled(t))
}

// A speaker that hangs loses its addresses by their lifetime, and does not ask for them when it goes on.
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
	time.Sleep(time.Second) // time for a move that must not come
	e.single(t, "the speaker hung for 10 s", 1)
	e.known(t, other)
	e.recovered(t, "the speaker hung for 10 s")
}

// A clock that is set moves nothing, neither on the owner's host nor on another one, and what follows is as ever: nothing that
// hosts tell each other and no deadline is a wall clock's.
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
						t.Errorf("%s tells %s ago for %s", h.Name, age, what)
					}
				}
			}
		}
	}
	const open = 10
	for _, later := range []time.Duration{time.Hour, -time.Hour} { // between two hosts whose clocks are apart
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
			t.Error("the second chance is over already")
		}
	}
	owner, other = e.Settled(t), e.Other(e.Settled(t))
	owner.KillBoth(t)
	e.taken(t, other, "the owner dies, and clocks are apart")
	e.recovered(t, "the owner dies, and clocks are apart")
}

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

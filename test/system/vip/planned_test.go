package vip

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"headgate/api/vipclient"
	"headgate/gateway/model"
	"headgate/test/kit/netns"
	"headgate/test/kit/seed"
	"headgate/test/kit/viplab"
)

// testPlannedMoves moves the virtual IP address (VIP) from its owner to the other host in every planned way.
// No request may fail, open connections must survive, and some host must hold the VIP at every moment.
func plannedMoves(t *testing.T, proxy *viplab.Proxy) {
	e := pair(t, proxy)
	for _, c := range []struct {
		what string
		do   func(owner, other *viplab.Host)
		undo func(owner *viplab.Host)
	}{
		{
			"move", func(owner, other *viplab.Host) { owner.Order(t, "move", vipclient.Order{VIP: "web", Host: other.Name}) }, func(*viplab.Host) {},
		},
		{"move, asked for elsewhere", func(_, other *viplab.Host) {
			other.Order(t, "move", vipclient.Order{VIP: "192.0.2.100", Host: other.Name})
		}, func(*viplab.Host) {}},
		{
			"release", func(owner, _ *viplab.Host) { owner.Order(t, "release", vipclient.Order{VIP: "web"}) }, func(o *viplab.Host) {
				o.Order(t, "undrain", vipclient.Order{})
			},
		},
		{
			"drain", func(owner, _ *viplab.Host) { owner.Order(t, "drain", vipclient.Order{}) }, func(o *viplab.Host) {
				o.Order(t, "undrain", vipclient.Order{})
			},
		},
		{"stop", func(owner, _ *viplab.Host) { owner.StopVIP(t) }, func(o *viplab.Host) { o.StartVIP(t) }},
	} {
		const open = 20
		owner := e.Settled(t)
		other := e.Other(owner)
		flows := []*viplab.Flows{viplab.OpenFlows(t, e.Client, viplab.Web4(), open), viplab.OpenFlows(t, e.Client, viplab.Web6(), open)}
		e.served(t)
		e.mark(t)
		c.do(owner, other)
		e.taken(t, other, c.what)
		e.unnoticed(t, c.what)
		e.came(t, c.what, 1)
		e.gapless(t, c.what)
		for _, f := range flows {
			if alive, why := f.Survivors(t, time.Now()); alive < open {
				t.Errorf("%s: %d of %d open connections survived: %s", c.what, alive, open, why)
			}
			f.Close()
		}
		c.undo(owner)
		e.known(t, other)
	}
}

// Each host in turn restarts its VIP process and nginx. Stopping the VIP process hands the VIP over, so no request may fail.
func rollingRestart(t *testing.T, proxy *viplab.Proxy) {
	e := open(t, proxy, viplab.Config{Hosts: []string{"a", "b", "c"}, VIPs: viplab.Web("preemptDelay: 100ms")})
	e.Start(t)
	e.ask(t)
	for _, h := range e.Hosts {
		h.StopVIP(t)
		h.KillProxy(t)
		h.StartProxy(t)
		h.StartVIP(t)
		e.Settled(t)
	}
	e.unnoticed(t, "a rolling restart")
	e.gapless(t, "a rolling restart")
}

// The VIP moves between three hosts in random order and at random intervals. In the first half, connections that were opened on any
// host must survive. In the second half, nginx is upgraded between moves. No request may fail.
func anyPath(t *testing.T, proxy *viplab.Proxy) {
	const moves, upgradeEvery, most = 30, 4, 200 * time.Millisecond
	random := seed.Rand(t)
	e := open(t, proxy, viplab.Config{Hosts: []string{"a", "b", "c"}, VIPs: viplab.Web("nopreempt: true")})
	for _, h := range e.Hosts {
		h.Upgradable = true
	}
	// With so few client ports, a port is reused while an earlier owner still has it in TIME_WAIT.
	e.Client.Sysctl(t, "net/ipv4/ip_local_port_range", "40000 41999")
	e.Start(t)
	clients := []*viplab.Client{
		viplab.NewPatientClient(t, e.Client, viplab.Web4(), 2*time.Millisecond, answerLimit),
		viplab.NewPatientClient(t, e.Client, viplab.Web6(), 4*time.Millisecond, answerLimit),
	}
	var flows []*viplab.Flows
	owner := e.Settled(t)
	e.mark(t)
	move := func() {
		next := e.Hosts[(slices.Index(e.Hosts, owner)+1+random.IntN(len(e.Hosts)-1))%len(e.Hosts)] // a random other host
		owner.Order(t, "move", vipclient.Order{VIP: "web", Host: next.Name})
		netns.Eventually(t, viplab.WaitTimeout, "the VIP moves to "+next.Name, func() bool { return e.has(next) })
		owner = next
		pause(random, most)
	}
	for range moves / 2 {
		flows = append(flows, viplab.OpenFlows(t, e.Client, viplab.Web4(), 1), viplab.OpenFlows(t, e.Client, viplab.Web6(), 1))
		move()
	}
	for i, f := range flows {
		if alive, why := f.Survivors(t, time.Now()); alive == 0 {
			t.Errorf("the connection that was opened before move %d is cut: %s", i/2+1, why)
		}
		f.Close()
	}
	for i := range moves / 2 {
		if i%upgradeEvery == 0 {
			e.Hosts[random.IntN(len(e.Hosts))].UpgradeProxy(t)
		}
		move()
	}
	for _, c := range clients {
		attempts := c.Finish(t)
		if d := viplab.Assess(attempts); d.Failed > 0 || d.Attempts == 0 {
			t.Errorf("%+v, want no failed request", d)
		}
	}
	e.gapless(t, "moves in any order")
}

// When three hosts start at the same time, exactly one of them must take the VIP.
func startAtOnce(t *testing.T, proxy *viplab.Proxy) {
	e := open(t, proxy, viplab.Config{Hosts: []string{"a", "b", "c"}, VIPs: viplab.Web("")})
	for _, h := range e.Hosts {
		h.StartProxy(t)
	}
	e.mark(t)
	for _, h := range e.Hosts {
		h.SpawnVIP(t)
	}
	netns.Eventually(t, viplab.WaitTimeout, "somebody has the VIP", func() bool { return len(e.kernel.Holders(viplab.Web4())) > 0 })
	for _, h := range e.Hosts {
		h.AwaitVIP(t)
	}
	owner := e.Settled(t)
	time.Sleep(2 * time.Second) // gives a second host time to take the VIP by mistake
	e.single(t, "a start at once", 1)
	e.taken(t, owner, "a start at once")
}

// headgate's TCP proxy binds the VIP itself on every host. After a move, a socket lookup on the new owner therefore finds that
// listener for the packets of old connections. Those packets must still be passed to the previous owner.
func processPortMoves(t *testing.T, proxy *viplab.Proxy) {
	e := open(t, proxy, viplab.Config{Hosts: []string{"a", "b"}, VIPs: viplab.Web("nopreempt: true")})
	port := viplab.Service(model.TCP, viplab.Web4(), 993)
	port.Local = true
	for _, h := range e.Hosts {
		(&viplab.Pods{Namespace: h.Namespace}).Listen(t, port.Address)
	}
	e.Start(t)
	e.Serve(t, port)
	var flows []*viplab.Flow
	for range 2 {
		owner := e.Settled(t)
		next := e.Other(owner)
		flows = append(flows, connect(t, e.Client, netip.AddrPort{}, port))
		owner.Order(t, "move", vipclient.Order{VIP: "web", Host: next.Name})
		netns.Eventually(t, viplab.WaitTimeout, "the client sends to the new owner", func() bool {
			return e.Settled(t) == next && slices.Equal(e.Client.Neighbour(t, viplab.Interface, viplab.Web4()),
				next.Namespace.HardwareAddr(t, viplab.Interface))
		})
		for i, f := range flows {
			if err := f.Ask(t.Context()); err != nil {
				t.Fatalf("connection %d after the move to %s: %v", i, next.Name, err)
			}
		}
	}
}

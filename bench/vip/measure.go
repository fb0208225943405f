package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/bench/stage"
	"headgate/test/kit/labhost"
	"headgate/test/kit/viplab"
)

// eventResult holds the effect of one kind of fault on clients, with one entry per repetition.
type outcome struct {
	key        string
	four, six  []viplab.Damage
	dual       []time.Duration // how long both hosts had the virtual IP (VIP) at once
	unfinished int             // repetitions in which the outage outlasted the observation
}

// contenderResults holds the results of one failover implementation, such as headgate or keepalived.
type side struct {
	name     string
	bgp      bool
	outcomes []*outcome
	survived survivors
}

// survivors counts the connections that were open before a planned stop, and how many of them still worked afterwards.
type survivors struct{ open, alive int }

// measurements holds the results of all parts of the benchmark.
type figures struct {
	ours, theirs *side // with ARP
	routed       []*side
	groups       []group
	limits       []limits
	stale        staleness
	starts       []float64 // ms from the start of three hosts until one has the VIP
	moves        moves
	flaps        int                                // further VIP moves after such a start
	takeovers    []float64                          // ms to take over 1,000 addresses
	beside       struct{ quiet, taken, back waits } // an unrelated client: before, during takeover, during failback
	silent       uint64                             // healthy hosts that were declared dead under CPU stress
	moved        int                                // VIP moves under CPU stress
}

func (s *side) of(key string) *outcome {
	for _, o := range s.outcomes {
		if o.key == key {
			return o
		}
	}
	o := &outcome{key: key}
	s.outcomes = append(s.outcomes, o)
	return o
}

func measure(ctx context.Context, p plan) (*figures, error) {
	f := &figures{}
	wanted, err := regexp.Compile(p.events)
	if err != nil {
		return nil, fmt.Errorf("-events: %w", err)
	}
	err = stage.Within(ctx, func(t testing.TB) { //nolint:contextcheck // the helpers use t.Context()
		proxy := viplab.Assemble(t, p.headgate)
		b := &bench{plan: p, proxy: proxy, wanted: wanted, figures: f}
		b.play(t)
	})
	return f, err
}

// runParts runs the selected parts sequentially. A quick run only checks that the benchmark works, so it runs the parts that mostly
// wait in parallel. The CPU-intensive parts always run last, one at a time.
func (b *bench) play(t testing.TB) {
	t.Helper()
	parts := []func(testing.TB){b.headgate}
	if b.plan.keepalived {
		parts = append(parts, b.keepalived)
	}
	if b.plan.router != "" {
		parts = append(parts, b.bgp("all"), b.bgp("owner"))
	}
	for _, part := range []struct {
		key string
		do  func(testing.TB)
	}{{"cluster_start", b.clusterStarts}, {"takeover_1000", b.takeovers}, {"planned_moves", b.plannedMoves}, {"stale_host", b.staleHost}} {
		if b.wanted.MatchString(part.key) {
			parts = append(parts, part.do)
		}
	}
	var beside errgroup.Group
	for _, part := range parts {
		if stage.Quick() {
			beside.Go(func() error { return stage.Within(t.Context(), part) })
			continue
		}
		b.inLab(t, part)
	}
	if err := beside.Wait(); err != nil {
		t.Fatal(err)
	}
	if b.plan.router != "" && b.wanted.MatchString("bgp_groups") {
		b.groupSizes(t)
	}
	if b.wanted.MatchString("group_limits") {
		b.groupLimits(t)
	}
	if b.wanted.MatchString("false_failovers") {
		b.inLab(t, b.underLoad)
	}
}

type bench struct {
	plan    plan
	proxy   *viplab.Proxy
	wanted  *regexp.Regexp // selects parts and events by key
	figures *figures
}

// inLab runs a part and its cleanups, so that its simulated hosts are gone before the next part begins.
func (b *bench) inLab(t testing.TB, part func(testing.TB)) {
	t.Helper()
	if err := stage.Within(t.Context(), part); err != nil {
		t.Fatal(err)
	}
}

func (b *bench) headgate(t testing.TB) {
	t.Helper()
	l := viplab.New(t, viplab.Config{
		Binary: b.plan.headgate, Proxy: b.proxy, Hosts: []string{"a", "b"}, VIPs: viplab.Web("preemptDelay: 300ms"),
	})
	l.Hosts[0].Settings = []string{"priority: 150"}
	b.figures.ours = &side{name: "headgate"}
	b.playEvents(t, l, headgate{l}, b.figures.ours, b.plan.repeats)
}

func (b *bench) keepalived(t testing.TB) {
	t.Helper()
	l := viplab.New(t, viplab.Config{Binary: b.plan.headgate, Proxy: b.proxy, Hosts: []string{"a", "b"}, VIPs: viplab.Web("")})
	b.figures.theirs = &side{name: "keepalived"}
	rival := &keepalived{lab: l, interval: b.plan.advertInterval, running: map[*viplab.Host]*labhost.Process{}}
	b.playEvents(t, l, rival, b.figures.theirs, b.plan.rivals)
}

// measureEvents starts a contender on both hosts, and measures each selected event repeatedly.
func (b *bench) playEvents(t testing.TB, l *viplab.Lab, c contender, into *side, repeats int) {
	t.Helper()
	r := &round{plan: b.plan, lab: l, side: into, contender: c, kernel: l.Watch(t)}
	events := slices.DeleteFunc(r.events(), func(e event) bool {
		if into.bgp {
			return !b.wanted.MatchString(into.name + "/" + e.key)
		}
		return !b.wanted.MatchString(e.key) || stage.Quick() && into.name == "keepalived" && e.tedious
	})
	if len(events) == 0 {
		return
	}
	if k, ok := c.(*keepalived); ok {
		k.kernel = r.kernel
	}
	for _, h := range l.Hosts {
		h.StartProxy(t)
	}
	for _, h := range l.Hosts {
		c.Start(t, h)
	}
	c.Settled(t)
	r.clients = []*viplab.Client{
		viplab.NewClient(t, l.Client, viplab.Web4(), time.Millisecond), viplab.NewClient(t, l.Client, viplab.Web6(), 2*time.Millisecond),
	}
	for _, e := range events {
		for range repeats {
			r.play(t, e)
		}
	}
}

// eventRunner injects faults into the hosts of one contender, and observes the clients.
type round struct {
	plan      plan
	lab       *viplab.Lab
	side      *side
	contender contender
	kernel    *viplab.Kernel
	clients   []*viplab.Client // IPv4 and IPv6
}

// event is a fault of the first host, which owns the VIP, together with its repair.
type event struct {
	key string
	// slow events are skipped for keepalived in a quick run.
	tedious bool
	fault   func(t testing.TB)
	// minDuration is the shortest time until the repair. The fault lasts longer, by up to maxObservation, while clients still fail.
	hold time.Duration
	mend func(t testing.TB)
	// failbackKey, if set, records the VIP's return to the first host as a separate result.
	back string
}

// controlEvent is the key of an event without a fault. It shows the machine's background noise.
const nothing = "nothing"

// These bound the time for which clients are observed after a fault.
const (
	short = 300 * time.Millisecond
	limit = 8 * time.Second
)

func (r *round) events() []event {
	a, b := r.lab.Hosts[0], r.lab.Hosts[1]
	c := r.contender
	// These times are long enough for the failure detection to react. keepalived needs longer.
	split, dead := 1500*time.Millisecond, 2500*time.Millisecond
	if c.Talk() == viplab.VRRP {
		split, dead = 4*time.Second, 4*time.Second
	}
	var walls []*viplab.Firewall
	start := func(t testing.TB) { c.Start(t, a) }
	startProxy := func(t testing.TB) { a.StartProxy(t) }
	return []event{
		{key: nothing, hold: time.Second, fault: func(testing.TB) {}, mend: func(testing.TB) {}},
		{key: "planned_stop", hold: short, fault: func(t testing.TB) { c.Stop(t, a) }, mend: start, back: "preferred_returns"},
		{key: "kill_daemon", tedious: true, hold: dead, fault: func(t testing.TB) { c.Kill(t, a) }, mend: r.restart},
		{key: "kill_both", hold: short, fault: func(t testing.TB) { c.KillBoth(t, a) }, mend: func(t testing.TB) { startProxy(t); r.restart(t) }},
		{
			key: "link_down", tedious: true, hold: short, fault: func(t testing.TB) { r.unplug(t, a) }, mend: func(t testing.TB) {
				r.lab.LAN.Plug(t, a.Namespace, viplab.Interface)
			},
		},
		{
			key: "silent_cut", tedious: true, hold: short, fault: func(t testing.TB) { r.lab.LAN.Cut(t, a.Namespace, viplab.Interface) },
			mend: func(t testing.TB) { r.lab.LAN.Heal(t, a.Namespace, viplab.Interface) }, back: "heal",
		},
		{key: "proxy_dead", tedious: true, hold: short, fault: func(t testing.TB) { a.KillProxy(t) }, mend: startProxy},
		{key: "proxy_hung", tedious: true, hold: short, fault: func(t testing.TB) { a.FreezeProxy(t) }, mend: func(t testing.TB) { a.ThawProxy(t) }},
		{
			key: "partition", tedious: true, hold: split,
			fault: func(t testing.TB) { walls = viplab.Both(t, a, b, c.Talk()) },
			mend: func(t testing.TB) {
				walls[1].Dropped(t) // Verify that the partition really blocked packets.
				for _, w := range walls {
					w.Open(t)
				}
			},
		},
		{key: "sigstop", tedious: true, hold: r.plan.longPause, fault: func(t testing.TB) { c.Freeze(t, a) }, mend: func(t testing.TB) { c.Thaw(t, a) }},
	}
}

// restart starts the first host's failover process again after SIGKILL. keepalived removes its leftover addresses when it starts.
func (r *round) restart(t testing.TB) {
	t.Helper()
	r.contender.Start(t, r.lab.Hosts[0])
}

func (r *round) unplug(t testing.TB, h *viplab.Host) {
	t.Helper()
	r.lab.LAN.Unplug(t, h.Namespace, viplab.Interface)
	const noCarrier = "down"
	until(t, "the carrier is gone", func() bool {
		state := h.Namespace.Link(t, viplab.Interface).Attrs().OperState.String()
		return state == noCarrier || state == "lower-layer-down"
	})
}

// runEvent injects a fault, records its effect, and repairs it.
func (r *round) play(t testing.TB, e event) {
	t.Helper()
	var flows []*viplab.Flows
	if e.key == "planned_stop" {
		flows = append(flows, viplab.OpenFlows(t, r.lab.Client, viplab.Web4(), r.plan.flows),
			viplab.OpenFlows(t, r.lab.Client, viplab.Web6(), r.plan.flows))
	}
	r.mark(t)
	// Wait for a random time, so that faults hit different points of the heartbeat interval.
	pause(t, rand.N(200*time.Millisecond)) //nolint:gosec // only jitter
	began := time.Now()
	e.fault(t)
	r.look(t, e.key, began, e.hold)
	for _, f := range flows {
		alive, _ := f.Survivors(t, time.Now())
		r.side.survived.open += r.plan.flows
		r.side.survived.alive += alive
		f.Close()
	}
	r.mark(t)
	began = time.Now()
	e.mend(t)
	r.contender.Settled(t)
	if e.back != "" {
		r.look(t, e.back, began, short)
	}
	r.calm(t)
}

// observe waits for at least minDuration and until new connections succeed, and then records the outage under the key.
func (r *round) look(t testing.TB, key string, began time.Time, least time.Duration) {
	t.Helper()
	if rest := least - time.Since(began); rest > 0 {
		pause(t, rest)
	}
	var all [2][]viplab.Attempt
	last := time.Now()
	for {
		pause(t, viplab.Flying)
		calm := true
		for i, c := range r.clients {
			for _, a := range c.Cut(t) {
				all[i] = append(all[i], a)
				if a.Error != "" && a.Began.After(last) {
					calm = false
				}
			}
		}
		last = time.Now().Add(-viplab.Flying)
		if calm || time.Since(began) > limit+least {
			break
		}
	}
	o := r.side.of(key)
	four, six := viplab.Assess(all[0]), viplab.Assess(all[1])
	o.four, o.six = append(o.four, four), append(o.six, six)
	t.Logf("%s/%s: IPv4 %s; IPv6 %s", r.side.name, key, four, six)
	if !r.side.bgp { // With BGP, all hosts always have the address.
		o.dual = append(o.dual, max(r.kernel.Shares(t, viplab.Web4(), began).Several, r.kernel.Shares(t, viplab.Web6(), began).Several))
	}
	if four.Lasting || six.Lasting {
		o.unfinished++
	}
}

// awaitRecovery waits until no client fails any more after a repair. With keepalived, that can take almost a minute.
func (r *round) calm(t testing.TB) {
	t.Helper()
	pause(t, short)
	until(t, "clients are served by all", func() bool {
		r.mark(t)
		pause(t, viplab.Flying)
		for _, c := range r.clients {
			if d := viplab.Assess(c.Cut(t)); d.Failed > 0 || d.Attempts == 0 {
				return false
			}
		}
		return true
	})
}

// discardAttempts drops the connection attempts that the clients have recorded so far.
func (r *round) mark(t testing.TB) {
	t.Helper()
	for _, c := range r.clients {
		c.Cut(t)
	}
}

func pause(t testing.TB, d time.Duration) {
	t.Helper()
	if err := stage.Wait(t.Context(), d); err != nil {
		t.Fatal(err)
	}
}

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
type eventResult struct {
	key        string          // the name of the event, such as "link_down"
	ipv4, ipv6 []viplab.Damage // the failures that each client has seen
	splitBrain []time.Duration // how long both hosts had the VIP at once
	unfinished int             // repetitions in which the outage outlasted the observation
}

type contenderResults struct {
	name         string
	bgp          bool
	eventResults []*eventResult
	survived     survivors
}

// survivors counts the connections that were open before a planned stop, and how many of them still worked afterwards.
type survivors struct{ open, alive int }

type measurements struct {
	headgate, keepalived *contenderResults // failovers of a VIP that is announced by ARP
	withBGP              []*contenderResults
	faults               []*faultResult
	busy                 []*busyResult
	groups               []hostGroupResult
	limits               []limitAccuracy
	stale                staleResults // the outage when the VIP's owner misses updates of the cluster
	starts               []float64    // ms from the start of three hosts until one has the VIP
	flaps                int          // further VIP moves after such a start
	moves                moveResults
	takeovers            []float64 // ms to take over 1,000 addresses
	falseDetections      uint64    // healthy hosts that were declared dead under CPU stress
	falseFailovers       int       // VIP moves under CPU stress

	// bystander shows how moving 1,000 addresses affects a client that uses none of them.
	bystander struct{ beforeTakeover, duringTakeover, duringFailback bystanderStats }
}

func (r *contenderResults) resultFor(key string) *eventResult {
	for _, result := range r.eventResults {
		if result.key == key {
			return result
		}
	}
	result := &eventResult{key: key}
	r.eventResults = append(r.eventResults, result)
	return result
}

func measure(ctx context.Context, opts options) (*measurements, error) {
	results := &measurements{}
	wanted, err := regexp.Compile(opts.events)
	if err != nil {
		return nil, fmt.Errorf("-events: %w", err)
	}
	err = stage.RunWithTB(ctx, func(t testing.TB) { //nolint:contextcheck // the helpers use t.Context()
		proxy := viplab.GenerateProxy(t, opts.headgate)
		b := &bench{opts: opts, proxy: proxy, keyPattern: wanted, results: results}
		b.runParts(t)
	})
	return results, err
}

// runParts runs the selected parts of the benchmark, normally one after another. A quick run only checks that the benchmark works, so it
// saves time: the parts that spend most of their time waiting run in parallel. The CPU-intensive parts always run last, one at a time.
func (b *bench) runParts(t testing.TB) {
	t.Helper()
	parts := []func(testing.TB){b.measureHeadgate}
	if b.opts.keepalived {
		parts = append(parts, b.measureKeepalived)
	}
	if b.opts.router != "" {
		parts = append(parts, b.bgpFailovers("all"), b.bgpFailovers("owner"))
	}
	for _, part := range []struct {
		key string
		do  func(testing.TB)
	}{
		{"cluster_start", b.measureClusterStarts}, {"takeover_1000", b.measureTakeovers}, {"planned_moves", b.measurePlannedMoves},
		{"stale_host", b.measureStaleHost},
	} {
		if b.keyPattern.MatchString(part.key) {
			parts = append(parts, part.do)
		}
	}
	var parallel errgroup.Group
	for _, part := range parts {
		if stage.Quick() {
			parallel.Go(func() error { return stage.RunWithTB(t.Context(), part) })
			continue
		}
		b.runAndCleanUp(t, part)
	}
	if err := parallel.Wait(); err != nil {
		t.Fatal(err)
	}
	b.measureFaults(t)
	b.measureBusySite(t)
	if b.opts.router != "" && b.keyPattern.MatchString("bgp_groups") {
		b.measureGroupSizes(t)
	}
	if b.keyPattern.MatchString("group_limits") {
		b.measureGroupLimits(t)
	}
	if b.keyPattern.MatchString("false_failovers") {
		b.runAndCleanUp(t, b.measureUnderStress)
	}
}

type bench struct {
	opts       options
	proxy      *viplab.Proxy
	keyPattern *regexp.Regexp // selects parts and events by key
	results    *measurements
}

// runAndCleanUp runs a part and its cleanups, so that its simulated hosts are gone before the next part begins.
func (b *bench) runAndCleanUp(t testing.TB, part func(testing.TB)) {
	t.Helper()
	if err := stage.RunWithTB(t.Context(), part); err != nil {
		t.Fatal(err)
	}
}

func (b *bench) measureHeadgate(t testing.TB) {
	t.Helper()
	lab := viplab.New(t, viplab.Config{
		Binary: b.opts.headgate, Proxy: b.proxy, Hosts: []string{"a", "b"}, VIPs: viplab.Web("preemptDelay: 300ms"),
	})
	lab.Hosts[0].Settings = []string{"priority: 150"}
	b.results.headgate = &contenderResults{name: "headgate"}
	b.measureEvents(t, lab, headgateContender{lab}, b.results.headgate, b.opts.repeats)
}

func (b *bench) measureKeepalived(t testing.TB) {
	t.Helper()
	lab := viplab.New(t, viplab.Config{Binary: b.opts.headgate, Proxy: b.proxy, Hosts: []string{"a", "b"}, VIPs: viplab.Web("")})
	b.results.keepalived = &contenderResults{name: "keepalived"}
	software := &keepalivedContender{lab: lab, advertInterval: b.opts.advertInterval, running: map[*viplab.Host]*labhost.Process{}}
	b.measureEvents(t, lab, software, b.results.keepalived, b.opts.keepalivedRepeats)
}

func (b *bench) measureEvents(t testing.TB, lab *viplab.Lab, c contender, results *contenderResults, repeats int) {
	t.Helper()
	r := &eventRunner{opts: b.opts, lab: lab, results: results, contender: c, addressWatcher: lab.Watch(t)}
	isSkipped := func(e event) bool {
		if results.bgp { // The user selects these events by names such as "bgp_all/link_down".
			return !b.keyPattern.MatchString(results.name + "/" + e.key)
		}
		tooSlow := stage.Quick() && results.name == "keepalived" && e.slow
		return !b.keyPattern.MatchString(e.key) || tooSlow
	}
	events := slices.DeleteFunc(r.events(), isSkipped)
	if len(events) == 0 {
		return
	}
	// keepalived's AwaitSettled needs the watcher to find out which host has the VIP.
	if k, ok := c.(*keepalivedContender); ok {
		k.addressWatcher = r.addressWatcher
	}
	startPair(t, lab, c)
	r.clients = []*viplab.Client{
		viplab.NewClient(t, lab.Client, viplab.Web4(), time.Millisecond), viplab.NewClient(t, lab.Client, viplab.Web6(), 2*time.Millisecond),
	}
	for _, e := range events {
		for range repeats {
			r.runEvent(t, e)
		}
	}
}

type eventRunner struct {
	opts           options
	lab            *viplab.Lab
	results        *contenderResults
	contender      contender
	addressWatcher *viplab.AddressWatcher
	clients        []*viplab.Client // IPv4 and IPv6
}

// event is a fault of the first host, which owns the VIP, together with its repair.
type event struct {
	key string
	// slow events are skipped for keepalived in a quick run.
	slow  bool
	fault func(t testing.TB)
	// minDuration is the shortest time between the fault and its repair. If clients still fail after that time, the repair waits until
	// they succeed again, but for at most maxObservation.
	minDuration time.Duration
	repair      func(t testing.TB)
	// failbackKey, if set, records the VIP's return to the first host as a separate result.
	failbackKey string
}

// baselineEvent is the key of an event without a fault. It shows the machine's background noise.
const baselineEvent = "nothing"

// These bound the time for which clients are observed after a fault.
const (
	minObservation = 300 * time.Millisecond
	maxObservation = 8 * time.Second
)

func (r *eventRunner) events() []event {
	owner, standby := r.lab.Hosts[0], r.lab.Hosts[1]
	c := r.contender
	// partitionTime is how long the heartbeats are blocked, and deadTime is how long the killed failover process stays down. Both are long
	// enough for the failure detection to react. keepalived needs longer.
	partitionTime := 1500 * time.Millisecond
	deadTime := 3500 * time.Millisecond
	if c.ControlProtocol() == viplab.VRRP {
		partitionTime, deadTime = 4*time.Second, 4*time.Second
	}
	var firewalls []*viplab.Firewall // installed by the fault of the event "partition", and removed by its repair
	start := func(t testing.TB) { c.Start(t, owner) }
	startProxy := func(t testing.TB) { owner.StartProxy(t) }
	return []event{
		{key: baselineEvent, minDuration: time.Second, fault: func(testing.TB) {}, repair: func(testing.TB) {}},
		{
			key: "planned_stop", minDuration: minObservation, fault: func(t testing.TB) { c.Stop(t, owner) }, repair: start,
			failbackKey: "preferred_returns",
		},
		// Despite its key, this event kills the failover process. For headgate, that is the VIP process and not the daemon.
		{key: "kill_daemon", slow: true, minDuration: deadTime, fault: func(t testing.TB) { c.Kill(t, owner) }, repair: r.restart},
		{ // kills the failover process and nginx
			key: "kill_both", minDuration: minObservation, fault: func(t testing.TB) { c.KillBoth(t, owner) },
			repair: func(t testing.TB) { startProxy(t); r.restart(t) },
		},
		{
			key: "link_down", slow: true, minDuration: minObservation,
			fault:  func(t testing.TB) { r.unplug(t, owner) },
			repair: func(t testing.TB) { r.lab.LAN.Plug(t, owner.Namespace, viplab.Interface) },
		},
		{ // drops all packets, while the link stays up
			key: "silent_cut", slow: true, minDuration: minObservation,
			fault:  func(t testing.TB) { r.lab.LAN.Cut(t, owner.Namespace, viplab.Interface) },
			repair: func(t testing.TB) { r.lab.LAN.Heal(t, owner.Namespace, viplab.Interface) }, failbackKey: "heal",
		},
		{key: "proxy_dead", slow: true, minDuration: minObservation, fault: func(t testing.TB) { owner.KillProxy(t) }, repair: startProxy},
		{
			key: "proxy_hung", slow: true, minDuration: minObservation, fault: func(t testing.TB) { owner.FreezeProxy(t) },
			repair: func(t testing.TB) { owner.ThawProxy(t) },
		},
		{ // blocks only the heartbeats between the hosts, while clients still reach both
			key: "partition", slow: true, minDuration: partitionTime,
			fault: func(t testing.TB) { firewalls = viplab.BlockBoth(t, owner, standby, c.ControlProtocol()) },
			repair: func(t testing.TB) {
				firewalls[1].AwaitDrop(t) // There is one firewall on each host. Verify that the second has really blocked packets.
				for _, firewall := range firewalls {
					firewall.Remove(t)
				}
			},
		},
		{
			key: "sigstop", slow: true, minDuration: r.opts.longPause, fault: func(t testing.TB) { c.Freeze(t, owner) },
			repair: func(t testing.TB) { c.Thaw(t, owner) },
		},
	}
}

// keepalived removes its leftover addresses when it starts.
func (r *eventRunner) restart(t testing.TB) {
	t.Helper()
	r.contender.Start(t, r.lab.Hosts[0])
}

func (r *eventRunner) unplug(t testing.TB, h *viplab.Host) {
	t.Helper()
	r.lab.LAN.Unplug(t, h.Namespace, viplab.Interface)
	const noCarrier = "down"
	waitUntil(t, "the carrier is gone", func() bool {
		state := h.Namespace.Link(t, viplab.Interface).Attrs().OperState.String()
		return state == noCarrier || state == "lower-layer-down"
	})
}

func (r *eventRunner) runEvent(t testing.TB, e event) {
	t.Helper()
	// A planned stop should not break open connections, so open some, and count the survivors afterwards.
	var flows []*viplab.Flows
	if e.key == "planned_stop" {
		flows = append(flows, viplab.OpenFlows(t, r.lab.Client, viplab.Web4(), r.opts.openConnections),
			viplab.OpenFlows(t, r.lab.Client, viplab.Web6(), r.opts.openConnections))
	}
	r.discardAttempts(t)
	// Wait for a random time, so that faults hit different points of the heartbeat interval.
	pause(t, rand.N(200*time.Millisecond))
	faultAt := time.Now()
	e.fault(t)
	r.observe(t, e.key, faultAt, e.minDuration)
	for _, f := range flows {
		alive, _ := f.Survivors(t, time.Now())
		r.results.survived.open += r.opts.openConnections
		r.results.survived.alive += alive
		f.Close()
	}
	r.discardAttempts(t)
	repairAt := time.Now()
	e.repair(t)
	r.contender.AwaitSettled(t)
	if e.failbackKey != "" {
		r.observe(t, e.failbackKey, repairAt, minObservation)
	}
	r.awaitRecovery(t)
}

func (r *eventRunner) observe(t testing.TB, key string, began time.Time, minDuration time.Duration) {
	t.Helper()
	if rest := minDuration - time.Since(began); rest > 0 {
		pause(t, rest)
	}
	ipv4Attempts, ipv6Attempts := r.collectUntilRecovered(t, began.Add(minDuration+maxObservation))
	result := r.results.resultFor(key)
	ipv4, ipv6 := viplab.Assess(ipv4Attempts), viplab.Assess(ipv6Attempts)
	result.ipv4 = append(result.ipv4, ipv4)
	result.ipv6 = append(result.ipv6, ipv6)
	t.Logf("%s/%s: IPv4 %s; IPv6 %s", r.results.name, key, ipv4, ipv6)
	if !r.results.bgp { // With BGP, all hosts always have the address.
		result.splitBrain = append(result.splitBrain,
			max(r.addressWatcher.Ownership(t, viplab.Web4(), began).LongestOverlap,
				r.addressWatcher.Ownership(t, viplab.Web6(), began).LongestOverlap))
	}
	if ipv4.StillFailing || ipv6.StillFailing {
		result.unfinished++
	}
}

// collectUntilRecovered collects the clients' connection attempts in rounds, until a round has no recent failure, or until the deadline.
// Each round lasts MaxAttemptTime, which is the longest that one attempt can take.
func (r *eventRunner) collectUntilRecovered(t testing.TB, deadline time.Time) (ipv4, ipv6 []viplab.Attempt) {
	t.Helper()
	ipv4Client, ipv6Client := r.clients[0], r.clients[1]
	// An attempt from before this call may still time out although the outage is over. So its failure does not count as recent.
	recentSince := time.Now()
	isRecentFailure := func(a viplab.Attempt) bool { return a.Error != "" && a.Began.After(recentSince) }
	for {
		pause(t, viplab.MaxAttemptTime)
		newIPv4, newIPv6 := ipv4Client.TakeAttempts(t), ipv6Client.TakeAttempts(t)
		ipv4, ipv6 = append(ipv4, newIPv4...), append(ipv6, newIPv6...)
		stillFailing := slices.ContainsFunc(newIPv4, isRecentFailure) || slices.ContainsFunc(newIPv6, isRecentFailure)
		if !stillFailing || time.Now().After(deadline) {
			return ipv4, ipv6
		}
		// The next round must count the attempts that are still running, which TakeAttempts has not returned yet. They began at most
		// MaxAttemptTime ago.
		recentSince = time.Now().Add(-viplab.MaxAttemptTime)
	}
}

// awaitRecovery waits until no client fails any more after a repair. With keepalived, that can take almost a minute.
func (r *eventRunner) awaitRecovery(t testing.TB) {
	t.Helper()
	pause(t, minObservation)
	waitUntil(t, "clients are served by all", func() bool {
		r.discardAttempts(t)
		pause(t, viplab.MaxAttemptTime)
		for _, c := range r.clients {
			if summary := viplab.Assess(c.TakeAttempts(t)); summary.Failed > 0 || summary.Attempts == 0 {
				return false
			}
		}
		return true
	})
}

func (r *eventRunner) discardAttempts(t testing.TB) {
	t.Helper()
	for _, c := range r.clients {
		c.TakeAttempts(t)
	}
}

func pause(t testing.TB, d time.Duration) {
	t.Helper()
	if err := stage.Wait(t.Context(), d); err != nil {
		t.Fatal(err)
	}
}

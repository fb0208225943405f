package main

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"headgate/bench/figure"
	"headgate/bench/stage"
	"headgate/test/kit/labhost"
	"headgate/test/kit/viplab"
)

// This file measures what pauses, partitions and deaths cost the open connections. Each repetition has a new lab, because a host that
// still keeps connections from an earlier fault would change the result.

const (
	// faultConnections is the number of connections for each IP family that are opened before the fault. A quarter as many follow during it.
	faultConnections = 8
	// patience is how long an open connection may wait for a response before it counts as lost.
	patience = 10 * time.Second
	// aftermath is how long a repaired group is watched. Default keepalived may change its state that much later.
	aftermath = 4 * time.Second
	// faultClientInterval is the time between new connections. It is long, because several labs run at once.
	faultClientInterval = 10 * time.Millisecond
	fastAdvertInterval  = 20 * time.Millisecond
)

// pair is a running lab whose first host owns the VIP.
type pair struct {
	*viplab.Lab
	software contender
}

type faultKind struct {
	key      string
	duration time.Duration
	victims  []int
	begin    func(t testing.TB, p pair, h *viplab.Host) (repair func())
	// isPromised means that headgate must lose no more connections than default keepalived.
	isPromised bool
}

func faultKinds() []faultKind {
	const longestPromised = 2500 * time.Millisecond
	owner, standby, both := []int{0}, []int{1}, []int{0, 1}
	var kinds []faultKind
	add := func(name string, victims []int, begin func(testing.TB, pair, *viplab.Host) func(), seconds ...float64) {
		for _, s := range seconds {
			d := time.Duration(s * float64(time.Second))
			isPromised := d <= longestPromised || victims[0] != owner[0]
			kinds = append(kinds, faultKind{fmt.Sprintf("%s_%dms", name, d.Milliseconds()), d, victims, begin, isPromised})
		}
	}
	add("owner_paused", owner, pauseHost, 0.3, 2.5, 5)
	add("owner_isolated", owner, isolate, 1, 2.5)
	add("nginx_paused", owner, pauseProxy, 2.5)
	add("process_paused", owner, pauseSoftware, 2.5)
	add("standby_paused", standby, pauseHost, 2.5)
	add("standby_isolated", standby, isolate, 10)
	add("both_paused", both, pauseHost, 2.5)
	add("both_isolated", both, isolate, 2.5)
	return append(kinds, faultKind{"power_loss", 2 * time.Second, owner, cutPower, true},
		faultKind{"nginx_killed", 2 * time.Second, owner, killProxy, true})
}

func isolate(t testing.TB, p pair, h *viplab.Host) func() {
	p.LAN.Cut(t, h.Namespace, viplab.Interface)
	return func() { p.LAN.Heal(t, h.Namespace, viplab.Interface) }
}

func pauseProxy(t testing.TB, _ pair, h *viplab.Host) func() {
	h.FreezeProxy(t)
	return func() { h.ThawProxy(t) }
}

func pauseSoftware(t testing.TB, p pair, h *viplab.Host) func() {
	p.software.Freeze(t, h)
	return func() { p.software.Thaw(t, h) }
}

// The kernel of a paused machine responds to nothing either.
func pauseHost(t testing.TB, p pair, h *viplab.Host) func() {
	resumeSoftware, resumeProxy, heal := pauseSoftware(t, p, h), pauseProxy(t, p, h), isolate(t, p, h)
	return func() { heal(); resumeProxy(); resumeSoftware() }
}

func cutPower(t testing.TB, p pair, h *viplab.Host) func() {
	isolate(t, p, h)
	p.software.KillBoth(t, h)
	return func() {}
}

func killProxy(t testing.TB, _ pair, h *viplab.Host) func() {
	h.KillProxy(t)
	return func() {}
}

type faultContender struct {
	name  string
	start func(t testing.TB) pair
}

func (b *bench) faultContenders() []faultContender {
	list := []faultContender{{"headgate", b.startHeadgatePair}}
	if b.opts.keepalived {
		list = append(list, faultContender{"keepalived", b.keepalivedPair(time.Second)},
			faultContender{"keepalived_fast", b.keepalivedPair(fastAdvertInterval)})
	}
	if b.opts.router != "" {
		const bfd = "bfd: true"
		list = append(list, faultContender{"bgp_all", b.bgpPair("all", bfd)}, faultContender{"bgp_owner", b.bgpPair("owner", bfd)},
			faultContender{"bgp_all_slow", b.bgpPair("all", bfd+", bfdInterval: 1500ms", "misses: 60", "proxyTimeout: 3s")})
	}
	return list
}

func (b *bench) newPairLab(t testing.TB) *viplab.Lab {
	return viplab.New(t, viplab.Config{Binary: b.opts.headgate, Proxy: b.proxy, Hosts: []string{"a", "b"}, VIPs: viplab.Web("")})
}

func (b *bench) startHeadgatePair(t testing.TB) pair {
	lab := b.newPairLab(t)
	lab.Hosts[0].Settings = []string{"priority: 150"}
	return startPair(t, lab, headgateContender{lab})
}

func (b *bench) keepalivedPair(advertInterval time.Duration) func(testing.TB) pair {
	return func(t testing.TB) pair {
		lab := b.newPairLab(t)
		return startPair(t, lab, &keepalivedContender{
			lab: lab, addressWatcher: lab.Watch(t), advertInterval: advertInterval, running: map[*viplab.Host]*labhost.Process{},
		})
	}
}

func (b *bench) bgpPair(announcedBy, peerSettings string, hostSettings ...string) func(testing.TB) pair {
	return func(t testing.TB) pair {
		config := b.bgpLabConfig(announcedBy, "a", "b")
		config.PeerSettings = peerSettings
		lab := viplab.New(t, config)
		lab.Hosts[0].Settings = append([]string{"priority: 150"}, hostSettings...)
		lab.Hosts[1].Settings = hostSettings
		lab.Router.Start(t)
		return startPair(t, lab, newHeadgateWithBGP(lab, announcedBy))
	}
}

func startPair(t testing.TB, lab *viplab.Lab, software contender) pair {
	t.Helper()
	for _, h := range lab.Hosts {
		h.StartProxy(t)
	}
	for _, h := range lab.Hosts {
		software.Start(t, h)
	}
	software.AwaitSettled(t)
	return pair{lab, software}
}

// faultResult sums up the repetitions of one fault with one contender.
type faultResult struct {
	kind      faultKind
	contender string

	mu         sync.Mutex // guards the fields below
	outagesMs  []float64
	noticedMs  []float64 // for each lost connection, the time from the fault until its client has noticed
	open, lost int
}

func (b *bench) measureFaults(t testing.TB) {
	t.Helper()
	var labs errgroup.Group
	labs.SetLimit(max(1, b.opts.faultLabs))
	for _, kind := range faultKinds() {
		for _, c := range b.faultContenders() {
			if b.opts.faultRepeats == 0 || !b.keyPattern.MatchString("faults/"+c.name+"/"+kind.key) {
				continue
			}
			result := &faultResult{kind: kind, contender: c.name}
			b.results.faults = append(b.results.faults, result)
			for range b.opts.faultRepeats {
				labs.Go(func() error {
					return stage.RunWithTB(t.Context(), func(t testing.TB) { result.measure(t, c.start(t)) })
				})
			}
		}
	}
	if err := labs.Wait(); err != nil {
		t.Fatal(err)
	}
}

func (r *faultResult) measure(t testing.TB, p pair) {
	t.Helper()
	addresses := []netip.Addr{viplab.Web4(), viplab.Web6()}
	pause(t, time.Second) // The owner's first announcements must be over.
	var flows []*viplab.Flows
	var clients []*viplab.Client
	for _, ip := range addresses {
		// On a busy machine, keepalived with fast timers fails over even before the fault. That must not end the whole benchmark.
		early := viplab.OpenFlowsDuringFault(t.Context(), p.Client, ip, faultConnections, patience)
		t.Cleanup(early.Close)
		flows = append(flows, early)
		clients = append(clients, viplab.NewClient(t, p.Client, ip, faultClientInterval))
	}
	pause(t, rand.N(time.Second)) // Faults hit different points of keepalived's interval.

	began := time.Now()
	var repairs []func()
	for _, victim := range r.kind.victims {
		repairs = append(repairs, r.kind.begin(t, p, p.Hosts[victim]))
	}
	pause(t, time.Until(began.Add(r.kind.duration/2)))
	latecomers := make(chan *viplab.Flows, len(addresses))
	for _, ip := range addresses {
		go func() {
			latecomers <- viplab.OpenFlowsDuringFault(t.Context(), p.Client, ip, faultConnections/4, patience)
		}()
	}
	pause(t, time.Until(began.Add(r.kind.duration)))
	for _, repair := range repairs {
		repair()
	}
	pause(t, aftermath)
	for range addresses {
		late := <-latecomers
		t.Cleanup(late.Close)
		flows = append(flows, late)
	}
	r.record(t, began, clients, flows)
}

func (r *faultResult) record(t testing.TB, began time.Time, clients []*viplab.Client, flows []*viplab.Flows) {
	t.Helper()
	var outage time.Duration
	for _, c := range clients {
		outage = max(outage, viplab.Assess(c.Finish(t)).Outage)
	}
	open, lost, end := 0, 0, time.Now()
	var noticed []float64
	for _, f := range flows {
		alive, _ := f.Survivors(t, end)
		open, lost = open+f.Count(), lost+f.Count()-alive
		for _, at := range f.FailureTimes() {
			noticed = append(noticed, figure.Milliseconds(at.Sub(began)))
		}
	}
	t.Logf("faults/%s/%s: outage %s; %d of %d connections lost", r.contender, r.kind.key, outage.Round(time.Millisecond), lost, open)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.outagesMs = append(r.outagesMs, figure.Milliseconds(outage))
	r.noticedMs = append(r.noticedMs, noticed...)
	r.open, r.lost = r.open+open, r.lost+lost
}

type faultSummary struct {
	Outage  figure.Spread `json:"outage_ms"`
	Open    int           `json:"open"`
	Lost    int           `json:"lost"`
	Noticed figure.Spread `json:"noticed_ms"`
}

func reportFaults(out io.Writer, opts options, results []*faultResult, jsonResult map[string]any) error {
	if len(results) == 0 {
		return nil
	}
	byFault := map[string]map[string]faultSummary{}
	for _, r := range results {
		if byFault[r.kind.key] == nil {
			byFault[r.kind.key] = map[string]faultSummary{}
		}
		byFault[r.kind.key][r.contender] = faultSummary{
			Outage: figure.SpreadOf(r.outagesMs).Rounded(0), Open: r.open, Lost: r.lost, Noticed: figure.SpreadOf(r.noticedMs).Rounded(0),
		}
	}
	jsonResult["faults"] = byFault
	var table figure.Table
	table.Row("fault", "by", "outage ms", "lost", "noticed after ms", "no worse than keepalived")
	for _, r := range results {
		verdict := ""
		if rival, measured := byFault[r.kind.key]["keepalived"]; measured && r.kind.isPromised && r.contender == "headgate" {
			verdict = map[bool]string{true: "yes", false: "MISSED"}[r.lost <= rival.Lost]
		}
		lost := fmt.Sprintf("%d of %d", r.lost, r.open)
		table.Row(r.kind.key, r.contender, formatSpread(r.outagesMs), lost, formatSpread(r.noticedMs), verdict)
	}
	const notes = "each fault %d times, in %d labs at once; a new connection each %s; open connections send every 100 ms,\n" +
		"and are lost after a reset or %s without a response; an outage ends at the latest %s after the repair\n" +
		"keepalived_fast: advert_int %g; bgp_all_slow: bfdInterval 1500ms, vip.misses 60, vip.proxyTimeout 3s\n\n"
	_, err := fmt.Fprintf(out, notes,
		opts.faultRepeats, opts.faultLabs, faultClientInterval, patience, aftermath, fastAdvertInterval.Seconds())
	if err != nil {
		return err
	}
	return table.Write(out)
}

package dsr

import (
	"cmp"
	"context"
	"maps"
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/gateway/reach"
	"headgate/internal/retry"
	"headgate/vip/pathprobe"
)

// This file decides which probes run when, and turns their outcomes into faults. experiments.go has the probes themselves.
const (
	// A check runs every checkInterval, and every retryInterval while a failure is not confirmed yet.
	checkInterval, retryInterval = 10 * time.Second, 500 * time.Millisecond
	// confirmFailures must occur in a row before a node is left out.
	confirmFailures = 3
	// A node returns after it has not failed for minHold. That time doubles with each relapse, up to maxHold. After maxHold, the node
	// also returns if its probes are inconclusive.
	minHold, maxHold = 15 * time.Second, 10 * time.Minute
	// A host starts at most checksPerSecond, however many ports and nodes there are, and knows at most maxChecks.
	checksPerSecond, maxChecks = 8, 8192
	// routinePerSecond of them may be neither new nor suspicious. Each costs about 1 ms of CPU time, which an idle host pays for ever.
	routinePerSecond = 4
)

// checkKey names a check. With a port, it asks whether the node serves that port. Without one, it asks whether packets with a client's
// source address reach the node.
type checkKey struct {
	node netip.Addr
	port netip.AddrPort
}

func (key checkKey) fault() fault { return fault{Node: key.node, Address: key.port.Addr()} }

// job is what one run of a check needs.
type job struct {
	checkKey
	network reach.Network // in which the node is
	// control is the pod or NodePort for the check of a port.
	control netip.AddrPort
	// The check of source addresses needs an open TCP port behind the node. It tries these two; either may be zero.
	servicePort, healthPort netip.AddrPort
}

func (j job) pathTo(to netip.AddrPort) pathprobe.Path {
	return pathprobe.Path{Interface: j.network.Interface, Source: j.network.Source, Node: j.node, To: to}
}

// check is the history of one checkKey.
type check struct {
	job
	next     time.Time
	running  bool
	last     outcome
	failures int // in a row
	failing  bool
	failed   time.Time // when a failure was last confirmed
	hold     time.Duration
}

// urgent reports whether the check has never run, or is suspicious.
func (c *check) urgent() bool { return c.next.IsZero() || c.suspicious() }

// suspicious reports whether the check has failed, but not often enough to leave the node out.
func (c *check) suspicious() bool { return c.failures > 0 && !c.failing }

// count takes in the outcome of a run.
func (c *check) count(o outcome, now time.Time) {
	c.last = o
	if o == failed {
		c.failures++
	} else {
		c.failures = 0
	}
	quiet := now.Sub(c.failed)
	switch {
	case c.failing && o == failed:
		c.failed = now
	case c.failing:
		c.failing = quiet < maxHold && (o != passed || quiet < c.hold)
	case c.failures >= confirmFailures:
		if quiet > 2*maxHold {
			c.hold = 0 // an old fault is no reason to call this one a relapse
		}
		c.hold = retry.Backoff{Initial: minHold, Max: maxHold}.Next(c.hold)
		c.failing = true
		c.failed = now
	}
	if c.suspicious() {
		c.next = now.Add(retryInterval)
	} else {
		c.next = now.Add(checkInterval)
	}
}

// checks are those of one host. The lock of the Keeper guards them.
type checks struct {
	all    map[checkKey]*check
	faults []fault   // of the failing checks, sorted
	stale  bool      // the ports have changed since all was made
	second time.Time // in which checks were last started
}

// dueChecks returns the jobs that should start now. Suspicious checks go first, and then those that have waited longest.
func (k *Keeper) dueChecks(now time.Time) (jobs []job) {
	k.mu.Lock()
	defer k.mu.Unlock()
	second := now.Truncate(time.Second)
	if k.checks.second.Equal(second) {
		return nil
	}
	k.checks.second = second
	if k.checks.stale {
		k.planChecks()
	}
	var suspicious, others []*check
	for _, c := range k.checks.all {
		switch {
		case c.running || c.next.After(now):
		case c.suspicious():
			suspicious = append(suspicious, c)
		default:
			others = append(others, c)
		}
	}
	slices.SortFunc(others, func(a, b *check) int { return a.next.Compare(b.next) })
	due := append(suspicious, others...)
	for i, c := range due[:min(len(due), checksPerSecond)] {
		if i >= routinePerSecond && !c.urgent() {
			break
		}
		c.running = true
		jobs = append(jobs, c.job)
	}
	return jobs
}

// planChecks makes the checks equal to what the ports need. A check that stays keeps its history. It needs the lock.
func (k *Keeper) planChecks() {
	jobs := map[checkKey]job{}
	for _, key := range slices.SortedFunc(maps.Keys(k.ports), forward.Key.Compare) {
		if p := k.ports[key]; p.on && p.wish != nil { // before the ipMode is VIP, no node would answer
			k.addJobs(jobs, p)
		}
	}
	maps.DeleteFunc(k.checks.all, func(key checkKey, _ *check) bool {
		_, wanted := jobs[key]
		return !wanted
	})
	for key, j := range jobs {
		if k.checks.all[key] == nil {
			k.checks.all[key] = &check{}
		}
		k.checks.all[key].job = j
	}
	k.checks.stale = false
	k.listFaults()
}

func (k *Keeper) addJobs(jobs map[checkKey]job, p *port) {
	s := p.service
	for _, n := range p.wish.Nodes {
		node := n.Address.Addr()
		at := slices.IndexFunc(p.Networks, func(network reach.Network) bool { return network.Prefix.Contains(node) })
		if at < 0 || len(jobs) >= maxChecks {
			continue
		}
		network := p.Networks[at]
		sources := jobs[checkKey{node: node}]
		sources.node = node
		sources.network = network
		if p.wish.HealthPort != 0 {
			sources.healthPort = cmp.Or(sources.healthPort, netip.AddrPortFrom(node, p.wish.HealthPort))
		}
		// UDP has no handshake to probe with, and kube-proxy drops a probe from outside the source ranges.
		admitted := !s.Restricted || slices.ContainsFunc(s.Sources, func(r netip.Prefix) bool { return r.Contains(network.Source) })
		if s.Transport == model.TCP && admitted {
			j := job{checkKey: checkKey{node: node, port: s.Address}, network: network}
			if control := p.wish.Controls[node]; s.Has(control) { // only the peers have been checked for forbidden addresses
				j.control = control
			}
			jobs[j.checkKey] = j
			sources.servicePort = cmp.Or(sources.servicePort, s.Address)
		}
		jobs[sources.checkKey] = sources
	}
}

func (k *Keeper) runCheck(ctx context.Context, j job) {
	result, err := j.run(ctx, k.Paths)
	if ctx.Err() != nil {
		return
	}
	if err != nil {
		k.Log.Debug("cannot probe a node for direct return", "node", j.node, "err", err)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	c := k.checks.all[j.checkKey]
	if c == nil {
		return
	}
	if sources := k.checks.all[checkKey{node: j.node}]; sources != nil && j.port.IsValid() && result == passed {
		sources.servicePort = j.port // unlike the first port of the node, this one is known to answer
	}
	wasFailing := c.failing
	c.running = false
	c.count(result, time.Now())
	if c.failing == wasFailing {
		return
	}
	if c.failing {
		k.Log.Warn("a node is left out of direct return", "node", j.node, "reason", j.fault().explain(k.Host))
	} else {
		k.Log.Info("a node no longer fails a probe of direct return", "node", j.node)
	}
	k.listFaults()
	k.Wake()
}

// listFaults updates checks.faults. It needs the lock.
func (k *Keeper) listFaults() {
	var faults []fault
	for key, c := range k.checks.all {
		if c.failing {
			faults = append(faults, key.fault())
		}
	}
	slices.SortFunc(faults, fault.compare)
	faults = slices.Compact(faults)
	k.changed = k.changed || !slices.Equal(faults, k.checks.faults)
	k.checks.faults = faults
}

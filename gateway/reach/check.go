package reach

import (
	"net/netip"
	"slices"
	"strings"
	"time"
)

// probeCheck is the state of one reachability probe: it tests whether this host reaches one node's pods by one method, such as a route
// or a NodePort. A single pod may be blocked by a NetworkPolicy, so the probe tries other pods until one accepts. It uses three lists:
//   - The candidates are all addresses that it may try, for example the 40 pods of a node.
//   - The sample is the start of that list, for example 12 pods of different Services. It is tried without pauses.
//   - The targets are the (at most 3) candidates to which the prober opens TCP connections in the current round.
//
// This file opens no connections. The Planner chooses the targets, a separate prober tries them, and the results come back in
// p.in.Probes. A key that is added to p.recheck asks the prober to repeat that probe at once.
type probeCheck struct {
	key        ProbeKey
	candidates []netip.AddrPort // input the order in which they are tried
	targets    []netip.AddrPort // shared with the prober, so never modified in place
	stale      bool             // the candidates may have changed
	sampleSize int              // the sample is candidates[:sampleSize]
	failed     []netip.AddrPort // the part of the sample that has failed since the last accepted connection
	// everAccepted is set once a target has accepted a connection. A reset proves less, because a firewall on the way may send it.
	everAccepted bool
	// rejected is set by an ICMP rejection, and stays set until the probe succeeds. A node sends only one ICMP error per second, so most
	// rounds in between simply time out.
	rejected bool
	// udpOnly is set if no target listens for TCP, so that a reset is the best possible result.
	udpOnly      bool
	nextRotation time.Time // the earliest time to rotate to other candidates; the prober tries new targets at once
	result       Probe     // the prober's last result; it has no attempts before the first round
}

func (c *probeCheck) active() bool { return len(c.targets) > 0 }

// acceptingTargets lists the targets that accepted a connection in the last round.
func (c *probeCheck) acceptingTargets() []netip.AddrPort {
	var list []netip.AddrPort
	for _, a := range c.result.Attempts {
		if a.Outcome == ProbeConnected {
			list = append(list, a.Target)
		}
	}
	return list
}

func (c *probeCheck) acceptedInLastRound() bool { return c.hadOutcome(ProbeConnected) }

// hadOutcome reports whether an attempt of the last round had the outcome.
func (c *probeCheck) hadOutcome(outcome Outcome) bool {
	return slices.ContainsFunc(c.result.Attempts, func(a Attempt) bool { return a.Outcome == outcome })
}

// searching reports whether a failing probe may still succeed: a target has just accepted, or part of the sample is untried.
func (c *probeCheck) searching() bool {
	if c.acceptedInLastRound() {
		return !c.result.Up // the prober has not marked the probe as up yet
	}
	return len(c.failed) < c.sampleSize
}

func without(list, others []netip.AddrPort) []netip.AddrPort {
	return slices.DeleteFunc(slices.Clone(list), func(a netip.AddrPort) bool { return slices.Contains(others, a) })
}

func intersect(list, others []netip.AddrPort) []netip.AddrPort {
	return slices.DeleteFunc(slices.Clone(list), func(a netip.AddrPort) bool { return !slices.Contains(others, a) })
}

// stopCheck discards the targets and results of a check.
func (p *Planner) stopCheck(c *probeCheck) {
	if c.active() {
		p.targetsChanged = true
	}
	*c = probeCheck{stale: true}
}

// setCandidates sets the endpoints that a check may connect to. While the probe succeeds, it keeps the targets that are still candidates.
func (p *Planner) setCandidates(c *probeCheck, key ProbeKey, endpoints []nodeEndpoint) {
	if c.key != key || len(endpoints) == 0 {
		p.stopCheck(c)
	}
	// Probes use TCP, so use UDP endpoints only if there is no ready TCP endpoint.
	isUDP := func(endpoint nodeEndpoint) bool { return endpoint.settings.UDP }
	isReadyTCP := func(endpoint nodeEndpoint) bool { return !endpoint.settings.UDP && !endpoint.draining }
	c.udpOnly = !slices.ContainsFunc(endpoints, isReadyTCP)
	if !c.udpOnly && slices.ContainsFunc(endpoints, isUDP) {
		endpoints = slices.DeleteFunc(slices.Clone(endpoints), isUDP)
	}
	old := c.candidates
	c.key = key
	c.stale = false
	c.candidates, c.sampleSize = candidatesOf(endpoints)
	c.failed = intersect(c.failed, c.candidates[:c.sampleSize])
	if slices.Equal(old, c.candidates) {
		return
	}
	// Normally, keep the current targets. If they have been tried without a real success, prefer the new candidates, which may answer
	// where the old ones did not, and have the prober run again at once.
	preferred := intersect(c.targets, c.candidates)
	succeeded := c.result.Up && c.everAccepted
	if len(c.result.Attempts) > 0 && !succeeded {
		newCandidates := without(c.candidates, old)
		preferred = intersect(c.acceptingTargets(), c.candidates)
		preferred = append(preferred, newCandidates...)
		p.recheck = append(p.recheck, key)
	}
	p.setTargets(c, append(preferred, c.candidates...))
}

// sampledBackends is the size of a sample, unless more namespaces than this have pods on the node. Trying it takes four rounds.
const sampledBackends = 4 * MaxProbeTargets

// candidatesOf orders the endpoints for probing, and returns the sample size. One endpoint per namespace comes first, and then one per
// backend, because a NetworkPolicy usually blocks a whole namespace or Service. Terminating pods are skipped, because their failure to
// respond says nothing about the network.
func candidatesOf(endpoints []nodeEndpoint) (candidates []netip.AddrPort, sampleSize int) {
	var onePerNamespace, onePerBackend, rest []netip.AddrPort
	listed := make(map[netip.AddrPort]bool, len(endpoints))
	namespaces := map[string]bool{}
	backends := make(map[*BackendSettings]bool, len(endpoints)) // the pointer endpoint.settings identifies a backend
	for _, endpoint := range endpoints {
		list := &rest
		namespace := endpoint.settings.namespace()
		switch {
		case endpoint.draining || listed[endpoint.address]:
			continue
		case !namespaces[namespace]:
			list = &onePerNamespace
			namespaces[namespace] = true
		case !backends[endpoint.settings]:
			list = &onePerBackend
		}
		if len(*list) < maxPerNode {
			*list = append(*list, endpoint.address)
			listed[endpoint.address] = true
			backends[endpoint.settings] = true
		}
	}
	// The sample covers all namespaces, and is filled with further backends up to sampledBackends.
	sampleSize = min(len(onePerNamespace)+len(onePerBackend), sampledBackends)
	sampleSize = max(sampleSize, len(onePerNamespace))
	return slices.Concat(onePerNamespace, onePerBackend, rest), sampleSize
}

// setTargets makes the first MaxProbeTargets distinct addresses of a list the check's targets.
func (p *Planner) setTargets(c *probeCheck, list []netip.AddrPort) {
	var targets []netip.AddrPort
	for _, a := range list {
		if len(targets) < MaxProbeTargets && !slices.Contains(targets, a) {
			targets = append(targets, a)
		}
	}
	// Probe a NodePort several times per round. A single failure means little, because kube-proxy may have chosen a pod on a dead node.
	probesNodePort := strings.HasPrefix(c.key.Path, string(WayNodePort)) // Path begins with the name of the method
	for probesNodePort && len(targets) > 0 && len(targets) < MaxProbeTargets {
		targets = append(targets, targets[0])
	}
	if !slices.Equal(targets, c.targets) {
		c.targets = targets
		p.targetsChanged = true
	}
}

// evaluateCheck reads the result of a check. If no target accepted a connection, the next round gets the next candidates.
func (p *Planner) evaluateCheck(c *probeCheck) State {
	if !c.active() {
		c.result = Probe{}
		return Pending
	}
	result, known := p.input.Probes[c.key]
	c.result = result
	if !known {
		return Pending
	}
	if result.Up {
		c.rejected = false
	} else if c.hadOutcome(ProbeRejected) {
		c.rejected = true
	}
	if c.acceptedInLastRound() {
		c.everAccepted = true
		c.failed = nil
	} else {
		p.rotateTargets(c)
	}
	if result.Up {
		return Up
	}
	return Down
}

// rotateTargets chooses new targets after a failed round. It tries the rest of the sample at once, and then other candidates once per probe
// interval.
func (p *Planner) rotateTargets(c *probeCheck) {
	sample := c.candidates[:c.sampleSize]
	for _, a := range c.result.Attempts {
		if slices.Contains(sample, a.Target) && !slices.Contains(c.failed, a.Target) {
			c.failed = append(c.failed, a.Target)
		}
	}
	isAttemptOn := func(a Attempt, target netip.AddrPort) bool { return a.Target == target }
	if !slices.EqualFunc(c.result.Attempts, c.targets, isAttemptOn) {
		return // the result is for earlier targets, so wait for the next round
	}
	switch {
	case c.searching():
		untried := without(sample, c.failed)
		p.setTargets(c, append(untried, c.candidates...))
		// So far there were only TCP resets. The prober counts them as success, and would wait a whole interval before the next round.
		if c.result.Up && !c.everAccepted {
			p.recheck = append(p.recheck, c.key)
		}
	case len(c.candidates) > MaxProbeTargets && !p.waitingUntil(c.nextRotation): // waitingUntil also schedules a new plan for that time
		// The whole sample has failed. Continue after the last target, and wrap around at the end of the candidates.
		c.nextRotation = p.input.Now.Add(p.input.Options.ProbeInterval)
		next := slices.Index(c.candidates, c.targets[len(c.targets)-1]) + 1
		p.setTargets(c, slices.Concat(c.candidates[next:], c.candidates[:next]))
	}
}

package reach

import (
	"net/netip"
	"slices"
	"strings"
	"time"
)

// check is the probe of one node by one method.
type check struct {
	key        ProbeKey
	candidates []netip.AddrPort // in the order in which they are tried
	targets    []netip.AddrPort // never changed in place: the prober has them
	stale      bool             // the candidates may have changed
	// sample is how many candidates are tried without a pause when none answers. failed are those of them that have not accepted a
	// connection since any target last did.
	sample int
	failed []netip.AddrPort
	// connected is set once a target has accepted a connection. A reset can also come from a firewall in between.
	connected bool
	// rejected is set from a rejection until the probe succeeds. A node sends one ICMP error a second, so most rounds time out.
	rejected bool
	// udpOnly is set if no target listens for TCP, so that a reset is the best possible result.
	udpOnly  bool
	nextTurn time.Time // of other candidates; the prober tries new targets at once
	result   Probe     // without attempts before the first round
}

func (c *check) active() bool { return len(c.targets) > 0 }

// accepting lists the targets that accepted a connection in the last round.
func (c *check) accepting() []netip.AddrPort {
	var list []netip.AddrPort
	for _, a := range c.result.Attempts {
		if a.Outcome == ProbeConnected {
			list = append(list, a.Target)
		}
	}
	return list
}

func (c *check) accepted() bool { return c.saw(ProbeConnected) }

// saw reports whether an attempt of the last round had the outcome.
func (c *check) saw(outcome Outcome) bool {
	return slices.ContainsFunc(c.result.Attempts, func(a Attempt) bool { return a.Outcome == outcome })
}

// searching reports whether further candidates may still succeed, because only the pods tried so far may be closed.
func (c *check) searching() bool {
	if c.accepted() {
		return !c.result.Up
	}
	return len(c.failed) < c.sample
}

func without(list, others []netip.AddrPort) []netip.AddrPort {
	return slices.DeleteFunc(slices.Clone(list), func(a netip.AddrPort) bool { return slices.Contains(others, a) })
}

func among(list, others []netip.AddrPort) []netip.AddrPort {
	return slices.DeleteFunc(slices.Clone(list), func(a netip.AddrPort) bool { return !slices.Contains(others, a) })
}

func (p *Planner) stop(c *check) {
	p.targetsChanged = p.targetsChanged || c.active()
	*c = check{stale: true}
}

// setCandidates sets what a check may connect to. Targets stay while they are candidates and the probe succeeds.
func (p *Planner) setCandidates(c *check, key ProbeKey, uses []use) {
	if c.key != key || len(uses) == 0 {
		p.stop(c)
	}
	c.udpOnly = !slices.ContainsFunc(uses, func(u use) bool { return !u.terms.UDP && !u.draining })
	if isUDP := func(u use) bool { return u.terms.UDP }; !c.udpOnly && slices.ContainsFunc(uses, isUDP) {
		uses = slices.DeleteFunc(slices.Clone(uses), isUDP)
	}
	old := c.candidates
	c.key = key
	c.stale = false
	c.candidates, c.sample = candidatesOf(uses)
	c.failed = among(c.failed, c.candidates[:c.sample])
	if slices.Equal(old, c.candidates) {
		return
	}
	first := among(c.targets, c.candidates)
	if len(c.result.Attempts) > 0 && (!c.result.Up || !c.connected) { // a new pod may answer where the old ones did not
		first = append(among(c.accepting(), c.candidates), without(c.candidates, old)...)
		p.recheck = append(p.recheck, key)
	}
	p.target(c, append(first, c.candidates...))
}

// sampledBackends is how many backends are in a sample, unless there are more namespaces. Trying them takes four time-outs.
const sampledBackends = 4 * MaxProbeTargets

// candidatesOf puts one endpoint of each namespace first, and then one of each backend, because a NetworkPolicy closes these as a
// whole. Terminating pods are not probed: their silence says nothing about the network.
func candidatesOf(uses []use) (candidates []netip.AddrPort, sample int) {
	var ofNamespaces, ofBackends, rest []netip.AddrPort
	listed := make(map[netip.AddrPort]bool, len(uses))
	namespaces := map[string]bool{}
	backends := make(map[*Terms]bool, len(uses))
	for _, u := range uses {
		list := &rest
		namespace := u.terms.namespace()
		switch {
		case u.draining || listed[u.address]:
			continue
		case !namespaces[namespace]:
			list = &ofNamespaces
			namespaces[namespace] = true
		case !backends[u.terms]:
			list = &ofBackends
		}
		if len(*list) < maxPerNode {
			*list, listed[u.address], backends[u.terms] = append(*list, u.address), true, true
		}
	}
	return slices.Concat(ofNamespaces, ofBackends, rest), max(len(ofNamespaces), min(len(ofNamespaces)+len(ofBackends), sampledBackends))
}

// target takes the first few of a list.
func (p *Planner) target(c *check, list []netip.AddrPort) {
	var targets []netip.AddrPort
	for _, a := range list {
		if len(targets) < MaxProbeTargets && !slices.Contains(targets, a) {
			targets = append(targets, a)
		}
	}
	// One connection to a NodePort says little: the node may pass it to a pod of a dead node.
	for len(targets) > 0 && len(targets) < MaxProbeTargets && strings.HasPrefix(c.key.Path, string(WayNodePort)) {
		targets = append(targets, targets[0])
	}
	if !slices.Equal(targets, c.targets) {
		c.targets = targets
		p.targetsChanged = true
	}
}

// evaluate reads the result of a check. If no target accepted a connection, the next round gets the next candidates.
func (p *Planner) evaluate(c *check) State {
	if !c.active() {
		c.result = Probe{}
		return Pending
	}
	result, known := p.in.Probes[c.key]
	if c.result = result; !known {
		return Pending
	}
	c.rejected = !result.Up && (c.rejected || c.saw(ProbeRejected))
	if c.accepted() {
		c.connected = true
		c.failed = nil
	} else {
		p.turn(c)
	}
	if result.Up {
		return Up
	}
	return Down
}

// turn moves on to the rest of the sample at once, and afterwards to further candidates once in each interval.
func (p *Planner) turn(c *check) {
	sample := c.candidates[:c.sample]
	for _, a := range c.result.Attempts {
		if slices.Contains(sample, a.Target) && !slices.Contains(c.failed, a.Target) {
			c.failed = append(c.failed, a.Target)
		}
	}
	switch {
	case !slices.EqualFunc(c.result.Attempts, c.targets, func(a Attempt, target netip.AddrPort) bool { return a.Target == target }):
	case c.searching():
		p.target(c, append(without(sample, c.failed), c.candidates...))
		if c.result.Up && !c.connected { // after resets the prober would wait for a whole interval
			p.recheck = append(p.recheck, c.key)
		}
	case len(c.candidates) > MaxProbeTargets && !p.before(c.nextTurn):
		c.nextTurn = p.in.Now.Add(p.in.Options.ProbeInterval)
		next := slices.Index(c.candidates, c.targets[len(c.targets)-1]) + 1
		p.target(c, slices.Concat(c.candidates[next:], c.candidates[:next]))
	}
}

package reach

import (
	"net/netip"
	"slices"
	"strings"
	"time"
)

// check is the probe of one way to one node.
type check struct {
	key        ProbeKey
	candidates []netip.AddrPort // in the order in which they are tried
	targets    []netip.AddrPort // never changed in place: the prober has them
	stale      bool             // the candidates may have changed
	// connected is set once a target has accepted a connection. A reset can also come from a firewall on the way.
	connected bool
	nextTurn  time.Time // of other candidates; the prober tries new targets at once
	result    Probe     // without attempts before the first round
}

func (c *check) active() bool { return len(c.targets) > 0 }

func (p *Planner) stop(c *check) {
	p.targetsChanged = p.targetsChanged || c.active()
	*c = check{stale: true}
}

// aim sets what a check may connect to. Targets stay as long as they are candidates and the way works.
func (p *Planner) aim(c *check, key ProbeKey, uses []use) {
	if c.key != key || len(uses) == 0 {
		p.stop(c)
	}
	old := c.candidates
	c.key, c.candidates, c.stale = key, candidatesOf(uses), false
	if slices.Equal(old, c.candidates) {
		return
	}
	first := slices.DeleteFunc(slices.Clone(c.targets), func(a netip.AddrPort) bool { return !slices.Contains(c.candidates, a) })
	if len(c.result.Attempts) > 0 && (!c.result.Up || !c.connected) { // a new pod may answer where the old ones did not
		first = slices.DeleteFunc(slices.Clone(c.candidates), func(a netip.AddrPort) bool { return slices.Contains(old, a) })
		p.recheck = append(p.recheck, key)
	}
	p.target(c, append(first, c.candidates...))
}

// candidatesOf puts one endpoint of each backend first, because a NetworkPolicy hits all pods of a Service. Pods that are ending
// are not probed: their silence says nothing about the way.
func candidatesOf(uses []use) []netip.AddrPort {
	var first, rest []netip.AddrPort
	var seen []*Terms
	for _, u := range uses {
		switch {
		case u.draining || len(first) == mostOfANode || slices.Contains(first, u.address) || slices.Contains(rest, u.address):
		case !slices.Contains(seen, u.terms):
			first, seen = append(first, u.address), append(seen, u.terms)
		case len(rest) < mostOfANode:
			rest = append(rest, u.address)
		}
	}
	return append(first, rest...)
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
		c.targets, p.targetsChanged = targets, true
	}
}

// verdict reads the result of a check. If no target accepted a connection, the next round gets the next candidates.
func (p *Planner) verdict(c *check) State {
	if !c.active() {
		c.result = Probe{}
		return Pending
	}
	result, known := p.in.Probes[c.key]
	if c.result = result; !known {
		return Pending
	}
	accepted := slices.ContainsFunc(result.Attempts, func(a Attempt) bool { return a.Outcome == ProbeConnected })
	c.connected = c.connected || accepted
	if !accepted && len(c.candidates) > MaxProbeTargets &&
		slices.EqualFunc(result.Attempts, c.targets, func(a Attempt, target netip.AddrPort) bool { return a.Target == target }) && !p.before(c.nextTurn) {
		c.nextTurn = p.in.Now.Add(p.in.Options.ProbeInterval)
		next := slices.Index(c.candidates, c.targets[len(c.targets)-1]) + 1
		p.target(c, slices.Concat(c.candidates[next:], c.candidates[:next]))
	}
	if result.Up {
		return Up
	}
	return Down
}

package dsr

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"time"

	"headgate/gateway/forward"
)

// arpTarget is a ClusterIP that is probed with ARP on an interface, to check whether direct server return (DSR) is safe.
//
// In IPVS mode, kube-proxy configures ClusterIPs and load balancer addresses on all nodes. Without strictARP, the nodes reply to ARP
// for both, so with DSR they would take over the service's address. A reply for the ClusterIP reveals this before DSR is turned on.
type target struct {
	iface     string
	clusterIP netip.Addr
}

type probe struct {
	next     time.Time
	obstacle string // the reason why DSR is unsafe, or ""
	missed   bool   // one probe got no reply; a second one in a row clears the obstacle
}

// arpTarget returns the port's probe target, and false if the port needs no probe. IPv6 never needs one, because a node replies to
// neighbor discovery only for the addresses of the receiving interface.
func (p *port) target() (target, bool) {
	if p.wish == nil {
		return target{}, false
	}
	return target{p.Interface, p.wish.ClusterIP}, p.Obstacle == "" && p.Interface != "" && p.wish.ClusterIP.Is4()
}

// runARPProbes sends the probes that are due, and updates their obstacles.
func (k *Keeper) probe(ctx context.Context) {
	k.mu.Lock()
	wanted := map[target]probe{}
	for _, p := range k.ports {
		if t, needed := p.target(); needed {
			wanted[t] = k.probes[t]
		}
	}
	maps.DeleteFunc(k.probes, func(t target, _ probe) bool { _, stays := wanted[t]; return !stays })
	k.mu.Unlock()
	for t, old := range wanted {
		if time.Now().Before(old.next) {
			continue
		}
		next := probe{next: time.Now().Add(probeInterval)}
		switch hardware, answered, err := k.Probe(ctx, t.iface, t.clusterIP); {
		case err != nil: // the link is down; the next tick tries again
			continue
		case answered && old.obstacle == "":
			next.obstacle = fmt.Sprintf("the node with the hardware address %s answers ARP for the ClusterIP %s, as kube-proxy in IPVS mode does without strictARP, "+
				"and would take the address of the Service over: set ipvs.strictARP to true", hardware, t.clusterIP)
		case answered || old.obstacle != "" && !old.missed:
			next.obstacle = old.obstacle
			next.missed = !answered
		}
		k.mu.Lock()
		k.probes[t] = next
		k.changed = k.changed || next.obstacle != old.obstacle
		k.mu.Unlock()
	}
}

// localVerdict says whether this host can serve a port with DSR, regardless of the other hosts. The caller must hold the lock.
func (k *Keeper) ownVerdict(p *port) forward.Verdict {
	t, needed := p.target()
	result, probed := k.probes[t]
	switch {
	case p.wish == nil:
		return forward.Verdict{}
	case p.Obstacle != "":
		return forward.Verdict{Obstacle: p.Obstacle}
	case needed && result.obstacle != "":
		return forward.Verdict{Obstacle: result.obstacle}
	}
	return forward.Verdict{Ready: probed || !needed}
}

// Verdicts says for each port whether all hosts can serve it with DSR, or else why not. If another host merely does not offer the
// port, that is reported only after gracePeriod. Ports with an empty verdict are omitted.
func (k *Keeper) Verdicts() map[forward.Key]forward.Verdict {
	metadata := k.Members()
	k.mu.Lock()
	defer k.mu.Unlock()
	for name := range metadata {
		if k.members[name] == nil { // Run has not seen it yet
			k.members[name] = &member{}
		}
	}
	all := map[forward.Key]forward.Verdict{}
	for key, p := range k.ports {
		v := k.ownVerdict(p)
		d := k.doubtOf(key)
		if d.text == "" || !v.Ready {
			p.doubted = time.Time{}
		} else {
			v.Ready = false
			if p.doubted.IsZero() {
				p.doubted = time.Now()
			}
		}
		if !p.doubted.IsZero() && (d.said || time.Since(p.doubted) > gracePeriod) {
			v.Obstacle = d.text
		}
		v.InUse = k.inUse(key, p)
		v.LeftOut = p.choice.leftOut
		v.Fault = p.choice.reason
		v.Fallback = p.choice.fallback
		if !v.Equal(forward.Verdict{}) {
			all[key] = v
		}
	}
	return all
}

package dsr

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"time"

	"headgate/gateway/forward"
)

// A "verdict" says for a service port whether DSR is ready, or else gives the "obstacle", a message that says why not.

// arpTarget is a ClusterIP that is probed with ARP on an interface, to check whether DSR is safe.
//
// In IPVS mode, kube-proxy configures ClusterIPs and load balancer addresses on all nodes. Without strictARP, the nodes reply to ARP
// for both, so with DSR they would take over the service's address. A reply for the ClusterIP reveals this before DSR is turned on.
type arpTarget struct {
	iface     string
	clusterIP netip.Addr
}

type arpProbeState struct {
	nextRun    time.Time
	obstacle   string
	missedOnce bool // one probe got no reply; a second one in a row clears the obstacle
}

// IPv6 never needs a probe, because a node replies to neighbor discovery only for the addresses of the receiving interface.
func (p *port) arpTarget() (arpTarget, bool) {
	if p.requestedDSR == nil {
		return arpTarget{}, false
	}
	// No probe is needed if the host's networks already rule out DSR (Obstacle), or if no interface of this host has the port's address.
	needed := p.Obstacle == "" && p.Interface != "" && p.requestedDSR.ClusterIP.Is4()
	return arpTarget{iface: p.Interface, clusterIP: p.requestedDSR.ClusterIP}, needed
}

func (manager *Manager) runARPProbes(ctx context.Context) {
	// The probes run without the lock.
	manager.mu.Lock()
	wanted := map[arpTarget]arpProbeState{}
	for _, p := range manager.ports {
		if target, needed := p.arpTarget(); needed {
			wanted[target] = manager.arpProbes[target]
		}
	}
	maps.DeleteFunc(manager.arpProbes, func(target arpTarget, _ arpProbeState) bool { _, stays := wanted[target]; return !stays })
	manager.mu.Unlock()
	for target, previous := range wanted {
		if time.Now().Before(previous.nextRun) {
			continue
		}
		result := arpProbeState{nextRun: time.Now().Add(arpProbeInterval)}
		mac, answered, err := manager.Probe(ctx, target.iface, target.clusterIP)
		switch {
		case err != nil: // The link is down. The next call tries again.
			continue
		case answered && previous.obstacle == "":
			result.obstacle = fmt.Sprintf(
				"the node with the hardware address %s answers ARP for the ClusterIP %s, as kube-proxy in IPVS mode does without strictARP, "+
					"and would take the address of the Service over: set ipvs.strictARP to true", mac, target.clusterIP)
		case answered: // The obstacle is already known. Keep its text, even if another node has answered this time.
			result.obstacle = previous.obstacle
		case previous.obstacle != "" && !previous.missedOnce:
			result.obstacle = previous.obstacle
			result.missedOnce = true
		}
		manager.mu.Lock()
		manager.arpProbes[target] = result

		manager.kernelNeedsUpdate = manager.kernelNeedsUpdate || result.obstacle != previous.obstacle
		manager.mu.Unlock()
	}
}

// The caller must hold the lock.
func (manager *Manager) localVerdict(p *port) forward.Verdict {
	target, needsARPProbe := p.arpTarget()
	arpResult, probed := manager.arpProbes[target]
	switch {
	case p.requestedDSR == nil: // The port does not request DSR. It is tracked only because of DSR connections that may remain.
		return forward.Verdict{}
	case p.Obstacle != "":
		return forward.Verdict{Obstacle: p.Obstacle}
	case needsARPProbe && arpResult.obstacle != "":
		return forward.Verdict{Obstacle: arpResult.obstacle}
	}
	// Until the first ARP probe has finished, the port is not ready but has no obstacle either.
	return forward.Verdict{Ready: probed || !needsARPProbe}
}

// Verdicts says for each port whether all hosts can serve it with DSR, or else why not. Ports with an empty verdict are omitted.
//
// A host may do neither for a port, for example because it has not read the Service yet. The port is then not ready, but that is reported
// as an obstacle only after offerGracePeriod (10 s).
func (manager *Manager) Verdicts() map[forward.Key]forward.Verdict {
	otherHosts := manager.Members()
	manager.mu.Lock()
	defer manager.mu.Unlock()
	// Run may not have noticed a new host yet. Add an empty entry for it, which offers no ports. No port is then reported as ready before that
	// host's offer is known.
	for name := range otherHosts {
		if manager.members[name] == nil {
			manager.members[name] = &member{}
		}
	}
	all := map[forward.Key]forward.Verdict{}
	for key, p := range manager.ports {
		verdict := manager.localVerdict(p)
		blockedBy := manager.blockerOf(key)
		if blockedBy.message == "" || !verdict.Ready {
			p.blockedSince = time.Time{}
		} else {
			verdict.Ready = false
			if p.blockedSince.IsZero() {
				p.blockedSince = time.Now()
			}
			if blockedBy.hasNamedObstacle || time.Since(p.blockedSince) > offerGracePeriod {
				verdict.Obstacle = blockedBy.message
			}
		}
		verdict.Starting = (verdict.Ready && p.modeChange.nodesLackAddress) || (p.dsrEnabled && p.modeChange.isUnderWay())
		verdict.InUse = manager.inUse(key, p)
		verdict.FailingNodes = p.nodeChoice.excluded
		verdict.Fault = p.nodeChoice.reason
		verdict.FallsBackToNAT = p.nodeChoice.fallsBackToNAT
		if !verdict.Equal(forward.Verdict{}) {
			all[key] = verdict
		}
	}
	return all
}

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

// A check that fails is repeated twice in quick succession. If both repetitions fail too, the failure is "confirmed". It becomes a "fault",
// which this host reports to the other hosts, and all hosts stop sending new connections to the node.
const (
	// A check runs every checkInterval, and every retryInterval while a failure is not confirmed yet.
	checkInterval = 10 * time.Second
	retryInterval = 500 * time.Millisecond
	// confirmFailures is the number of consecutive failures after which a node is excluded.
	confirmFailures = 3
	// The hold time keeps an unstable node from flapping: an excluded node must not fail for this long before it is used again. The time
	// starts at minHold, and doubles with each new exclusion up to maxHold.
	minHold, maxHold = 15 * time.Second, 10 * time.Minute
	// However many ports and nodes there are, a host starts at most checksPerSecond checks, and tracks at most maxChecks.
	checksPerSecond = 8
	maxChecks       = 8192
	// routinePerSecond is a stricter limit for routine checks, which are neither new nor about to confirm a failure. Each check costs about
	// 1 ms of CPU time, and routine checks run forever, even on an idle host.
	routinePerSecond = 4
)

// checkKey identifies a check. There are two kinds:
//   - A port check has a port, such as 192.0.2.20:443. It tests whether the node serves that service address and port.
//   - A source check has no port. It tests whether packets with a client's source address reach the node.
type checkKey struct {
	node           netip.Addr
	serviceAddress netip.AddrPort
}

// A fault names no port, so the checks of all ports of one service address have the same fault. For a source check, the fault's Address is
// zero.
func (key checkKey) fault() fault { return fault{Node: key.node, Address: key.serviceAddress.Addr()} }

type job struct {
	checkKey
	network reach.Network
	// controlTarget is a pod or NodePort to which a port check connects for comparison. If that fails too, the check is inconclusive.
	controlTarget netip.AddrPort
	// A source check needs an open TCP port that it can reach through the node. It tries anyServicePort, the address and port of any service
	// on the node, and then healthPort, the node's healthCheckNodePort. Either may be unset.
	anyServicePort, healthPort netip.AddrPort
}

func (j job) pathTo(to netip.AddrPort) pathprobe.Path {
	return pathprobe.Path{Interface: j.network.Interface, Source: j.network.Source, Node: j.node, To: to}
}

type check struct {
	job
	nextRun              time.Time
	running              bool
	lastOutcome          outcome
	failures             int // consecutive failures
	excluded             bool
	lastConfirmedFailure time.Time
	holdTime             time.Duration
}

func (c *check) isUrgent() bool { return c.nextRun.IsZero() || c.hasUnconfirmedFailure() }

func (c *check) hasUnconfirmedFailure() bool { return c.failures > 0 && !c.excluded }

func (c *check) recordOutcome(result outcome, now time.Time) {
	c.lastOutcome = result
	if result == failed {
		c.failures++
	} else {
		c.failures = 0
	}
	if c.excluded {
		c.reconsiderExclusion(result, now)
	} else if c.failures >= confirmFailures {
		c.exclude(now)
	}
	if c.hasUnconfirmedFailure() {
		c.nextRun = now.Add(retryInterval)
	} else {
		c.nextRun = now.Add(checkInterval)
	}
}

func (c *check) exclude(now time.Time) {
	if wasStableForLong := now.Sub(c.lastConfirmedFailure) > 2*maxHold; wasStableForLong {
		c.holdTime = 0 // makes Next start again at minHold
	}
	c.holdTime = retry.Backoff{Initial: minHold, Max: maxHold}.Next(c.holdTime)
	c.excluded = true
	c.lastConfirmedFailure = now
}

// A check may stay inconclusive forever, so the exclusion also ends after maxHold without a failure.
func (c *check) reconsiderExclusion(result outcome, now time.Time) {
	if result == failed {
		c.lastConfirmedFailure = now
		return
	}
	sinceFailure := now.Sub(c.lastConfirmedFailure)
	recovered := result == passed && sinceFailure >= c.holdTime
	if recovered || sinceFailure >= maxHold {
		c.excluded = false
	}
}

// checkSet is guarded by Manager.mu.
type checkSet struct {
	all           map[checkKey]*check
	faults        []fault   // the faults of the checks that have excluded their node, sorted
	needsPlanning bool      // the service ports have changed, so planChecks must run again
	lastBatch     time.Time // the second in which checks were last started
}

// Checks with an unconfirmed failure go first. New checks follow, because their nextRun is zero, and then the routine checks that have
// waited longest.
func (manager *Manager) dueChecks(now time.Time) (jobs []job) {
	manager.mu.Lock()
	defer manager.mu.Unlock()
	// Start at most one batch per second, which enforces the rate limits.
	second := now.Truncate(time.Second)
	if manager.nodeChecks.lastBatch.Equal(second) {
		return nil
	}
	manager.nodeChecks.lastBatch = second
	if manager.nodeChecks.needsPlanning {
		manager.planChecks()
	}
	var unconfirmed, newOrRoutine []*check
	for _, c := range manager.nodeChecks.all {
		if c.running || c.nextRun.After(now) {
			continue
		}
		if c.hasUnconfirmedFailure() {
			unconfirmed = append(unconfirmed, c)
		} else {
			newOrRoutine = append(newOrRoutine, c)
		}
	}
	slices.SortFunc(newOrRoutine, func(a, b *check) int { return a.nextRun.Compare(b.nextRun) })
	due := append(unconfirmed, newOrRoutine...)
	for i, c := range due[:min(len(due), checksPerSecond)] {
		// The urgent checks come first, and may fill the whole batch. A routine check gets only one of the first routinePerSecond places.
		if i >= routinePerSecond && !c.isUrgent() {
			break
		}
		c.running = true
		jobs = append(jobs, c.job)
	}
	return jobs
}

// planChecks keeps the history of the checks that remain. The caller must hold the lock.
func (manager *Manager) planChecks() {
	jobs := map[checkKey]job{}
	for _, key := range slices.SortedFunc(maps.Keys(manager.ports), forward.Key.Compare) {
		// Check only the ports for which DSR is both requested and turned on. Before DSR is on, the nodes do not serve the service address.
		if p := manager.ports[key]; p.dsrEnabled && p.requestedDSR != nil {
			manager.addJobs(jobs, p)
		}
	}
	maps.DeleteFunc(manager.nodeChecks.all, func(key checkKey, _ *check) bool {
		_, wanted := jobs[key]
		return !wanted
	})
	for key, j := range jobs {
		if manager.nodeChecks.all[key] == nil {
			manager.nodeChecks.all[key] = &check{}
		}
		manager.nodeChecks.all[key].job = j
	}
	manager.nodeChecks.needsPlanning = false
	manager.updateFaults()
}

func (manager *Manager) addJobs(jobs map[checkKey]job, p *port) {
	service := p.service
	for _, n := range p.requestedDSR.Nodes {
		node := n.Address.Addr()
		// A node can be probed only if it is in one of this host's directly connected networks, which p.Networks lists.
		networkIndex := slices.IndexFunc(p.Networks, func(network reach.Network) bool { return network.Prefix.Contains(node) })
		if networkIndex < 0 || len(jobs) >= maxChecks {
			continue
		}
		network := p.Networks[networkIndex]
		sourceJob := jobs[checkKey{node: node}]
		sourceJob.node = node
		sourceJob.network = network
		if p.requestedDSR.HealthPort != 0 {
			sourceJob.healthPort = cmp.Or(sourceJob.healthPort, netip.AddrPortFrom(node, p.requestedDSR.HealthPort))
		}
		// Add a port check only for TCP, because UDP has no handshake to probe with. Also, if the Service is restricted to source ranges, they
		// must include this host's address (network.Source). Otherwise kube-proxy would drop the probe.
		containsThisHost := func(sourceRange netip.Prefix) bool { return sourceRange.Contains(network.Source) }
		admitsThisHost := !service.Restricted || slices.ContainsFunc(service.Sources, containsThisHost)
		if service.Transport == model.TCP && admitsThisHost {
			portJob := job{checkKey: checkKey{node: node, serviceAddress: service.Address}, network: network}
			// Controls has the controlTarget of each node. Nothing has validated that map, so it could hold a forbidden address, such as a
			// loopback address. Use the target only if it is also one of the service's endpoints (peers), which have been validated.
			if control := p.requestedDSR.Controls[node]; service.HasPeer(control) {
				portJob.controlTarget = control
			}
			jobs[portJob.checkKey] = portJob
			sourceJob.anyServicePort = cmp.Or(sourceJob.anyServicePort, service.Address)
		}
		jobs[sourceJob.checkKey] = sourceJob
	}
}

func (manager *Manager) runCheck(ctx context.Context, j job) {
	result, err := j.run(ctx, manager.PathProber)
	if ctx.Err() != nil {
		return
	}
	if err != nil {
		manager.Log.Debug("cannot probe a node for direct server return", "node", j.node, "err", err)
	}
	manager.mu.Lock()
	defer manager.mu.Unlock()
	c := manager.nodeChecks.all[j.checkKey]
	if c == nil {
		return
	}
	portCheckPassed := j.serviceAddress.IsValid() && result == passed
	sourceCheck := manager.nodeChecks.all[checkKey{node: j.node}]
	if portCheckPassed && sourceCheck != nil {
		sourceCheck.anyServicePort = j.serviceAddress // let the source check use a port that is known to respond
	}
	if portCheckPassed {
		manager.notePassedPortCheck(j.serviceAddress)
	}
	wasExcluded := c.excluded
	c.running = false
	c.recordOutcome(result, time.Now())
	if c.excluded == wasExcluded {
		return
	}
	if c.excluded {
		manager.Log.Warn("a node is left out of direct server return", "node", j.node, "reason", j.fault().explain(manager.Host))
	} else {
		manager.Log.Info("a node no longer fails a probe of direct server return", "node", j.node)
	}
	manager.updateFaults()
	manager.Wake()
}

// The caller must hold the lock.
func (manager *Manager) updateFaults() {
	var faults []fault
	for key, c := range manager.nodeChecks.all {
		if c.excluded {
			faults = append(faults, key.fault())
		}
	}
	slices.SortFunc(faults, fault.compare)
	faults = slices.Compact(faults)
	faultsChanged := !slices.Equal(faults, manager.nodeChecks.faults)
	manager.kernelNeedsUpdate = manager.kernelNeedsUpdate || faultsChanged
	manager.nodeChecks.faults = faults
}

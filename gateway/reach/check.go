package reach

import (
	"net/netip"
	"slices"
	"strings"
	"time"
)

// probeState is the state of one probe. A probe tests whether this host reaches one node's pods by one method, such as a route or a
// NodePort. The Planner chooses the addresses, and a separate prober tries them again and again, in "rounds". The results come back in the
// Planner's input.Probes.
//
// A single pod may be blocked by a NetworkPolicy, so the probe tries other pods until one accepts. For example, a node has 40 pods:
//   - All 40 are candidates.
//   - The first 12, which belong to different Services, are the sample. The probe tries them without pauses.
//   - In each round, 3 of the candidates are the targets, to which the prober opens TCP connections.
type probeState struct {
	key            ProbeKey
	candidates     []netip.AddrPort // in the order in which they are tried
	targets        []netip.AddrPort // shared with the prober, so never modified in place
	needsSetup     bool             // the candidates may have changed
	sampleSize     int              // the sample is candidates[:sampleSize]
	failedInSample []netip.AddrPort // the addresses of the sample that have not accepted, since the last accepted connection
	// everAccepted is set once a target has accepted a connection. That is stronger than result.Up, for which a TCP reset is enough. A
	// firewall on the way can send a reset too, so only an accepted connection proves that a pod was reached.
	everAccepted bool
	// sawICMPRejection is set when the node rejects a connection with an ICMP error, and stays set until the probe is up. The last round
	// alone does not tell: a node sends only one ICMP error per second, so the rounds in between just time out.
	sawICMPRejection bool
	// udpOnly is set if no target listens for TCP, so that a reset is the best possible result.
	udpOnly      bool
	nextRotation time.Time // limits how often the targets change after the whole sample has failed
	result       Probe     // the prober's last result; it has no attempts before the first round
}

func (probe *probeState) active() bool { return len(probe.targets) > 0 }

func (probe *probeState) acceptingTargets() []netip.AddrPort {
	var list []netip.AddrPort
	for _, a := range probe.result.Attempts {
		if a.Outcome == ProbeConnected {
			list = append(list, a.Target)
		}
	}
	return list
}

func (probe *probeState) acceptedInLastRound() bool { return probe.hadOutcome(ProbeConnected) }

func (probe *probeState) hadOutcome(outcome Outcome) bool {
	return slices.ContainsFunc(probe.result.Attempts, func(a Attempt) bool { return a.Outcome == outcome })
}

func (probe *probeState) isStillSearching() bool {
	if probe.acceptedInLastRound() {
		return !probe.result.Up // The prober changes its verdict only after several rounds.
	}
	return len(probe.failedInSample) < probe.sampleSize
}

func without(list, others []netip.AddrPort) []netip.AddrPort {
	return slices.DeleteFunc(slices.Clone(list), func(a netip.AddrPort) bool { return slices.Contains(others, a) })
}

func intersect(list, others []netip.AddrPort) []netip.AddrPort {
	return slices.DeleteFunc(slices.Clone(list), func(a netip.AddrPort) bool { return !slices.Contains(others, a) })
}

func (p *Planner) stopProbe(probe *probeState) {
	if probe.active() {
		p.targetsChanged = true
	}
	*probe = probeState{needsSetup: true}
}

// A new key starts the probe afresh.
func (p *Planner) setCandidates(probe *probeState, key ProbeKey, endpoints []nodeEndpoint) {
	if probe.key != key || len(endpoints) == 0 {
		p.stopProbe(probe)
	}
	// Probes use TCP, so prefer the TCP endpoints. If none of those is ready, probe the UDP endpoints by TCP. The reset that they send still
	// shows that the pod is reachable.
	isUDP := func(endpoint nodeEndpoint) bool { return endpoint.settings.UDP }
	isReadyTCP := func(endpoint nodeEndpoint) bool { return !endpoint.settings.UDP && !endpoint.draining }
	probe.udpOnly = !slices.ContainsFunc(endpoints, isReadyTCP)
	if !probe.udpOnly && slices.ContainsFunc(endpoints, isUDP) {
		endpoints = slices.DeleteFunc(slices.Clone(endpoints), isUDP)
	}
	oldCandidates := probe.candidates
	probe.key = key
	probe.needsSetup = false
	probe.candidates, probe.sampleSize = candidatesOf(endpoints)
	probe.failedInSample = intersect(probe.failedInSample, probe.candidates[:probe.sampleSize])
	if slices.Equal(oldCandidates, probe.candidates) {
		return
	}
	// The candidates have changed. If the probe has no result yet, or already reaches pods, disturb it as little as possible: keep the targets
	// that are still candidates. setTargets takes only the first 3 addresses, so the appended candidates just fill the free places.
	wasTried := len(probe.result.Attempts) > 0
	reachesPods := probe.result.Up && probe.everAccepted
	if !wasTried || reachesPods {
		remainingTargets := intersect(probe.targets, probe.candidates)
		p.setTargets(probe, append(remainingTargets, probe.candidates...))
		return
	}
	// The probe has not reached a pod so far. A new pod may accept connections where the old ones did not, so try the new candidates at once.
	// Only a target that has just accepted a connection goes before them.
	accepting := intersect(probe.acceptingTargets(), probe.candidates)
	newCandidates := without(probe.candidates, oldCandidates)
	p.probesToRunNow = append(p.probesToRunNow, key)
	p.setTargets(probe, slices.Concat(accepting, newCandidates, probe.candidates))
}

// usualSampleSize is the size of a sample that can be tried in four rounds. A sample is larger only if more namespaces than this have pods
// on the node.
const usualSampleSize = 4 * MaxProbeTargets

// One endpoint per namespace comes first, and then one per backend, because a NetworkPolicy usually blocks a whole namespace or Service.
// Terminating pods are skipped, because their failure to respond says nothing about the network.
func candidatesOf(endpoints []nodeEndpoint) (candidates []netip.AddrPort, sampleSize int) {
	var onePerNamespace, onePerBackend, rest []netip.AddrPort
	seenAddresses := make(map[netip.AddrPort]bool, len(endpoints))
	seenNamespaces := map[string]bool{}
	seenBackends := make(map[*BackendSettings]bool, len(endpoints)) // the pointer endpoint.settings identifies a backend
	for _, endpoint := range endpoints {
		if endpoint.draining || seenAddresses[endpoint.address] {
			continue
		}
		var group *[]netip.AddrPort
		switch namespace := endpoint.settings.Upstream.Namespace(); {
		case !seenNamespaces[namespace]:
			group = &onePerNamespace
			seenNamespaces[namespace] = true
		case !seenBackends[endpoint.settings]:
			group = &onePerBackend
		default:
			group = &rest
		}
		if len(*group) < maxPerNode {
			*group = append(*group, endpoint.address)
			seenAddresses[endpoint.address] = true
			seenBackends[endpoint.settings] = true
		}
	}
	sampleSize = min(len(onePerNamespace)+len(onePerBackend), usualSampleSize)
	sampleSize = max(sampleSize, len(onePerNamespace))
	return slices.Concat(onePerNamespace, onePerBackend, rest), sampleSize
}

func (p *Planner) setTargets(probe *probeState, list []netip.AddrPort) {
	var targets []netip.AddrPort
	for _, a := range list {
		if len(targets) < MaxProbeTargets && !slices.Contains(targets, a) {
			targets = append(targets, a)
		}
	}
	// For a NodePort, repeat the first target until the list is full, so that it is tried several times per round. A single failure means
	// little, because kube-proxy may have chosen a pod on a dead node.
	probesNodePort := strings.HasPrefix(probe.key.Path, string(WayNodePort))
	for probesNodePort && len(targets) > 0 && len(targets) < MaxProbeTargets {
		targets = append(targets, targets[0])
	}
	if !slices.Equal(targets, probe.targets) {
		probe.targets = targets
		p.targetsChanged = true
	}
}

func (p *Planner) evaluateProbe(probe *probeState) State {
	if !probe.active() {
		probe.result = Probe{}
		return Pending
	}
	result, known := p.input.Probes[probe.key]
	probe.result = result
	if !known {
		return Pending
	}
	if result.Up {
		probe.sawICMPRejection = false
	} else if probe.hadOutcome(ProbeICMPRejected) {
		probe.sawICMPRejection = true
	}
	if probe.acceptedInLastRound() {
		probe.everAccepted = true
		probe.failedInSample = nil
	} else {
		p.rotateTargets(probe)
	}
	if result.Up {
		return Up
	}
	return Down
}

// While part of the sample is untried, the targets change after every round. After that, they change only once per probe interval, and go
// through all candidates.
func (p *Planner) rotateTargets(probe *probeState) {
	sample := probe.candidates[:probe.sampleSize]
	for _, a := range probe.result.Attempts {
		if slices.Contains(sample, a.Target) && !slices.Contains(probe.failedInSample, a.Target) {
			probe.failedInSample = append(probe.failedInSample, a.Target)
		}
	}
	isAttemptOn := func(a Attempt, target netip.AddrPort) bool { return a.Target == target }
	if !slices.EqualFunc(probe.result.Attempts, probe.targets, isAttemptOn) {
		return // the result is for earlier targets, so wait for the next round
	}
	if probe.isStillSearching() {
		untried := without(sample, probe.failedInSample)
		p.setTargets(probe, append(untried, probe.candidates...))
		// While a probe is up, the prober waits a whole interval between rounds. If the probe is up only because of TCP resets, that wait would
		// slow down the search, so ask for the next round at once.
		isUpOnlyByResets := probe.result.Up && !probe.everAccepted
		if isUpOnlyByResets {
			p.probesToRunNow = append(p.probesToRunNow, probe.key)
		}
		return
	}
	if len(probe.candidates) <= MaxProbeTargets {
		return
	}
	if p.scheduleIfFuture(probe.nextRotation) {
		return
	}
	probe.nextRotation = p.input.Now.Add(p.input.Options.ProbeInterval)
	lastTarget := probe.targets[len(probe.targets)-1]
	next := slices.Index(probe.candidates, lastTarget) + 1
	p.setTargets(probe, slices.Concat(probe.candidates[next:], probe.candidates[:next]))
}

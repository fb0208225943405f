package backends

import (
	"fmt"
	"math"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/internal/health"
	"headgate/ops/symptoms"
	"headgate/sync/nginx/luapush"
	"headgate/sync/telemetry/traffic"
)

// mostRequests is the rate of errors from which a pod is a fault instead of a warning.
const mostRequests = 0.5

// AddShares fills in the recent traffic of an upstream's peers. The samples of former peers do not count.
func AddShares(peers []luapush.PeerView, samples map[string]traffic.Samples) {
	var tries, errors float64
	for _, peer := range peers {
		tries += samples[peer.Address].Tries
		errors += samples[peer.Address].Errors
	}
	fraction := func(part, whole float64) float64 { return math.Round(1e4*part/max(1, whole)) / 1e4 }
	for i, peer := range peers {
		if s := samples[peer.Address]; s.Tries > 0 {
			peers[i].Recent = &luapush.PeerTraffic{
				ShareOfRequests: fraction(s.Tries, tries), ShareOfErrors: fraction(s.Errors, errors), ErrorRate: fraction(s.Errors, s.Tries),
				IsAnswering: s.IsAnswering(),
			}
		}
	}
}

// CountUnready fills in Unready for each upstream. objects may be nil.
func CountUnready(upstreams []Upstream, objects *snapshot.Snapshot) {
	if objects == nil {
		return
	}
	// A dual-stack pod has two endpoints, so a pod is identified by its name.
	unready := map[snapshot.Key]map[string]bool{}
	for _, u := range upstreams {
		unready[claim.ServiceOf(model.UpstreamID(u.Upstream))] = map[string]bool{}
	}
	for slice := range objects.EndpointSlices.All() {
		if pods := unready[slice.Service]; pods != nil {
			for _, e := range slice.Endpoints {
				if !e.Ready && !e.Terminating {
					pods[podIdentity(e)] = true
				}
			}
		}
	}
	for i, u := range upstreams {
		upstreams[i].Unready = len(unready[claim.ServiceOf(model.UpstreamID(u.Upstream))])
	}
}

func judgeUpstream(u Upstream, isAnswering bool) health.Verdict {
	evidence := health.Evidence{Otherwise: "no recent success"}
	switch {
	case u.Peers == 0:
		evidence.Fault = "no ready pods"
	case u.Down == u.Peers:
		evidence.Fault = "all are down"
	case u.Panic:
		evidence.Fault = "most are down or ejected"
	case u.Down+u.Ejected > 0:
		evidence.Warning = "some are down or ejected"
	case u.FailureReason != "":
		evidence.Warning = "requests fail: " + string(u.FailureReason)
	case u.Queued > 0:
		evidence.Warning = "requests wait for a free pod"
	case u.Draining == u.Peers:
		evidence.Warning = "all are draining"
	case isAnswering:
		evidence.Success = "answers"
	}
	return health.Judge(evidence)
}

func judgePod(p Pod) health.Verdict {
	evidence := health.Evidence{Otherwise: string(p.State)}
	switch p.State {
	case Down, Ejected:
		evidence.Fault = string(p.State)
	case Unused, NotReady:
		evidence.Warning = string(p.State)
	case Up:
		evidence = evidenceOfPodInUse(p)
	case Draining, Indirect:
	}
	return health.Judge(evidence)
}

// The state Up only means that a pod gets requests. Without an answer or a passed health check, a dead pod looks the same.
func evidenceOfPodInUse(p Pod) health.Evidence {
	evidence := health.Evidence{Otherwise: string(Up)} // The connections of a TCP or UDP service are not counted.
	var peer luapush.PeerView
	if p.Peer != nil {
		peer, evidence.Otherwise = *p.Peer, "no recent success"
	}
	var recent luapush.PeerTraffic
	if peer.Recent != nil {
		recent = *peer.Recent
	}
	failing := fmt.Sprintf("%.0f%% of its requests fail", 100*recent.ErrorRate)
	switch {
	case recent.ErrorRate >= mostRequests && !recent.IsAnswering:
		evidence.Fault = failing
	case recent.ErrorRate >= symptoms.MinErrorShare:
		evidence.Warning = failing
	case peer.Failures > 0:
		evidence.Warning = "its last request has failed"
	case recent.IsAnswering || p.passesCheck:
		evidence.Success = string(Up)
	}
	return evidence
}

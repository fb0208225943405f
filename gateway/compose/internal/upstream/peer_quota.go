package upstream

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"headgate/gateway/fairshare"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

const (
	// alwaysFittingPeers is a number of peers (endpoint addresses) that is certain to fit into one record of the proxy's state.
	alwaysFittingPeers = 8_000
	// settingsBytes is an upper bound on the size of an upstream without its peers.
	settingsBytes = 64 << 10
)

// peerQuota tracks the total number of peers, and the limits for namespaces that exceed their fair share.
type peerQuota struct {
	totalDemand    int64
	maxPerUpstream map[string]int64 // by namespace; no entry means no limit
	demandChanged  bool
}

// setDemand sets the number of peers that an upstream asks for, and updates the total.
func (p *peerQuota) setDemand(out *upstreamOutput, peers int) {
	if change := int64(peers - out.requestedPeers); change != 0 {
		p.totalDemand += change
		p.demandChanged = true
		out.requestedPeers = peers
	}
}

// enforcePeerQuota applies the limit on the total number of peers, st.TotalPeers. It divides the limit fairly between namespaces, and
// then between the upstreams of each namespace. Every upstream keeps at least one peer.
//
// An upstream is a Service port. fairshare.ShareLimit returns the highest common limit under which a list of demands fits a capacity.
// For example, the demands 90, 1 and 2 with a capacity of 10 give a limit of 7, which affects only the first.
func (st *Stage) enforcePeerQuota() {
	quota := &st.peerQuota
	if !quota.demandChanged {
		return
	}
	// ShareLimit also caps each demand at MaxPerOwner, 15/16 of the capacity. If even the total is within that cap, and no earlier limit
	// must be lifted, there is nothing to do. demandChanged stays set, so the next call repeats this cheap check.
	if quota.totalDemand <= fairshare.MaxPerOwner(st.TotalPeers) && len(quota.maxPerUpstream) == 0 {
		return
	}
	quota.demandChanged = false
	peerCounts := map[string][]int64{} // for each namespace, the number of peers in each of its upstreams
	namespaceTotals := map[string]int64{}
	for _, out := range st.upstreams {
		namespace := out.ref.Service.Namespace
		peerCounts[namespace] = append(peerCounts[namespace], int64(out.requestedPeers))
		namespaceTotals[namespace] += int64(out.requestedPeers)
	}
	share := fairshare.ShareLimit(slices.Collect(maps.Values(namespaceTotals)), st.TotalPeers) // the limit per namespace
	newLimits := map[string]int64{}
	for namespace, sum := range namespaceTotals {
		if sum > share {
			newLimits[namespace] = max(1, fairshare.ShareLimit(peerCounts[namespace], share))
		}
	}
	for id, out := range st.upstreams {
		if namespace := out.ref.Service.Namespace; newLimits[namespace] != quota.maxPerUpstream[namespace] {
			st.dirtyUpstreams[id] = struct{}{}
		}
	}
	quota.maxPerUpstream = newLimits
	st.rebuildDirty() // Rebuilding does not change the demand, so one pass is enough.
}

// limitPeers drops the peers that exceed the quota or the record size: first the draining peers, then those with the highest addresses.
func (u *upstreamBuild) limitPeers(next *model.Upstream) {
	total := len(next.Peers)
	limit := total
	if share, limited := u.peerQuota.maxPerUpstream[u.ref.Service.Namespace]; limited { // here, share is the limit per upstream
		limit = int(min(int64(limit), share))
	}
	if limit == total && total <= alwaysFittingPeers {
		return
	}
	slices.SortStableFunc(next.Peers, func(a, b model.Peer) int { return cmp.Compare(drainingLast(a), drainingLast(b)) })
	limit = min(limit, countPeersFittingRecord(next))
	next.Peers = next.Peers[:limit:limit]
	// Restore the order by address, in which the peers arrived.
	slices.SortFunc(next.Peers, func(a, b model.Peer) int { return a.Address.Compare(b.Address) })
	if limit == total || u.service == nil {
		return
	}
	u.problems = append(u.problems, problem.Problem{
		Object: problem.ObjectOf("Service", &u.service.Meta), Reason: problem.TooManyEndpoints, Warning: true,
		Message: fmt.Sprintf("there is no room for all of its %d endpoints: %d of them get requests; spread them over several Services, "+
			"or use service-upstream", total, limit),
	})
}

// drainingLast is a sort key that puts draining peers after active ones.
func drainingLast(p model.Peer) int {
	if p.Draining {
		return 1
	}
	return 0
}

// countPeersFittingRecord returns how many peers fit into one record. With a health check, each may appear a second time, in the list of
// failed peers.
func countPeersFittingRecord(next *model.Upstream) int {
	bytesLeft := luastate.MaxValueBytes - settingsBytes
	entriesPerPeer := 1
	if next.Check != nil {
		entriesPerPeer = 2
	}
	for i := range next.Peers {
		const punctuationBytes = 3 // two quotes and a comma
		bytesLeft -= entriesPerPeer * (len(next.Peers[i].Address.String()) + punctuationBytes)
		if bytesLeft < 0 {
			return i
		}
	}
	return len(next.Peers)
}

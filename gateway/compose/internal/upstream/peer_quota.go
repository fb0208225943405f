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
	fewPeers = 8_000
	// settingsBytes is an upper bound on the size of an upstream without its peers.
	policyBytes = 64 << 10
)

// peerQuota tracks the total number of peers, and the limits for namespaces that exceed their fair share.
type peerShares struct {
	sum   int64
	most  map[string]int64 // by namespace; no entry means no limit
	moved bool
}

func (p *peerShares) count(out *upstreamOutput, peers int) {
	if change := int64(peers - out.peers); change != 0 {
		p.sum += change
		p.moved = true
		out.peers = peers
	}
}

// enforcePeerQuota applies the limit on the total number of peers. It divides the limit fairly between namespaces, and then between
// the upstreams of each namespace. Every upstream keeps at least one peer.
func (st *Stage) sharePeers() {
	p := &st.peerShares
	if !p.moved || p.sum <= fairshare.Most(st.TotalPeers) && len(p.most) == 0 {
		return
	}
	p.moved = false
	of := map[string][]int64{}
	sums := map[string]int64{}
	for _, out := range st.upstreams {
		namespace := out.ref.Service.Namespace
		of[namespace] = append(of[namespace], int64(out.peers))
		sums[namespace] += int64(out.peers)
	}
	share := fairshare.Level(slices.Collect(maps.Values(sums)), st.TotalPeers)
	next := map[string]int64{}
	for namespace, sum := range sums {
		if sum > share {
			next[namespace] = max(1, fairshare.Level(of[namespace], share))
		}
	}
	for id, out := range st.upstreams {
		if namespace := out.ref.Service.Namespace; next[namespace] != p.most[namespace] {
			st.dirtyUpstreams[id] = struct{}{}
		}
	}
	p.most = next
	st.buildMarked() // Rebuilding does not change the demand, so one pass is enough.
}

// limitPeers drops the peers that exceed the quota or the record size: first the draining peers, then those with the highest addresses.
func (u *upstreamBuild) limitPeers(next *model.Upstream) {
	all := len(next.Peers)
	most := all
	if share, short := u.peerShares.most[u.ref.Service.Namespace]; short {
		most = int(min(int64(most), share))
	}
	if most == all && all <= fewPeers {
		return
	}
	slices.SortStableFunc(next.Peers, func(a, b model.Peer) int { return cmp.Compare(rank(a), rank(b)) })
	most = min(most, fitting(next))
	next.Peers = next.Peers[:most:most]
	slices.SortFunc(next.Peers, func(a, b model.Peer) int { return a.Address.Compare(b.Address) })
	if most == all || u.service == nil {
		return
	}
	u.problems = append(u.problems, problem.Problem{
		Object: problem.ObjectOf("Service", &u.service.Meta), Reason: problem.TooManyEndpoints, Warning: true,
		Message: fmt.Sprintf("there is no room for all of its %d endpoints: %d of them get requests; spread them over several Services, "+
			"or use service-upstream", all, most),
	})
}

// drainingLast is a sort key that puts draining peers after active ones.
func rank(p model.Peer) int {
	if p.Draining {
		return 1
	}
	return 0
}

// countFitting returns how many peers fit into one record. With a health check, each may appear a second time, in the list of failed
// peers.
func fitting(next *model.Upstream) int {
	room := luastate.MaxValueBytes - policyBytes
	times := 1
	if next.Check != nil {
		times = 2
	}
	for i := range next.Peers {
		const quotes = 3 // two quotes and a comma
		room -= times * (len(next.Peers[i].Address.String()) + quotes)
		if room < 0 {
			return i
		}
	}
	return len(next.Peers)
}

package compose

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// takeVerdicts marks the upstreams of which a peer went down or came back.
func (b *Builder) takeVerdicts(next []snapshot.Verdict) {
	in := &b.inputs
	last := in.last.Verdicts
	if len(last) == len(next) && (len(next) == 0 || &last[0] == &next[0]) {
		return
	}
	ill := map[model.UpstreamID][]netip.AddrPort{}
	for _, v := range sortedVerdicts(next) {
		if v.Down {
			ill[model.UpstreamID(v.Upstream)] = append(ill[model.UpstreamID(v.Upstream)], v.Address)
		}
	}
	mark := func(id model.UpstreamID) {
		if b.upstreams[id] != nil && !slices.Equal(ill[id], in.ill[id]) {
			b.dirtyUpstreams[id] = struct{}{}
		}
	}
	for id := range ill {
		mark(id)
	}
	for id := range in.ill {
		mark(id)
	}
	in.ill = ill
}

func sortedVerdicts(list []snapshot.Verdict) []snapshot.Verdict {
	compare := func(a, b snapshot.Verdict) int {
		return cmp.Or(cmp.Compare(a.Upstream, b.Upstream), a.Address.Compare(b.Address))
	}
	if !slices.IsSortedFunc(list, compare) {
		list = slices.Clone(list)
		slices.SortStableFunc(list, compare)
	}
	return list
}

// setDown brings the verdicts into the peers of an upstream that asks for checks. When all that could get new requests are
// down, its Service gets a problem: the proxy uses them anyway.
func (u *upstreamBuild) setDown(out *model.Upstream) {
	if out.Check == nil {
		return // a verdict from before the check was taken away
	}
	ill := u.inputs.ill[out.ID]
	candidates, downs := 0, 0
	for i := range out.Peers {
		p := &out.Peers[i]
		_, p.Down = slices.BinarySearchFunc(ill, p.Address, netip.AddrPort.Compare)
		if !p.Draining {
			candidates++
			if p.Down {
				downs++
			}
		}
	}
	if candidates == 0 || downs < candidates || u.service == nil {
		return
	}
	u.problems = append(u.problems, problem.Problem{
		Object: problem.ObjectOf("Service", &u.service.Meta), Reason: problem.AllPeersDown, Warning: true,
		Message: fmt.Sprintf("the health check of %s fails for all of its endpoints, so all of them are used; fix the pods or the check", out.ID),
	})
}

package compose

import (
	"maps"
	"slices"

	"headgate/gateway/model"
)

// Check asks for active health checks of the peers of one upstream.
type Check struct {
	Upstream model.UpstreamID
	Peers    []model.Peer // those of the model: not to be changed
	Check    model.HealthCheck
}

// listChecks brings the list of checks up to date with the changed upstreams. It keeps the order of the model.
func (b *Builder) listChecks() {
	if len(b.changedUpstreams) == 0 {
		return
	}
	b.checkList = mergeSorted(b.checkList, slices.Sorted(maps.Keys(b.changedUpstreams)),
		func(c Check, id model.UpstreamID) int { return c.Upstream.Compare(id) },
		func(id model.UpstreamID) (Check, bool) {
			if u := b.changedUpstreams[id]; u != nil && u.Check != nil {
				return Check{id, u.Peers, *u.Check}, true
			}
			return Check{}, false
		})
	if len(b.checkList) == 0 {
		b.checkList = nil
	}
}

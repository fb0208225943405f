package gatewayapi

import (
	"cmp"
	"maps"
	"slices"

	"headgate/gateway/model"
)

// contests keeps HTTPRoutes and GRPCRoutes from sharing a host name of a listener: the older route stays. Only names that both
// kinds ask for cost any work.
type contests struct {
	askers    relation[seat, *route]
	contested relation[model.ListenerID, model.HostName]
	losers    relation[model.ListenerID, *route]
	unsettled map[model.ListenerID]struct{}
}

type seat struct {
	listener model.ListenerID
	host     model.HostName
	kind     string
}

func newContests() contests {
	return contests{
		askers: relation[seat, *route]{}, contested: relation[model.ListenerID, model.HostName]{},
		losers: relation[model.ListenerID, *route]{}, unsettled: map[model.ListenerID]struct{}{},
	}
}

func rivalKind(kind string) string {
	if kind == KindHTTPRoute {
		return KindGRPCRoute
	}
	return KindHTTPRoute
}

func (c *contests) enter(t *route) { c.move(t, c.askers.add) }

func (c *contests) leave(t *route) {
	c.move(t, c.askers.remove)
	for id := range t.lost {
		c.losers.remove(id, t)
	}
}

func (c *contests) move(t *route, apply func(seat, *route)) {
	if t.paths == nil {
		return
	}
	for i := range t.bindings {
		for _, a := range t.bindings[i].offered {
			for _, host := range a.hosts {
				at := seat{a.listener.id, host, t.kind}
				apply(at, t)
				if len(c.askers[seat{at.listener, host, rivalKind(t.kind)}]) == 0 {
					continue
				}
				if c.unsettled[at.listener] = struct{}{}; len(c.askers[at]) > 0 {
					c.contested.add(at.listener, host)
				} else {
					c.contested.remove(at.listener, host)
				}
			}
		}
	}
}

// settle updates route.lost, and calls back for each route where that has changed.
func (c *contests) settle(changed func(*route)) {
	for id := range c.unsettled {
		losers := c.decide(id)
		for t := range c.losers.take(id) {
			if _, still := losers[t]; !still {
				delete(t.lost, id)
				changed(t)
			}
		}
		for t, host := range losers {
			c.losers.add(id, t)
			if before, lost := t.lost[id]; lost && before == host {
				continue
			}
			if t.lost == nil {
				t.lost = map[model.ListenerID]model.HostName{}
			}
			t.lost[id] = host
			changed(t)
		}
	}
	clear(c.unsettled)
}

// decide returns the routes that lose on a listener, and by which name. A loser holds none of its other names against others.
func (c *contests) decide(id model.ListenerID) map[*route]model.HostName {
	wishes := map[*route][]model.HostName{}
	for _, host := range slices.Sorted(maps.Keys(c.contested[id])) {
		for _, kind := range []string{KindHTTPRoute, KindGRPCRoute} {
			for t := range c.askers[seat{id, host, kind}] {
				wishes[t] = append(wishes[t], host)
			}
		}
	}
	holders, losers := map[model.HostName]string{}, map[*route]model.HostName{}
	for _, t := range slices.SortedFunc(maps.Keys(wishes), func(a, b *route) int { return cmp.Or(byAge(a.meta, b.meta), cmp.Compare(b.kind, a.kind)) }) {
		if at := slices.IndexFunc(wishes[t], func(host model.HostName) bool { return holders[host] == rivalKind(t.kind) }); at >= 0 {
			losers[t] = wishes[t][at]
			continue
		}
		for _, host := range wishes[t] {
			holders[host] = t.kind
		}
	}
	return losers
}

package compose

import (
	"reflect"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/model"
)

// rulePart is what one object has for one host of a Gateway's listener. Unlike Ingresses, such objects never change each other's
// routes, and thousands may share a host. So each object is a unit of its own.
type rulePart struct {
	object  objectName
	host    model.HostKey
	version *version
	routes  []rankedRoute // in the order of the object
	cost    int64
	// protected counts its routes that have checks of their own.
	protected, withdrawn int
	gone                 bool
}

// objectName identifies an object with such parts. It sorts by "namespace/name".
type objectName string

func objectNameOf(v *version) objectName { return objectName(v.Meta.String() + "\x00" + v.Kind) }

// hasRules reports whether the hosts are those of listeners. No claim has both kinds.
func (v *version) hasRules() bool { return len(v.Hosts) > 0 && v.Hosts[0].Listener != "" }

// ruleList is a list of paths and the hosts that have it. A route may have 1,024 hosts, and mostly has one list for all.
type ruleList struct {
	paths []claim.Path
	hosts []model.HostKey
}

// ruleLists groups hosts whose paths are the same in memory.
func ruleLists(hosts []claim.Host) []ruleList {
	var lists []ruleList
	for i := range hosts {
		paths := hosts[i].Paths
		at := slices.IndexFunc(lists, func(l ruleList) bool { return sharesPaths(l.paths, paths) })
		if at < 0 {
			at, lists = len(lists), append(lists, ruleList{paths: paths})
		}
		lists[at].hosts = append(lists[at].hosts, hosts[i].HostKey)
	}
	return lists
}

func sharesPaths(a, b []claim.Path) bool { return len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0]) }

// ruleHost joins the parts of one host.
type ruleHost struct {
	parts map[objectName]*rulePart
	// The sums of those of the parts.
	cost                 int64
	protected, withdrawn int
	// order has the routes of the last join by precedence, and moved those that have come or gone since.
	order, moved []*rankedRoute
	routes       []*model.Route // those of order; never changed in place
	host         *model.Host
}

// buildParts builds or removes the parts of an object. It notes their hosts, which must be joined again.
func (b *Builder) buildParts(name objectName, shares map[upstreamRef]shared, toJoin map[model.HostKey]struct{}) {
	h := &ruleBuild{}
	h.hostBuild = hostBuild{Builder: b, dialect: h, shares: shares}
	var parts []*rulePart
	var next *hostOutput
	if e := b.inputs.byObject[name]; e != nil {
		h.hosts = e.served.Hosts
		parts, next = h.parts(name, e)
		b.use(unit{object: name}, next)
	}
	if last := b.ruleObjects[name]; last != nil {
		b.unuse(unit{object: name}, last, next)
	}
	put(b.ruleObjects, name, next)
	for _, part := range b.ruleParts[name] {
		b.ruleHosts[part.host].remove(part)
		toJoin[part.host] = struct{}{}
	}
	for _, part := range parts {
		if b.ruleHosts[part.host] == nil {
			b.ruleHosts[part.host] = &ruleHost{parts: map[objectName]*rulePart{}}
		}
		b.ruleHosts[part.host].add(part)
		toJoin[part.host] = struct{}{}
	}
	if b.ruleParts[name] = parts; parts == nil {
		delete(b.ruleParts, name)
	}
	b.notes.set("object", string(name), h.problems)
}

// parts builds each list of paths once, and its hosts share the routes, unless those depend on the name of the host.
func (h *ruleBuild) parts(object objectName, e *entry) ([]*rulePart, *hostOutput) {
	all := &model.Host{}
	parts := make([]*rulePart, 0, len(e.served.Hosts))
	for _, list := range ruleLists(e.served.Hosts) {
		for i, host := range list.hosts {
			if i > 0 && !h.named {
				parts = append(parts, parts[len(parts)-1].on(host))
				continue
			}
			h.name, h.named = host.Name, false
			part := h.part(object, host, e, list.paths)
			for k := range part.routes {
				all.Routes = append(all.Routes, part.routes[k].route)
			}
			parts = append(parts, part)
		}
	}
	out := h.output(all)
	all.Routes = nil
	return parts, &out
}

func (h *ruleBuild) part(object objectName, host model.HostKey, e *entry, paths []claim.Path) *rulePart {
	part := &rulePart{object: object, host: host, version: e.served, routes: make([]rankedRoute, 0, len(paths))}
	for len(paths) > 0 {
		n := 1
		for n < len(paths) && paths[n].Variant.Follows() {
			n++
		}
		routes, filterBytes := h.ruleRoutes(e, paths[:n])
		for _, r := range routes {
			r.Rule, r.Checks, r.Withdrawn = uint16(paths[0].Rule+1), h.checks(e, &paths[0]), paths[0].Withdrawn
			r.Yields = paths[0].Yields
			if r.Checks != h.commonChecks {
				part.protected++
			}
			if r.Withdrawn {
				part.withdrawn++
			}
			part.routes = append(part.routes, rankedRoute{r, part, rankOf(&paths[0].Match), len(part.routes)})
		}
		part.cost += ruleCost(routes, filterBytes)
		paths = paths[n:]
	}
	if last := h.ruleHosts[host]; last != nil && last.parts[object] != nil {
		part.keepUnchanged(last.parts[object])
	}
	return part
}

// keepUnchanged takes over the pointers of equal routes, so that they are not encoded again.
func (p *rulePart) keepUnchanged(last *rulePart) {
	for i := range min(len(last.routes), len(p.routes)) {
		if before := last.routes[i].route; reflect.DeepEqual(before, p.routes[i].route) {
			p.routes[i].route = before
		}
	}
}

// on returns a part with the same routes for another host.
func (p *rulePart) on(host model.HostKey) *rulePart {
	other := *p
	other.host, other.routes = host, slices.Clone(p.routes)
	for i := range other.routes {
		other.routes[i].part = &other
	}
	return &other
}

func (r *ruleHost) remove(part *rulePart) {
	delete(r.parts, part.object)
	r.cost, r.protected, r.withdrawn = r.cost-part.cost, r.protected-part.protected, r.withdrawn-part.withdrawn
	part.gone = true
	r.move(part)
}

func (r *ruleHost) add(part *rulePart) {
	r.parts[part.object] = part
	r.cost, r.protected, r.withdrawn = r.cost+part.cost, r.protected+part.protected, r.withdrawn+part.withdrawn
	r.move(part)
}

func (r *ruleHost) move(part *rulePart) {
	for i := range part.routes {
		r.moved = append(r.moved, &part.routes[i])
	}
}

// reorder searches the places of the moved routes. It only copies the pointers to the others, which are in no cache.
func (r *ruleHost) reorder() {
	slices.SortFunc(r.moved, comparePrecedence)
	size := len(r.order)
	for _, ranked := range r.moved {
		if ranked.part.gone {
			size--
		} else {
			size++
		}
	}
	order, routes := make([]*rankedRoute, 0, size), make([]*model.Route, 0, size)
	for _, ranked := range r.moved {
		at, _ := slices.BinarySearchFunc(r.order, ranked, comparePrecedence)
		order, routes = append(order, r.order[:at]...), append(routes, r.routes[:at]...)
		if ranked.part.gone {
			at++
		} else {
			order, routes = append(order, ranked), append(routes, ranked.route)
		}
		r.order, r.routes = r.order[at:], r.routes[at:]
	}
	r.order, r.routes, r.moved = append(order, r.order...), append(routes, r.routes...), nil
}

// joinParts brings the changed parts of a host into the model.
func (b *Builder) joinParts(key model.HostKey) {
	r := b.ruleHosts[key]
	r.reorder()
	mark(b.gaps.suspects, key, r.withdrawn > 0 || r.protected > 0 && duplicates(r.routes, b.commonChecks) != nil)
	switch routes := b.shareRules(key, r); {
	case len(r.parts) == 0:
		delete(b.ruleHosts, key)
		b.changedHosts[key] = nil
	case r.host == nil || !slices.Equal(r.host.Routes, routes):
		r.host = &model.Host{Name: key.Name, Listener: key.Listener, Routes: routes}
		b.changedHosts[key] = r.host
	}
}

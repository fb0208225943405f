package compose

import (
	"reflect"
	"slices"
	"strings"

	"headgate/gateway/model"
)

// rulePart is what one object has for one host of a Gateway's listener. Unlike Ingresses, such objects never change each other's
// routes, and thousands may share a host. So each part is built alone, and stands in all indexes like a host, under partName.
type rulePart struct {
	name    model.HostName
	version *version
	routes  []*rankedRoute // in the order of the object
	cost    int64
	gone    bool
}

// partName is the name under which an object is indexed for a host.
func partName(host model.HostName, e *entry) model.HostName {
	if !host.Scoped() {
		return host
	}
	return host + model.HostName("\x00"+e.served.Meta.String()+"\x00"+e.served.Kind)
}

// ruleHost joins the parts of one host.
type ruleHost struct {
	parts map[model.HostName]*rulePart
	cost  int64
	// order has the routes of the last join by precedence, and added those that have come since.
	order, added []*rankedRoute
	host         *model.Host
}

// buildPart builds or removes a part. It returns the name of its host, which must be joined again.
func (b *Builder) buildPart(h *hostBuild) model.HostName {
	name := h.name
	scoped, _, _ := strings.Cut(string(name), "\x00")
	h.name = model.HostName(scoped)
	host := b.ruleHosts[h.name]
	if host == nil {
		host = &ruleHost{parts: map[model.HostName]*rulePart{}}
		b.ruleHosts[h.name] = host
	}
	var part *rulePart
	var next *hostOutput
	if len(h.entries) > 0 {
		part, next = h.part(name, h.entries[0])
		b.use(name, next)
	}
	if last := b.hosts[name]; last != nil {
		b.unuse(name, last, next)
	}
	put(b.hosts, name, next)
	host.replace(name, part)
	b.notes.set("host", string(name), h.problems)
	return h.name
}

func (h *hostBuild) part(name model.HostName, e *entry) (*rulePart, *hostOutput) {
	part, own := &rulePart{name: name, version: e.served}, &model.Host{}
	for paths := e.served.Host(h.name).Paths; len(paths) > 0; {
		n := 1
		for n < len(paths) && paths[n].Variant.Follows() {
			n++
		}
		routes := h.ruleRoutes(e, paths[:n])
		for _, r := range routes {
			r.Rule = uint16(paths[0].Rule + 1)
			part.routes = append(part.routes, &rankedRoute{r, part, rankOf(&paths[0].Match), len(part.routes)})
		}
		part.cost += ruleCost(routes)
		own.Routes, paths = append(own.Routes, routes...), paths[n:]
	}
	out := h.output(own)
	own.Routes = nil // the host may keep their equal predecessors
	return part, &out
}

// replace puts a part, or nil, in the place of its predecessor. Unchanged routes keep their pointers.
func (r *ruleHost) replace(name model.HostName, next *rulePart) {
	var before []*rankedRoute
	if last := r.parts[name]; last != nil {
		before, last.gone = last.routes, true
		r.cost -= last.cost
	}
	put(r.parts, name, next)
	if next == nil {
		return
	}
	for i := range min(len(before), len(next.routes)) {
		if reflect.DeepEqual(before[i].route, next.routes[i].route) {
			next.routes[i].route = before[i].route
		}
	}
	r.cost += next.cost
	r.added = append(r.added, next.routes...)
}

// joinParts brings the changed parts of a host into the model.
func (b *Builder) joinParts(name model.HostName) {
	r := b.ruleHosts[name]
	slices.SortFunc(r.added, comparePrecedence)
	staying := slices.DeleteFunc(r.order, func(route *rankedRoute) bool { return route.part.gone })
	r.order = mergeSorted(staying, r.added, comparePrecedence, func(route *rankedRoute) (*rankedRoute, bool) { return route, true })
	r.added = nil
	switch routes := b.shareRules(name, r); {
	case len(r.parts) == 0:
		delete(b.ruleHosts, name)
		b.changedHosts[name] = nil
	case r.host == nil || !slices.Equal(r.host.Routes, routes):
		r.host = &model.Host{Name: name, Routes: routes}
		b.changedHosts[name] = r.host
	}
}

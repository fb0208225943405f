package rulehost

import (
	"maps"
	"reflect"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/protection"
	"headgate/gateway/compose/internal/routing"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/model"
)

// Part holds the routes that one HTTPRoute or GRPCRoute contributes to one hostname of a Gateway listener.
//
// In this file, an "object" is an HTTPRoute or GRPCRoute. A "route" is a model.Route, which the proxy matches requests against. One object
// usually yields several routes.
type Part struct {
	object  versions.ObjectName
	host    model.HostKey
	Version *versions.Version
	routes  []rankedRoute // in the order of the object
	cost    int64         // the load that the routes put on the proxy, which counts against the host's quota
	// protectedRouteCount counts the routes with their own access control.
	protectedRouteCount int
	// withdrawnRouteCount counts the routes that are served although the user has deleted them. That happens if the same edit has also made
	// the object invalid, so that its last good version stays in service.
	withdrawnRouteCount int
	stickyRules         []stickyRule
	removed             bool // set once the part has left its host; reorder then drops its routes
}

// Host merges the parts of all objects that share a hostname on a listener.
type Host struct {
	Parts map[versions.ObjectName]*Part
	// These are the sums over all parts.
	cost                                     int64
	ProtectedRouteCount, withdrawnRouteCount int

	// Order lists the routes by precedence, as of the last merge. Routes has the same routes as a plain list for the model, so Routes[i] is
	// Order[i].route. Earlier models share the Routes slice, so it is replaced and never modified.
	Order   []*rankedRoute
	Routes  []*model.Route
	pending []*rankedRoute // the routes that were added or removed since the last merge
	Result  *model.Host    // the host for the model, without the routes that exceed the quota
}

func (st *Stage) buildParts(name versions.ObjectName, backends routing.BackendCache, hostsToMerge map[model.HostKey]struct{}) {
	builder := &ruleBuilder{stage: st}
	const noHostname = "" // buildObject sets the hostname for each part.
	builder.Builder = st.routing.NewBuilder(builder, noHostname, backends)
	var parts []*Part
	var newOutput *routing.Output
	if entry := st.Inputs.RoutesByName[name]; entry != nil {
		builder.hosts = entry.Served.Hosts
		parts, newOutput = builder.buildObject(name, entry)
		st.routing.Use(core.Unit{Object: name}, newOutput)
	}
	if oldOutput := st.Outputs[name]; oldOutput != nil {
		st.routing.Release(core.Unit{Object: name}, oldOutput, newOutput)
	}
	collection.PutOrDelete(st.Outputs, name, newOutput)
	for _, part := range st.partsByObject[name] {
		st.Hosts[part.host].remove(part)
		st.cookies.remove(part)
		hostsToMerge[part.host] = struct{}{}
	}
	for _, part := range parts {
		if st.Hosts[part.host] == nil {
			st.Hosts[part.host] = &Host{Parts: map[versions.ObjectName]*Part{}}
		}
		st.Hosts[part.host].add(part)
		st.cookies.add(part)
		hostsToMerge[part.host] = struct{}{}
	}
	st.partsByObject[name] = parts
	if parts == nil {
		delete(st.partsByObject, name)
	}
	st.AllProblems.Replace("object", string(name), builder.Problems)
}

func (b *ruleBuilder) buildObject(object versions.ObjectName, entry *core.Entry) ([]*Part, *routing.Output) {
	// b.Done, at the end, collects the dependencies, but it takes a single host. So gather the routes of all parts in one temporary host.
	temporaryHost := &model.Host{}
	parts := make([]*Part, 0, len(entry.Served.Hosts))
	for _, group := range versions.GroupHostsByPaths(entry.Served.Hosts) {
		canShareRoutes := false
		for _, host := range group.Hosts {
			if canShareRoutes {
				previous := parts[len(parts)-1]
				parts = append(parts, previous.copyForHost(host))
				continue
			}
			b.Builder.Name = host.Name
			part, perHost := b.buildPart(object, host, entry, group.Paths)
			canShareRoutes = !perHost
			for k := range part.routes {
				temporaryHost.Routes = append(temporaryHost.Routes, part.routes[k].route)
			}
			parts = append(parts, part)
		}
	}
	out := b.Done(temporaryHost)
	temporaryHost.Routes = nil // The Output still points to the host, and must not keep the list alive.
	return parts, &out
}

// The variants of one match are consecutive in paths.
func (b *ruleBuilder) buildPart(
	object versions.ObjectName, host model.HostKey, entry *core.Entry, paths []claim.Path,
) (part *Part, perHost bool) {
	part = &Part{object: object, host: host, Version: entry.Served, routes: make([]rankedRoute, 0, len(paths))}
	part.stickyRules = findStickyRules(entry.Served, paths)
	for len(paths) > 0 {
		variantCount := 1
		for variantCount < len(paths) && paths[variantCount].Variant.ContinuesRule() {
			variantCount++
		}
		routes, filterBytes, matchPerHost := b.buildMatchRoutes(entry, paths[:variantCount])
		perHost = perHost || matchPerHost
		firstVariant := &paths[0] // All variants have the same rule and match.
		for _, r := range routes {
			r.Rule = uint16(firstVariant.Rule + 1) // counted from 1
			r.Checks = b.ChecksOfPath(entry, firstVariant)
			r.Withdrawn = firstVariant.Withdrawn
			r.Yields = firstVariant.DelegatedPrefixes
			r.Specificity = specificityOf(&firstVariant.Match)
			if r.Source.Service == "" && r.Unavailable != "" {
				r.IntendedServices = intendedServices(entry, host, paths[:variantCount])
			}
			if r.Checks != b.CommonChecks {
				part.protectedRouteCount++
			}
			if r.Withdrawn {
				part.withdrawnRouteCount++
			}
			ranked := rankedRoute{route: r, Part: part, rank: rankOf(r), index: len(part.routes)}
			part.routes = append(part.routes, ranked)
		}
		part.cost += matchCost(routes, filterBytes)
		paths = paths[variantCount:]
	}
	if previous := b.stage.Hosts[host]; previous != nil && previous.Parts[object] != nil {
		part.reuseUnchangedRoutes(previous.Parts[object])
	}
	return part, perHost
}

// reuseUnchangedRoutes replaces each unchanged route by the previous part's pointer to it. Later stages compare pointers to find changes,
// so they do not encode such a route again.
func (p *Part) reuseUnchangedRoutes(previous *Part) {
	for i := range min(len(previous.routes), len(p.routes)) {
		if before := previous.routes[i].route; reflect.DeepEqual(before, p.routes[i].route) {
			p.routes[i].route = before
		}
	}
}

func (p *Part) copyForHost(host model.HostKey) *Part {
	other := *p
	other.host = host
	other.routes = slices.Clone(p.routes)
	for i := range other.routes {
		other.routes[i].Part = &other
	}
	return &other
}

func (h *Host) remove(part *Part) {
	delete(h.Parts, part.object)
	h.cost -= part.cost
	h.ProtectedRouteCount -= part.protectedRouteCount
	h.withdrawnRouteCount -= part.withdrawnRouteCount
	part.removed = true
	h.markPending(part)
}

func (h *Host) add(part *Part) {
	h.Parts[part.object] = part
	h.cost += part.cost
	h.ProtectedRouteCount += part.protectedRouteCount
	h.withdrawnRouteCount += part.withdrawnRouteCount
	h.markPending(part)
}

func (h *Host) markPending(part *Part) {
	for i := range part.routes {
		h.pending = append(h.pending, &part.routes[i])
	}
}

// reorder applies the pending additions and removals to Order and Routes. It finds their positions by binary search, and copies the
// pointers to all other routes in bulk. Not reading those routes avoids CPU cache misses.
func (h *Host) reorder() {
	slices.SortFunc(h.pending, comparePrecedence)
	newRouteCount := len(h.Order)
	for _, pendingRoute := range h.pending {
		if pendingRoute.Part.removed {
			newRouteCount--
		} else {
			newRouteCount++
		}
	}
	order := make([]*rankedRoute, 0, newRouteCount)
	routes := make([]*model.Route, 0, newRouteCount)
	remainingOrder, remainingRoutes := h.Order, h.Routes
	for _, pendingRoute := range h.pending {
		precedingCount, _ := slices.BinarySearchFunc(remainingOrder, pendingRoute, comparePrecedence)
		order = append(order, remainingOrder[:precedingCount]...)
		routes = append(routes, remainingRoutes[:precedingCount]...)
		consumed := precedingCount
		if pendingRoute.Part.removed {
			consumed++
		} else {
			order = append(order, pendingRoute)
			routes = append(routes, pendingRoute.route)
		}
		remainingOrder, remainingRoutes = remainingOrder[consumed:], remainingRoutes[consumed:]
	}
	order = append(order, remainingOrder...)
	routes = append(routes, remainingRoutes...)
	h.Order, h.Routes = order, routes
	h.pending = nil
}

func (st *Stage) mergeParts(key model.HostKey) {
	host := st.Hosts[key]
	host.reorder()
	// A host may have a protection gap in three cases:
	//   - It serves a route that an invalid edit has deleted. That route may catch requests that the user meant for a protected route.
	//   - A protected route has the same match as another route. For example, an older public route for /admin would hide it.
	//   - A protected route is in a higher tier than another route.
	mayBypassProtection := host.withdrawnRouteCount > 0
	if !mayBypassProtection && host.ProtectedRouteCount > 0 {
		mayBypassProtection = protection.Duplicates(host.Routes, st.CommonChecks) != nil || protection.HasTiers(host.Routes)
	}
	collection.AddOrRemove(st.Gaps.Suspects, key, mayBypassProtection)

	routes := st.enforceQuota(key, host)
	switch {
	case len(host.Parts) == 0:
		delete(st.Hosts, key)
		st.ChangedHosts[key] = nil
	case host.Result == nil || !slices.Equal(host.Result.Routes, routes):
		host.Result = &model.Host{Name: key.Name, Listener: key.Listener, Routes: routes}
		st.ChangedHosts[key] = host.Result
	}
}

func (h *Host) Oldest() *versions.Version {
	if h == nil {
		return nil
	}
	parts := slices.Collect(maps.Values(h.Parts))
	return slices.MinFunc(parts, compareParts).Version
}

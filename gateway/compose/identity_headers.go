package compose

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"headgate/gateway/claim"
	"headgate/gateway/edgepolicy"
	"headgate/gateway/filter"
	"headgate/gateway/filter/basicauth"
	"headgate/gateway/filter/errorpages"
	"headgate/gateway/filter/forward"
	"headgate/gateway/filter/forwardauth"
	"headgate/gateway/filter/headers"
	"headgate/gateway/filter/mirror"
	"headgate/gateway/filter/snippet"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// This file keeps forged identity headers away from a Service that another namespace reaches through an ExternalName.
//
// For example, shop/app is served with `forward: {X-User: sub}`, so it trusts X-User. A route in namespace blog that leads to
// app.shop.svc has no such policy. Without this file it would pass on an X-User that a client, or the route's author, has made up.

// maxWithheldHeaders bounds what the routes of one namespace can add to the size of a route in another.
const maxWithheldHeaders = 64

// identityHeader is a request header that a check fills in for the backend.
type identityHeader struct {
	name string // in lower case
	// source identifies the policy or the authentication server that provides the value.
	source string
}

// trustedHeader says that a route sends an identity header to a Service, which is therefore assumed to trust it.
type trustedHeader struct {
	service snapshot.Key
	identityHeader
}

// identityHeadersOf lists the headers that some filters fill in. The filters need not be resolved.
func identityHeadersOf[F model.Filter](filters []F) (all []identityHeader) {
	add := func(source string, names ...string) {
		for _, name := range names {
			all = append(all, identityHeader{strings.ToLower(name), source})
		}
	}
	for _, f := range filters {
		switch f := any(f).(type) {
		case forward.Filter:
			for _, entry := range f.List {
				for _, header := range entry.Headers {
					if header[1] != forward.NoClaim {
						add(entry.Policy, header[0])
					}
				}
			}
		case basicauth.Filter:
			if server := f.External; server != nil && server.URL != nil {
				add(fmt.Sprint(*server.URL), server.Copied...)
			}
		case forwardauth.Filter:
			for _, check := range f.Checks {
				add(fmt.Sprint(check.Callee.Backend, check.Prefix), check.Copied...)
			}
		}
	}
	return all
}

// identityHeadersOfPath also counts policies that are broken at the moment, because the backend still trusts their headers.
func (b *Builder) identityHeadersOfPath(p *claim.Path) []identityHeader {
	all := identityHeadersOf(p.Filters.List)
	for _, key := range p.Filters.OfPolicies().Policies {
		versions := []*edgepolicy.Policy{b.memory.policies[key]}
		if resolved := b.policies.byKey[key]; resolved != nil {
			versions = append(versions, resolved.newest)
		}
		for _, policy := range slices.Compact(versions) {
			if policy == nil {
				continue
			}
			for _, block := range policy.Blocks {
				all = append(all, identityHeadersOf(block.Filters)...)
			}
		}
	}
	return all
}

// trustedHeaders returns the identity headers that an object sends to each of its backends.
func (b *Builder) trustedHeaders(e *entry) (all map[trustedHeader]struct{}) {
	if len(e.protected) == 0 {
		return nil
	}
	for _, v := range slices.Compact([]*version{e.served, e.newest}) {
		var global []identityHeader // an Ingress has globalAuth among its own filters
		if v.hasRules() {
			global = identityHeadersOf(b.restrictions.Checks)
		}
		v.eachBackendPath(func(p *claim.Path) {
			for _, header := range append(b.identityHeadersOfPath(p), global...) {
				store(&all, trustedHeader{v.serviceOf(p.Backend), header}, struct{}{})
			}
		})
	}
	return all
}

// eachBackendPath visits the paths that name a Service. Paths that several hosts share are visited once.
func (v *version) eachBackendPath(visit func(*claim.Path)) {
	for i := range v.Hosts {
		host := &v.Hosts[i]
		if host.Fallback != nil && host.Fallback.Backend.Service != "" {
			visit(host.Fallback)
		}
		if i > 0 && sharesPaths(host.Paths, v.Hosts[i-1].Paths) {
			continue
		}
		for k := range host.Paths {
			if host.Paths[k].Backend.Service != "" {
				visit(&host.Paths[k])
			}
		}
	}
}

func (v *version) serviceOf(b claim.Backend) snapshot.Key {
	return snapshot.Key{Namespace: cmp.Or(b.Namespace, v.Meta.Namespace), Name: b.Service}
}

// keyOfTrust stands for the headers that a Service trusts among the Services that a host was built from. No Service has such a key.
func keyOfTrust(service snapshot.Key) snapshot.Key {
	return snapshot.Key{Namespace: "#trust", Name: service.String()}
}

// countTrusted replaces what an object contributes to inputs.trusted.
func (in *inputs) countTrusted(e *entry, now map[trustedHeader]struct{}) {
	for t := range now {
		if in.trusted[t.service] == nil {
			store(&in.trusted, t.service, map[identityHeader]int{})
		}
		in.trusted[t.service][t.identityHeader]++
		in.dirtyServices[keyOfTrust(t.service)] = struct{}{}
	}
	for t := range e.trusted {
		counts := in.trusted[t.service]
		if counts[t.identityHeader]--; counts[t.identityHeader] == 0 {
			delete(counts, t.identityHeader)
		}
		if len(counts) == 0 {
			delete(in.trusted, t.service)
		}
		in.dirtyServices[keyOfTrust(t.service)] = struct{}{}
	}
	e.trusted = now
}

// forgeries are the identity headers that a route must not send to one Service.
type forgeries struct {
	target snapshot.Key
	// ofClients would pass through from the client. ofRoute are set by the route's own filters. Both are sorted.
	ofClients, ofRoute []string
}

// forgeriesFor returns the zero value unless the backend is an ExternalName that enters another namespace without a ReferenceGrant.
func (h *hostBuild) forgeriesFor(r *model.Route, backend snapshot.Key) forgeries {
	target, uninvited := h.uninvitedTarget(backend)
	if !uninvited {
		return forgeries{}
	}
	h.seenServices = append(h.seenServices, keyOfTrust(target))
	trusted := h.inputs.trusted[target]
	isTrusted := map[string]bool{}
	for header := range trusted {
		isTrusted[header.name] = true
	}

	var ofRoute []string
	ofClients := maps.Clone(isTrusted)
	for _, own := range identityHeadersOf(r.Filters) {
		delete(ofClients, own.name) // the route's own check removes the client's value
		if isTrusted[asBackendsRead(own.name)] && trusted[own] == 0 {
			ofRoute = append(ofRoute, own.name)
		}
	}
	for _, rule := range headerRulesOf(r) {
		name := asBackendsRead(rule.Name)
		// With a check on the route, a variable may hold a verified identity, as in `proxy_set_header Remote-User $remote_user`.
		mayBeVerified := r.Checks != "" && strings.Contains(string(rule.Value), "$")
		if isTrusted[name] || model.IsIdentityHeader(name) && !mayBeVerified {
			ofRoute = append(ofRoute, strings.ToLower(rule.Name))
		}
	}
	return forgeries{target, slices.Sorted(maps.Keys(ofClients)), sortedUnique(ofRoute, strings.Compare)}
}

// asBackendsRead normalizes a header name. Many backends do not tell X_User from X-User.
func asBackendsRead(name string) string { return strings.ReplaceAll(strings.ToLower(name), "_", "-") }

// headerRulesOf lists the request headers that the author of a route sets. Only the rules of snippets come with their values.
func headerRulesOf(r *model.Route) []model.HeaderRule {
	program, _ := model.FilterOf[snippet.Filter](r.Filters)
	rules := slices.Clone(program.RequestHeaders)
	modifier, _ := model.FilterOf[headers.Request](r.Filters)
	for _, edit := range modifier.List {
		if edit[0] != headers.Remove {
			rules = append(rules, model.HeaderRule{Name: edit[1]})
		}
	}
	return rules
}

// withholdIdentity protects the backend, the error pages and the mirrors of a route. It returns why the route must be closed, or "".
func (h *hostBuild) withholdIdentity(c *candidate, r *model.Route) string {
	if r.Elsewhere() {
		return ""
	}
	why := h.withhold(c, r, h.forgeriesFor(r, c.version.serviceOf(c.path.Backend)))
	if pages, _ := model.FilterOf[errorpages.Filter](c.path.Filters.List); pages.Service != "" {
		// Error pages are often shared between namespaces. A Service that trusts no header must not cost the real backend its headers.
		found := h.forgeriesFor(r, c.version.serviceOf(claim.Backend{Service: pages.Service}))
		if c.onStandby || len(h.inputs.trusted[found.target]) > 0 {
			why = cmp.Or(why, h.withhold(c, r, found))
		}
	}
	h.withholdFromMirrors(c, r)
	return why
}

// withholdFromMirrors leaves out a mirror that would get a header of the route, because copies are made before the last header edits.
func (h *hostBuild) withholdFromMirrors(c *candidate, r *model.Route) {
	mirrors, _ := model.FilterOf[mirror.Filter](r.Filters)
	kept := slices.DeleteFunc(slices.Clone(mirrors.Copies), func(one mirror.Copy) bool {
		found := h.forgeriesFor(r, c.version.serviceOf(one.Callee.Backend))
		if len(found.ofRoute) > 0 {
			h.warnOfForgeries(c, found, "requests are not mirrored to it")
			return true
		}
		return h.withhold(c, r, found) != ""
	})
	switch len(kept) {
	case len(mirrors.Copies):
	case 0:
		r.Filters = withoutKind(r.Filters, mirrors.Kind())
	default:
		mirrors.Copies = kept
		r.Filters = append(withoutKind(r.Filters, mirrors.Kind()), mirrors)
	}
}

// withhold makes a route remove headers twice: when the request arrives, and after all other filters. It returns why it cannot, or "".
func (h *hostBuild) withhold(c *candidate, r *model.Route, found forgeries) string {
	names := sortedUnique(slices.Concat(found.ofClients, found.ofRoute), strings.Compare)
	if len(names) == 0 {
		return ""
	}
	if len(names) > maxWithheldHeaders {
		why := fmt.Sprintf("Service %s of another namespace trusts more than %d identity headers", found.target, maxWithheldHeaders)
		advice := grantAdvice(aliasesIn(c.version.Meta.Namespace), found.target)
		h.problems = append(h.problems, c.version.Problem(c.fields().Service, problem.RefNotPermitted, why+"; "+advice))
		return why
	}
	if len(found.ofRoute) > 0 {
		h.warnOfForgeries(c, found, "these headers are removed")
	}
	if len(found.ofClients) > 0 {
		onArrival := forward.Removing(filter.Origin{Policy: "Service " + found.target.String()}, found.ofClients).Behind(r.Filters)
		r.Filters = append(withoutKind(r.Filters, onArrival.Kind()), onArrival)
	}
	modifier, _ := model.FilterOf[headers.Request](r.Filters)
	edits := slices.Clone(modifier.List)
	for _, name := range names {
		edits = append(edits, headers.Edit{headers.Remove, name, ""})
	}
	modifier.Edits = headers.NewEdits(edits)
	r.Filters = append(withoutKind(r.Filters, modifier.Kind()), modifier)
	return ""
}

func (h *hostBuild) warnOfForgeries(c *candidate, found forgeries, meanwhile string) {
	advice := grantAdvice(aliasesIn(c.version.Meta.Namespace), found.target)
	h.problems = append(h.problems, c.version.Warning(c.fields().Service, problem.RefNotPermitted, fmt.Sprintf(
		"the route sets identity headers (%s) for Service %s of another namespace, so %s; %s",
		strings.Join(found.ofRoute, ", "), found.target, meanwhile, advice)))
}

// withoutKind returns a copy, because routes share their lists of filters.
func withoutKind(filters []model.Filter, kind string) []model.Filter {
	return slices.DeleteFunc(slices.Clone(filters), func(f model.Filter) bool { return f.Kind() == kind })
}

package compose

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// unit is what is built at once: a host with the paths of all its Ingresses, or, if object is set, one route with all its hosts, or
// one policy.
type unit struct {
	host   model.HostName
	object objectName
}

func (u unit) Compare(o unit) int {
	return cmp.Or(cmp.Compare(u.host, o.host), cmp.Compare(u.object, o.object))
}

// markUnit has a unit built again.
func (in *inputs) markUnit(u unit) {
	if key, is := u.policy(); is {
		in.markPolicy(key)
	} else if u.object != "" {
		in.dirtyObjects[u.object] = struct{}{}
	} else {
		in.dirtyHosts[u.host] = struct{}{}
	}
}

// units yields all hosts and routes that have been built.
func (b *Builder) units(yield func(unit, *hostOutput) bool) {
	for name, out := range b.hosts {
		if !yield(unit{host: name}, out) {
			return
		}
	}
	for name, out := range b.ruleObjects {
		if !yield(unit{object: name}, out) {
			return
		}
	}
}

// hostOutput is one host of the model, and what it was made from.
type hostOutput struct {
	host       *model.Host
	upstreams  []upstreamRef
	services   []snapshot.Key // looked at, existing or not
	secrets    []snapshot.Key // likewise
	configMaps []snapshot.Key // likewise
	needs
	// profiles are those of its routes but the default one, each once. Nil for nearly all hosts.
	profiles []model.Profile
	// server is nil for the default TLS handshake.
	server *serverWish
	// order is nil unless ACME provides the certificate.
	order *claim.Order
	// passthrough is nil if TLS ends at the gateway.
	passthrough *passthrough
	// peerSecrets are those of secrets that are for TLS to peers.
	peerSecrets []snapshot.Key
	// lost holds the protected paths that an older object has; nil for nearly all hosts.
	lost *model.Host
	// protected is set if a route has checks of its own.
	protected bool
}

// needs are what the routes of a unit name beside their upstreams. Nearly all are nil.
type needs struct {
	identities map[model.IdentityID]*model.Identity
	fastcgis   map[model.FastCGIID]*model.FastCGI
	overlays   map[string]*claim.Balancing // by name of the policy
	clients    map[model.ClientsID]*model.Clients
	shared     map[string]*model.Shared
	// wanted are the profiles that the routes ask for, whether they get them or not: each once for each namespace.
	wanted []wanted
}

// dialect is the one seam in the making of a route. Behind it stands what only ingress-nginx does (ingressBuild, in ingress_*.go), or only
// Gateway API (ruleBuild, in rule_*.go). Both choose the paths and their matches, and call hostBuild.route for each.
type dialect interface {
	// finish changes a route that has all its own filters. It returns why the route must be closed, or "".
	finish(c *candidate, r *model.Route) string
	// servedName is the name that clients ask for. Routes that depend on it cannot be shared between hosts.
	servedName() model.HostName
	// hasName compares with servedName.
	hasName(name model.HostName) bool
}

// hostBuild makes the routes of one unit, whatever the kind of object.
type hostBuild struct {
	*Builder
	// standing are profiles that are kept although no route has them.
	standing []model.Profile

	dialect  dialect
	name     model.HostName
	problems []problem.Problem
	shares   map[upstreamRef]shared

	// What was looked at so far, in any order.
	usedUpstreams  []upstreamRef
	seenServices   []snapshot.Key
	seenConfigMaps []snapshot.Key
	seenSecrets    []snapshot.Key
	// remoteUpstreams are those behind URLs. They stay while a path is closed, so that their names are still resolved.
	remoteUpstreams []upstreamRef
	// peerSecretKeys are the Secrets that may have another type than kubernetes.io/tls.
	peerSecretKeys []snapshot.Key
	choices        map[choiceKey]choice
	needs
	wantedAt map[wish]int // places in wanted
}

// markHosts marks the hosts that changed Services and Secrets reach. Policies have been resolved by then.
func (b *Builder) markHosts() {
	b.eachReader(func(u unit) {
		if _, isPolicy := u.policy(); !isPolicy {
			b.inputs.markUnit(u)
		}
	})
}

// eachReader visits the units that were made from a changed Service or Secret.
func (b *Builder) eachReader(visit func(unit)) {
	for key := range b.inputs.dirtyServices {
		b.hostsOfService.each(key, visit)
	}
	for key := range b.inputs.dirtySecrets {
		b.hostsOfSecret.each(key, visit)
	}
}

// buildHosts builds the marked hosts. It returns the hosts of listeners whose objects were built.
func (b *Builder) buildHosts() iter.Seq[model.HostKey] {
	shares := map[upstreamRef]shared{}
	b.buildIngressHosts(shares)
	toJoin := map[model.HostKey]struct{}{}
	for name := range b.inputs.dirtyObjects {
		b.buildParts(name, shares, toJoin)
	}
	for key := range toJoin {
		b.joinParts(key)
	}
	empty(&b.inputs.dirtyHosts)
	empty(&b.inputs.dirtyObjects)
	return maps.Keys(toJoin)
}

// output adds to a host what it was made from.
func (h *hostBuild) output(host *model.Host) hostOutput {
	profiles := append(profilesOf(host, h.profile), h.standing...)
	h.dropUnused(profiles)
	return hostOutput{
		host:        host,
		services:    sortedUnique(h.seenServices, snapshot.Key.Compare),
		configMaps:  sortedUnique(h.seenConfigMaps, snapshot.Key.Compare),
		secrets:     sortedUnique(h.seenSecrets, snapshot.Key.Compare),
		peerSecrets: sortedUnique(h.peerSecretKeys, snapshot.Key.Compare),
		upstreams:   sortedUnique(append(h.usedUpstreams, h.remoteUpstreams...), compareUpstreamRefs),
		profiles:    profiles,
		needs:       h.needs,
	}
}

// profilesOf lists the profiles of a host but the default one, each once.
func profilesOf(h *model.Host, standard model.Profile) []model.Profile {
	var all []model.Profile
	var seen map[model.Profile]struct{}
	last := standard
	for _, r := range h.Routes {
		// Neighbours mostly have the same one: to compare it takes a tenth of hashing it.
		if r.Profile == last || r.Profile == standard {
			continue
		}
		last = r.Profile
		if _, twice := seen[last]; twice {
			continue
		}
		if seen == nil {
			seen = map[model.Profile]struct{}{}
		}
		seen[last] = struct{}{}
		all = append(all, last)
	}
	if h.Rest != nil && h.Rest.Profile != standard && !slices.Contains(all, h.Rest.Profile) {
		all = append(all, h.Rest.Profile)
	}
	return all
}

// sortedUnique gives a copy that holds each value once, and no spare memory.
func sortedUnique[T comparable](list []T, compare func(a, b T) int) []T {
	slices.SortFunc(list, compare)
	return slices.Clone(slices.Compact(list)) // comparable values that compare as equal are equal
}

// store makes a map when it gets its first value: most of those of a host stay empty.
func store[K comparable, V any](m *map[K]V, key K, value V) {
	if *m == nil {
		*m = map[K]V{}
	}
	(*m)[key] = value
}

// appendChanged appends a value unless the list ends with it: neighbouring paths mostly have the same backend.
func appendChanged[T comparable](list []T, value T) []T {
	if len(list) > 0 && list[len(list)-1] == value {
		return list
	}
	return append(list, value)
}

// hashOfTexts returns the first 128 bits of a SHA-256 in hexadecimal.
func hashOfTexts(texts ...string) string {
	return filter.Hash(fmt.Appendf(nil, "%q", texts))
}

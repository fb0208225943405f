package routing

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/upstream"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Output is what one unit adds to the model, and what that was made from.
type Output struct {
	Host       *model.Host
	upstreams  []upstream.Ref
	called     []upstream.Ref // those of upstreams that get requests of the gateway's own
	services   []snapshot.Key // looked at, existing or not
	Secrets    []snapshot.Key // likewise
	configMaps []snapshot.Key // likewise
	needs
	// Profiles are those of its routes but the default one, each once. Nil for nearly all hosts.
	Profiles []model.Profile
	// peerSecrets are those of secrets that are for TLS to peers.
	peerSecrets []snapshot.Key
}

// needs are what the routes of a unit name beside their upstreams. Nearly all are nil.
type needs struct {
	identities map[model.IdentityID]*model.Identity
	fastcgis   map[model.FastCGIID]*model.FastCGI
	overlays   map[string]*claim.Balancing // by name of the policy
	clients    map[model.ClientsID]*model.Clients
	shared     map[string]*model.Shared
	// wanted are the profiles that the routes ask for, whether they get them or not: each once for each namespace.
	wanted []profileRequest
}

// Dialect is what differs between Ingresses and Gateway API when a route is made. The packages ingresshost and rulehost implement it.
// Both choose the paths and their matches, and call Builder.Route for each.
type Dialect interface {
	// Finish changes a route that has all its own filters. It returns why the route must be closed, or "".
	Finish(c *ClaimedPath, r *model.Route) string
	// ServedName is the name that clients ask for. Routes that depend on it cannot be shared between hosts.
	ServedName() model.HostName
	// HasName compares with ServedName.
	HasName(name model.HostName) bool
}

// Builder makes the routes of one unit, whatever the kind of object.
type Builder struct {
	*Stage
	// standing are profiles that are kept although no route has them.
	standing []model.Profile

	dialect  Dialect
	Name     model.HostName
	Problems []problem.Problem
	shares   BackendCache

	// What was looked at so far, in any order.
	UsedUpstreams  []upstream.Ref
	SeenServices   []snapshot.Key
	seenConfigMaps []snapshot.Key
	SeenSecrets    []snapshot.Key
	// remoteUpstreams are those behind URLs. They stay while a path is closed, so that their names are still resolved.
	remoteUpstreams []upstream.Ref
	// PeerSecretKeys are the Secrets that may have another type than kubernetes.io/tls.
	PeerSecretKeys []snapshot.Key
	choices        map[choiceKey]choice
	needs
	wantedAt map[profileKey]int // places in wanted
}

// NewBuilder begins the routes of one unit. name is "" unless the unit is a host of Ingresses.
func (st *Stage) NewBuilder(d Dialect, name model.HostName, shares BackendCache) Builder {
	return Builder{Stage: st, dialect: d, Name: name, shares: shares}
}

// Done adds to a host what it was made from.
func (h *Builder) Done(host *model.Host) Output {
	profiles := append(profilesOf(host, h.DefaultProfile), h.standing...)
	h.dropUnused(profiles)
	return Output{
		Host:        host,
		services:    collection.SortedUnique(h.SeenServices, snapshot.Key.Compare),
		configMaps:  collection.SortedUnique(h.seenConfigMaps, snapshot.Key.Compare),
		Secrets:     collection.SortedUnique(h.SeenSecrets, snapshot.Key.Compare),
		peerSecrets: collection.SortedUnique(h.PeerSecretKeys, snapshot.Key.Compare),
		upstreams:   collection.SortedUnique(append(h.UsedUpstreams, h.remoteUpstreams...), upstream.CompareRefs),
		called:      collection.SortedUnique(h.remoteUpstreams, upstream.CompareRefs),
		Profiles:    profiles,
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

// TakeValues returns the values that filters have shared so far, and forgets them. Those of a policy are pushed only while a route uses it.
func (h *Builder) TakeValues() (map[string]*model.Shared, map[model.ClientsID]*model.Clients) {
	values := h.shared
	clients := h.clients
	h.shared = nil
	h.clients = nil
	return values, clients
}

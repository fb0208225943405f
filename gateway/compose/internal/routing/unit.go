package routing

import (
	"fmt"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/upstream"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Output is the result of building one unit: its part of the model, and the objects that it depends on.
type Output struct {
	Host            *model.Host
	upstreams       []upstream.Ref // all upstreams that the unit uses, including calledUpstreams
	calledUpstreams []upstream.Ref // the upstreams that filters call, such as authentication servers
	// These objects were looked up, whether they exist or not. The unit is built again when one of them changes. services also has made-up
	// keys for other dependencies, such as a DNS name.
	services   []snapshot.Key
	Secrets    []snapshot.Key
	configMaps []snapshot.Key
	sharedResources
	// Profiles lists the distinct non-default profiles of the routes. It is nil for almost all hosts.
	Profiles []model.Profile
	// backendSecretKeys lists those of the Secrets that are for backend TLS or authentication. The daemon must fetch them by name, because
	// they need not have the type kubernetes.io/tls.
	backendSecretKeys []snapshot.Key
}

type sharedResources struct {
	backendTLS         map[model.IdentityID]*model.Identity
	fastcgis           map[model.FastCGIID]*model.FastCGI
	overridesByVariant map[string]*claim.Balancing
	ipAllowLists       map[model.IPAllowListID]*model.IPAllowList
	filterData         map[string]*model.Shared // values that filters reference by name, such as API keys
	tlsDependencies    map[string]*model.TLSDependency
	// demandedProfiles lists the profiles that the routes ask for, once per namespace. The number of profiles is limited, so a route may not
	// get the one that it asks for.
	demandedProfiles []profileDemand
}

// Dialect is what differs between Ingresses and Gateway API when a route is made.
type Dialect interface {
	// Finish makes the last changes to a route. It returns a reason if the route must fail closed, and otherwise "".
	Finish(c *ClaimedPath, r *model.Route) string
	// ServedName returns the hostname that clients use. A route that depends on it cannot be shared between hosts.
	ServedName() model.HostName
	// HasName reports whether name may be the served hostname. The result is the same for all hosts that could share a route.
	HasName(name model.HostName) bool
}

// Builder makes the routes of one unit, whatever the kind of object.
type Builder struct {
	*Stage
	// preloadedByUnit lists profiles that this unit keeps in nginx.conf even though no route uses them, to avoid a later reload.
	preloadedByUnit []model.Profile

	dialect      Dialect
	Name         model.HostName // the hostname that is being built, or "" unless the unit is an Ingress host
	Problems     []problem.Problem
	backendCache BackendCache

	// These lists collect the unit's dependencies, which Done copies to the Output. They are unsorted, and may have duplicates.
	UsedUpstreams  []upstream.Ref
	SeenServices   []snapshot.Key
	seenConfigMaps []snapshot.Key
	SeenSecrets    []snapshot.Key
	// calledUpstreams are the upstreams that filters call, even those of routes that fail closed. Suppose that a route fails closed because
	// its authentication server resolves to a forbidden address. The daemon must keep resolving that name, or the route could never recover.
	calledUpstreams   []upstream.Ref
	BackendSecretKeys []snapshot.Key
	balancingCache    map[choiceKey]balancingChoice
	sharedResources
	demandIndexes map[profileKey]int // indexes into demandedProfiles
}

func (st *Stage) NewBuilder(d Dialect, name model.HostName, backendCache BackendCache) Builder {
	return Builder{Stage: st, dialect: d, Name: name, backendCache: backendCache}
}

// DependOn records what the unit needs for TLS, so that headgate can warn before it expires.
func (b *Builder) DependOn(dependencies ...model.TLSDependency) {
	for _, d := range dependencies {
		if !d.NotAfter.IsZero() {
			key := fmt.Sprintf("%s %s %d %d %s", d.Kind, d.Object, d.NotBefore.Unix(), d.NotAfter.Unix(), d.Subject)
			collection.InitAndPut(&b.tlsDependencies, key, &d)
		}
	}
}

func (b *Builder) Done(host *model.Host) Output {
	profiles := append(profilesOf(host, b.DefaultProfile), b.preloadedByUnit...)
	b.dropUnusedBackendSettings(profiles)
	return Output{
		Host:              host,
		services:          collection.SortedUnique(b.SeenServices, snapshot.Key.Compare),
		configMaps:        collection.SortedUnique(b.seenConfigMaps, snapshot.Key.Compare),
		Secrets:           collection.SortedUnique(b.SeenSecrets, snapshot.Key.Compare),
		backendSecretKeys: collection.SortedUnique(b.BackendSecretKeys, snapshot.Key.Compare),
		upstreams:         collection.SortedUnique(append(b.UsedUpstreams, b.calledUpstreams...), upstream.CompareRefs),
		calledUpstreams:   collection.SortedUnique(b.calledUpstreams, upstream.CompareRefs),
		Profiles:          profiles,
		sharedResources:   b.sharedResources,
	}
}

func profilesOf(h *model.Host, defaultProfile model.Profile) []model.Profile {
	var all []model.Profile
	var seen map[model.Profile]struct{}
	last := defaultProfile
	for _, r := range h.Routes {
		// Adjacent routes usually have the same profile, and comparing is ten times faster than a map lookup.
		if r.Profile == last || r.Profile == defaultProfile {
			continue
		}
		last = r.Profile
		if _, alreadyListed := seen[r.Profile]; alreadyListed {
			continue
		}
		if seen == nil {
			seen = map[model.Profile]struct{}{}
		}
		seen[r.Profile] = struct{}{}
		all = append(all, r.Profile)
	}
	if h.Rest != nil && h.Rest.Profile != defaultProfile && !slices.Contains(all, h.Rest.Profile) {
		all = append(all, h.Rest.Profile)
	}
	return all
}

// TakeValues removes and returns the filter data and IP allow-lists that the Builder has collected so far. That keeps them out of the
// Output, which is always sent to the proxy. It is used for an EdgePolicy, whose values, such as API keys, should be sent only while a
// route uses the policy.
func (b *Builder) TakeValues() (map[string]*model.Shared, map[model.IPAllowListID]*model.IPAllowList) {
	values := b.filterData
	ipAllowLists := b.ipAllowLists
	b.filterData = nil
	b.ipAllowLists = nil
	return values, ipAllowLists
}

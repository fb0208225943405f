package compose

import (
	"maps"
	"slices"
	"strings"
	"time"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/model"
	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
)

// outputs are the parts of the last model, and the way back from an input to the parts it reaches.
type outputs struct {
	notes   notes
	streams streamOutputs

	policies edgePolicies
	gateways gatewayOutputs
	gaps     gapOutputs
	solvers  solverOutputs
	orders   orders

	hosts            map[model.HostName]*hostOutput
	ruleHosts        map[model.HostKey]*ruleHost
	ruleParts        map[objectName][]*rulePart
	ruleObjects      map[objectName]*hostOutput
	hostList         []*model.Host
	changedHosts     map[model.HostKey]*model.Host // nil: gone
	hostsOfService   index[snapshot.Key, unit]
	hostsOfConfigMap index[snapshot.Key, unit]
	hostsOfSecret    index[snapshot.Key, unit]

	upstreams          map[model.UpstreamID]*upstreamOutput
	upstreamList       []*model.Upstream
	checkList          []Check
	dirtyUpstreams     map[model.UpstreamID]struct{}
	changedUpstreams   map[model.UpstreamID]*model.Upstream // nil: gone
	upstreamsOfService index[snapshot.Key, model.UpstreamID]
	backendList        []*reach.Backend
	changedBackends    map[model.UpstreamID]*reach.Backend // nil: gone
	upstreamsOfName    index[string, model.UpstreamID]

	servicePolicies map[snapshot.Key]*claim.Balancing // of Services that have annotations
	peerSecrets     parsedSecrets[*KeptSecret]
	peerSecretUsers map[snapshot.Key]int // hosts
	identities      catalogue[model.IdentityID, model.Identity]
	fastcgis        catalogue[model.FastCGIID, model.FastCGI]
	clients         catalogue[model.ClientsID, model.Clients]
	sharedValues    catalogue[string, model.Shared]
	providers       catalogue[string, model.Shared]
	memo            filter.Memo
	profiles        profileCounts
	wishes          profileWishes
	servers         tlsServers
	passthroughs    map[model.HostName]*passthrough
	peerShares      peerShares

	secrets             parsedSecrets[*certificate]
	certificateUsers    map[snapshot.Key]int      // hosts, and the setting of the default certificate
	unlistedSecrets     map[snapshot.Key]struct{} // named by hosts, and missing or not of type kubernetes.io/tls
	defaultCertificate  *certificate              // nil if there is none, or it is the generated one
	kept                map[snapshot.Key]*model.Certificate
	certificates        []*model.Certificate
	certificatesChanged bool
	hasDefault          bool // the default certificate is counted among the users
	// Between these moments no certificate enters or leaves its time.
	checkedFrom, checkedUntil time.Time

	settings model.Settings
}

func newOutputs() outputs {
	return outputs{
		notes:               newNotes(),
		gaps:                gapOutputs{suspects: map[model.HostKey]struct{}{}, rivals: map[noteKey][]rivalry{}, done: map[model.HostKey]*closedHost{}},
		solvers:             solverOutputs{names: map[model.HostName]struct{}{}, hosts: map[model.HostName]map[model.ListenerID]*model.Host{}},
		hosts:               map[model.HostName]*hostOutput{},
		ruleHosts:           map[model.HostKey]*ruleHost{},
		ruleParts:           map[objectName][]*rulePart{},
		ruleObjects:         map[objectName]*hostOutput{},
		changedHosts:        map[model.HostKey]*model.Host{},
		hostsOfService:      index[snapshot.Key, unit]{},
		hostsOfConfigMap:    index[snapshot.Key, unit]{},
		hostsOfSecret:       index[snapshot.Key, unit]{},
		upstreams:           map[model.UpstreamID]*upstreamOutput{},
		dirtyUpstreams:      map[model.UpstreamID]struct{}{},
		changedUpstreams:    map[model.UpstreamID]*model.Upstream{},
		upstreamsOfService:  index[snapshot.Key, model.UpstreamID]{},
		changedBackends:     map[model.UpstreamID]*reach.Backend{},
		upstreamsOfName:     index[string, model.UpstreamID]{},
		servicePolicies:     map[snapshot.Key]*claim.Balancing{},
		peerSecrets:         parsedSecrets[*KeptSecret]{},
		peerSecretUsers:     map[snapshot.Key]int{},
		identities:          newCatalogue[model.IdentityID, model.Identity](),
		fastcgis:            newCatalogue[model.FastCGIID, model.FastCGI](),
		clients:             newCatalogue[model.ClientsID, model.Clients](),
		sharedValues:        newCatalogue[string, model.Shared](),
		providers:           newCatalogue[string, model.Shared](),
		memo:                filter.Memo{},
		profiles:            newProfileCounts(),
		wishes:              newProfileWishes(),
		passthroughs:        map[model.HostName]*passthrough{},
		servers:             newTLSServers(),
		secrets:             parsedSecrets[*certificate]{},
		certificateUsers:    map[snapshot.Key]int{},
		unlistedSecrets:     map[snapshot.Key]struct{}{},
		kept:                map[snapshot.Key]*model.Certificate{},
		certificatesChanged: true,
	}
}

// result assembles the parts.
func (b *Builder) result(s *snapshot.Snapshot) *Result {
	b.notes.set("faults", "", faultProblems(s.Faults))
	b.hostList = merge(b.hostList, b.changedHosts, (*model.Host).Key)
	b.upstreamList = merge(b.upstreamList, b.changedUpstreams, func(u *model.Upstream) model.UpstreamID { return u.ID })
	b.backendList = merge(b.backendList, b.changedBackends, func(b *reach.Backend) model.UpstreamID { return b.Upstream })
	b.listChecks()
	empty(&b.changedBackends)
	empty(&b.changedHosts)
	empty(&b.changedUpstreams)
	streams, closed := b.openStreams()
	direct := b.planDirect()
	return &Result{
		Model: &model.Model{
			Settings:     b.settings,
			Listeners:    b.modelListeners(),
			Gateways:     b.gateways.names.model,
			Hosts:        b.hostList,
			Upstreams:    b.upstreamList,
			Certificates: b.certificates,
			Identities:   b.identities.sorted(),
			FastCGI:      b.fastcgis.sorted(),
			Clients:      b.clients.sorted(),
			Shared:       b.sharedValues.sorted(),
			Profiles:     b.modelProfiles(),
			HostTLS:      b.servers.list,

			Streams: streams, ServiceAddresses: b.streams.addresses, Peering: b.streams.metalLB.Peering,
		},
		Problems:       b.notes.list(),
		Served:         b.inputs.served.sorted(),
		Providers:      b.providers.sorted(),
		Policies:       b.policies.sortedStatuses(),
		Leases:         b.memory.leases,
		Direct:         direct,
		Pools:          b.streams.metalLB.Pools,
		RefusedPorts:   b.gateways.refused,
		ForwardedPorts: b.gateways.forwarded,
		UDPPorts:       b.gateways.udp,
		TakenUDP:       b.memory.takenUDP,
		ClosedStreams:  closed,
		ExternalNames:  slices.Sorted(maps.Keys(b.upstreamsOfName)),
		Backends:       b.backendList,
		Ways:           b.ways,
		Checks:         b.checkList,
		PeerSecrets:    b.namedSecrets(),
		ConfigMaps:     slices.SortedFunc(maps.Keys(b.hostsOfConfigMap), snapshot.Key.Compare),
		UnknownRegexes: b.unknownRegexes(),

		CertificateSecrets: b.certificateSecrets(),
		Orders:             b.orders.sorted,
	}
}

func (b *Builder) namedSecrets() []snapshot.Key {
	keys := append(slices.Collect(maps.Keys(b.peerSecretUsers)), b.streams.metalLB.Secrets...)
	slices.SortFunc(keys, snapshot.Key.Compare)
	return slices.Compact(keys)
}

// use notes what a unit was made from.
func (b *Builder) use(u unit, out *hostOutput) {
	for _, key := range out.services {
		b.hostsOfService.add(key, u)
	}
	for _, key := range out.secrets {
		b.hostsOfSecret.add(key, u)
		mark(b.unlistedSecrets, key, !b.inputs.listsSecret(key))
	}
	for _, key := range out.configMaps {
		b.hostsOfConfigMap.add(key, u)
	}
	for _, ref := range out.upstreams {
		b.useUpstream(ref, out.overlays[ref.policy])
	}
	for _, key := range out.peerSecrets {
		b.peerSecretUsers[key]++
	}
	b.identities.use(out.identities)
	b.fastcgis.use(out.fastcgis)
	b.clients.use(out.clients)
	b.sharedValues.use(out.shared)
	b.profiles.use(out.profiles)
	b.wishes.use(out.wanted)
	if id := out.host.Certificate; id != "" {
		b.useCertificate(keyOfCertificate(id), 1)
	}
}

// unuse takes back what use noted for a unit; next is what has been noted in its place, or nil.
func (b *Builder) unuse(u unit, out, next *hostOutput) {
	if next == nil {
		next = &hostOutput{}
	}
	release := func(hosts index[snapshot.Key, unit], before, after []snapshot.Key) {
		for _, key := range before {
			if _, stays := slices.BinarySearchFunc(after, key, snapshot.Key.Compare); !stays {
				hosts.remove(key, u)
			}
		}
	}
	release(b.hostsOfService, out.services, next.services)
	release(b.hostsOfSecret, out.secrets, next.secrets)
	release(b.hostsOfConfigMap, out.configMaps, next.configMaps)
	for _, ref := range out.upstreams {
		b.unuseUpstream(ref)
	}
	for _, key := range out.peerSecrets {
		b.peerSecretUsers[key]--
		if b.peerSecretUsers[key] == 0 {
			delete(b.peerSecretUsers, key)
		}
	}
	b.identities.unuse(out.identities)
	b.fastcgis.unuse(out.fastcgis)
	b.clients.unuse(out.clients)
	b.sharedValues.unuse(out.shared)
	b.profiles.unuse(out.profiles)
	b.wishes.unuse(out.wanted)
	if id := out.host.Certificate; id != "" {
		b.useCertificate(keyOfCertificate(id), -1)
	}
}

func (b *Builder) useUpstream(ref upstreamRef, over *claim.Balancing) {
	id := ref.id()
	up := b.upstreams[id]
	if up == nil {
		up = &upstreamOutput{ref: ref, over: over}
		b.upstreams[id] = up
		b.upstreamsOfService.add(ref.service, id)
		b.dirtyUpstreams[id] = struct{}{}
	}
	up.users++
}

func (b *Builder) unuseUpstream(ref upstreamRef) {
	up := b.upstreams[ref.id()]
	up.users--
	if up.users == 0 {
		b.dirtyUpstreams[ref.id()] = struct{}{}
	}
}

func (b *Builder) useCertificate(key snapshot.Key, change int) {
	before := b.certificateUsers[key]
	after := before + change
	if after == 0 {
		delete(b.certificateUsers, key)
		delete(b.kept, key)
	} else {
		b.certificateUsers[key] = after
	}
	if (before == 0) != (after == 0) {
		b.certificatesChanged = true
	}
}

func keyOfCertificate(id model.CertificateID) snapshot.Key {
	namespace, name, found := strings.Cut(string(id), "/")
	if !found {
		namespace, name = "", string(id) // no API server gives a Secret without a namespace, but it is no reason to die
	}
	return snapshot.Key{Namespace: namespace, Name: name}
}

type ordered[T any] interface {
	comparable
	Compare(T) int
}

// index leads from an input to the outputs that were made from it. Nearly all lead to one output, so a
// short sorted slice is a quarter of what a set would take.
type index[From comparable, To ordered[To]] map[From][]To

func (x index[From, To]) add(from From, to To) {
	list := x[from]
	if at, known := slices.BinarySearchFunc(list, to, To.Compare); !known {
		x[from] = slices.Insert(list, at, to)
	}
}

func (x index[From, To]) remove(from From, to To) {
	list := x[from]
	at, known := slices.BinarySearchFunc(list, to, To.Compare)
	switch {
	case !known:
	case len(list) == 1:
		delete(x, from)
	default:
		x[from] = slices.Delete(list, at, at+1)
	}
}

func (x index[From, To]) each(from From, visit func(To)) {
	for _, to := range x[from] {
		visit(to)
	}
}

// merge gives the sorted list with changes applied: nil takes a value out. The list itself, which an
// earlier model may hold, stays as it is.
func merge[K ordered[K], T any](list []*T, changes map[K]*T, key func(*T) K) []*T {
	if len(changes) == 0 {
		return list
	}
	return mergeSorted(list, slices.SortedFunc(maps.Keys(changes), K.Compare),
		func(v *T, k K) int { return key(v).Compare(k) },
		func(k K) (*T, bool) { return changes[k], changes[k] != nil })
}

// mergeSorted copies a sorted list, and replaces or removes the value of each of the sorted keys, as next says.
func mergeSorted[K, V any](list []V, keys []K, compare func(V, K) int, next func(K) (V, bool)) []V {
	out := make([]V, 0, len(list)+len(keys))
	for _, k := range keys {
		at, found := slices.BinarySearchFunc(list, k, compare)
		out = append(out, list[:at]...)
		list = list[at:]
		if found {
			list = list[1:]
		}
		if v, exists := next(k); exists {
			out = append(out, v)
		}
	}
	return append(out, list...)
}

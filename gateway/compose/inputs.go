package compose

import (
	"net/netip"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/fairshare"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// inputs are the newest snapshot, indexed, and what of the last outputs it has made stale.
type inputs struct {
	last     *snapshot.Snapshot
	entries  map[claim.Key]*entry
	services map[snapshot.Key]*snapshot.Service
	slices   map[snapshot.Key][]*snapshot.EndpointSlice // by service, sorted by key
	secrets  map[snapshot.Key]*snapshot.Secret
	answers  map[string]*snapshot.Resolution
	fetched  map[string]*snapshot.Provider
	ill      map[model.UpstreamID][]netip.AddrPort // peers that are down, sorted

	// byHost lists the objects that are served for a host, the oldest first.
	byHost map[model.HostName][]*entry
	// canariesByHost does the same for canaries, which claim neither a host nor a path.
	canariesByHost map[model.HostName][]*entry
	// byObject has the served objects whose hosts are those of listeners. They are in no other index.
	byObject map[objectName]*entry
	// byAlias lists who asks for a name as an alias, the oldest first.
	byAlias map[model.HostName][]aliasClaim
	// configMaps holds at least those that hosts name.
	configMaps map[snapshot.Key]*snapshot.ConfigMap
	// protected counts the objects that have a Service behind a protected path.
	protected map[snapshot.Key]int
	// trusted counts, for each Service, the objects that send it an identity header.
	trusted map[snapshot.Key]map[identityHeader]int
	stateShares
	served servedKeys

	// withPatterns are the entries with regexes, and standIns those of which an older version is served.
	withPatterns, standIns map[*entry]struct{}
	// withStreams are those with streams or addresses, ours or not.
	withStreams  map[*entry]struct{}
	dirtyStreams bool

	unsettled      map[*entry]struct{}
	dirtyHosts     map[model.HostName]struct{}
	dirtyWildcards map[model.HostName]struct{} // whose TLS may have changed
	dirtyObjects   map[objectName]struct{}
	dirtyServices  map[snapshot.Key]struct{}
	dirtyEndpoints map[snapshot.Key]struct{} // by Service; they change upstreams, but no host
	dirtyNames     map[string]struct{}       // external names
	dirtySecrets   map[snapshot.Key]struct{}
	dirtyPolicies  map[snapshot.Key]struct{}
}

// entry is one object of the snapshot.
type entry struct {
	// source is the key of its reader in Builder.readers.
	source string
	// parsed is the newest version.
	parsed *version
	ours   bool
	// served is the version that is served: parsed, or the last good one, or nil when the object is not ours.
	served *version
	// newest is the version that says what is protected. It and served have their policies attached, whose keys are in policies.
	newest   *version
	policies []snapshot.Key
	// closed says why all paths answer 503, or is "".
	closed string
	// clients are the only addresses that may come in; nil: all.
	clients *model.Clients
	// checks identifies what the newest version asks of all its paths, and protected are the Services behind those that have a check.
	checks    string
	protected []snapshot.Key
	// trusted is what the object contributes to inputs.trusted.
	trusted map[trustedHeader]struct{}
	// state is what it takes of the proxy's memory, as far as it was counted, and share what it gets of that.
	state stateSize
	share fairshare.Verdict
}

func newInputs() inputs {
	return inputs{
		last:           &snapshot.Snapshot{},
		entries:        map[claim.Key]*entry{},
		services:       map[snapshot.Key]*snapshot.Service{},
		slices:         map[snapshot.Key][]*snapshot.EndpointSlice{},
		secrets:        map[snapshot.Key]*snapshot.Secret{},
		answers:        map[string]*snapshot.Resolution{},
		fetched:        map[string]*snapshot.Provider{},
		ill:            map[model.UpstreamID][]netip.AddrPort{},
		byHost:         map[model.HostName][]*entry{},
		byObject:       map[objectName]*entry{},
		byAlias:        map[model.HostName][]aliasClaim{},
		configMaps:     map[snapshot.Key]*snapshot.ConfigMap{},
		protected:      map[snapshot.Key]int{},
		withPatterns:   map[*entry]struct{}{},
		withStreams:    map[*entry]struct{}{},
		dirtyStreams:   true,
		standIns:       map[*entry]struct{}{},
		unsettled:      map[*entry]struct{}{},
		dirtyHosts:     map[model.HostName]struct{}{},
		dirtyObjects:   map[objectName]struct{}{},
		dirtyEndpoints: map[snapshot.Key]struct{}{},
		dirtyServices:  map[snapshot.Key]struct{}{},
		dirtyNames:     map[string]struct{}{},
		dirtySecrets:   map[snapshot.Key]struct{}{},

		canariesByHost: map[model.HostName][]*entry{},
	}
}

// takeIn compares a snapshot with the last one, object by object, and marks what changed.
func (b *Builder) takeIn(s *snapshot.Snapshot) {
	in := &b.inputs
	for kind, reader := range b.readers {
		b.takeClaims(kind, reader, s)
	}
	snapshot.EachChange(in.last.Services, s.Services, keyOfService, func(key snapshot.Key, _, service *snapshot.Service) {
		put(in.services, key, service)
		b.takeServicePolicy(key, service)
		in.dirtyServices[key] = struct{}{}
	})
	snapshot.EachChange(in.last.EndpointSlices, s.EndpointSlices, keyOfSlice, func(_ snapshot.Key, old, slice *snapshot.EndpointSlice) {
		in.takeSlice(old, slice)
	})
	snapshot.EachChange(in.last.Secrets, s.Secrets, keyOfSecret, func(key snapshot.Key, _, secret *snapshot.Secret) {
		put(in.secrets, key, secret)
		if secret == nil {
			delete(b.secrets, key)
			delete(b.memory.certificates, key)
		}
		in.dirtySecrets[key] = struct{}{}
	})
	b.forgetDeletedCertificates()
	snapshot.EachChange(in.last.ConfigMaps, s.ConfigMaps, keyOfConfigMap, func(key snapshot.Key, _, configMap *snapshot.ConfigMap) {
		put(in.configMaps, key, configMap)
		b.hostsOfConfigMap.each(key, in.markUnit)
	})
	snapshot.EachChange(in.last.Resolutions, s.Resolutions, nameOfResolution, func(key snapshot.Key, _, answer *snapshot.Resolution) {
		put(in.answers, key.Name, answer)
		in.dirtyNames[key.Name] = struct{}{}
		in.dirtyServices[keyOfName(key.Name)] = struct{}{}
	})
	in.takeProviders(s.Providers)
	in.takeGrants(s.ReferenceGrants)
	b.takeVerdicts(s.Verdicts)
	b.takePolicies(s)
	b.takePlugins(s)
	in.dirtyStreams = in.dirtyStreams || b.movedPools(in.last, s)
	in.last = s
}

// takeClaims takes in what has changed for one source.
func (b *Builder) takeClaims(kind string, reader claim.Reader, s *snapshot.Snapshot) {
	ownersChanged := reader.Read(s, func(key claim.Key, c *claim.Claim) { b.takeClaim(kind, key, c) })
	if !ownersChanged {
		return
	}
	for _, e := range b.inputs.entries {
		if e.source == kind {
			b.inputs.unsettled[e] = struct{}{}
		}
	}
}

// takeClaim replaces the claim of an object; c is nil if the object was deleted.
func (b *Builder) takeClaim(source string, key claim.Key, c *claim.Claim) {
	in := &b.inputs
	old := in.entries[key]
	var next *entry
	if c != nil {
		next = &entry{source: source, parsed: newVersion(c), ours: old != nil && old.ours} // as inputs.served has it; settle decides
		in.unsettled[next] = struct{}{}
	}
	put(in.entries, key, next)
	if old == nil {
		return
	}
	in.forget(old)
	b.policies.setUser(old, nil)
	b.notes.set("state", key.String(), nil)
	if id := old.parsed.id(); next == nil || next.parsed.id() != id {
		delete(b.memory.lastGood, id)
		delete(b.memory.regexes, id)
	}
	if next == nil {
		b.notes.set("claim", key.String(), nil)
		if old.ours {
			in.served.set(key, false)
		}
	}
}

// forget takes an entry out of everything but the entries.
func (in *inputs) forget(e *entry) {
	in.unlink(e)
	in.count(e, stateSize{})
	in.countProtected(e, nil)
	in.countTrusted(e, nil)
	delete(in.unsettled, e)
	delete(in.withPatterns, e)
	delete(in.standIns, e)
}

// sort puts a settled entry among those that are looked for.
func (in *inputs) sort(e *entry) {
	standIn := e.served != nil && e.served.asWritten() != e.parsed
	mark(in.standIns, e, standIn)
	mark(in.withPatterns, e, e.parsed.hasPatterns() || (standIn && e.served.hasPatterns()))
}

func mark[T comparable](set map[T]struct{}, one T, in bool) { //nolint:revive // flag-parameter: in or out
	if in {
		set[one] = struct{}{}
	} else {
		delete(set, one)
	}
}

func (in *inputs) takeSlice(old, slice *snapshot.EndpointSlice) {
	if old != nil {
		list := slices.DeleteFunc(slices.Clone(in.slices[old.Service]), func(s *snapshot.EndpointSlice) bool { return s == old })
		if len(list) == 0 {
			delete(in.slices, old.Service)
		} else {
			in.slices[old.Service] = list
		}
		in.dirtyEndpoints[old.Service] = struct{}{}
	}
	if slice != nil {
		list := in.slices[slice.Service]
		at, _ := slices.BinarySearchFunc(list, slice.Key, func(s *snapshot.EndpointSlice, k snapshot.Key) int { return s.Compare(k) })
		in.slices[slice.Service] = slices.Insert(list, at, slice)
		in.dirtyEndpoints[slice.Service] = struct{}{}
	}
}

// settle decides for each object that may have changed its mind whether it is ours and which version of
// it is served.
func (b *Builder) settle() {
	in := &b.inputs
	for e := range in.unsettled {
		in.unlink(e)
		wasOurs := e.ours
		problems := b.chooseVersion(e)
		b.notes.set("claim", e.parsed.Key().String(), problems)
		in.count(e, sizeOf(e.served))
		in.countProtected(e, b.protectedServices(e))
		in.countTrusted(e, b.trustedHeaders(e))
		e.keepShare()
		if e.state.served == 0 {
			b.giveShare(e, fairshare.Served)
		}
		if e.ours != wasOurs {
			in.served.set(e.parsed.Key(), e.ours)
		}
		in.link(e)
		in.sort(e)
	}
	empty(&in.unsettled)
}

// link puts a served object into its hosts, in the order of age.
func (in *inputs) link(e *entry) {
	if e.parsed.hasStreams() || e.served.hasStreams() {
		in.withStreams[e], in.dirtyStreams = struct{}{}, true
	}
	if e.served == nil || e.share == fairshare.Left {
		return
	}
	if e.served.hasRules() {
		name := objectNameOf(e.served)
		in.byObject[name], in.dirtyObjects[name] = e, struct{}{}
		return
	}
	for i := range e.served.Hosts {
		name := e.served.Hosts[i].Name
		list := in.indexOf(e)[name]
		at, _ := slices.BinarySearchFunc(list, e, compareAge)
		in.indexOf(e)[name] = slices.Insert(list, at, e)
		in.dirtyHosts[name] = struct{}{}
		in.linkAliases(e, &e.served.Hosts[i])
		in.noteLender(e, name)
	}
}

func (in *inputs) unlink(e *entry) {
	if _, linked := in.withStreams[e]; linked {
		delete(in.withStreams, e)
		in.dirtyStreams = true
	}
	if e.served == nil {
		return
	}
	if e.served.hasRules() {
		name := objectNameOf(e.served)
		delete(in.byObject, name)
		in.dirtyObjects[name] = struct{}{}
		return
	}
	for i := range e.served.Hosts {
		in.unlinkAliases(e, &e.served.Hosts[i])
		name := e.served.Hosts[i].Name
		in.noteLender(e, name)
		list := slices.DeleteFunc(in.indexOf(e)[name], func(other *entry) bool { return other == e })
		if len(list) == 0 {
			delete(in.indexOf(e), name)
		} else {
			in.indexOf(e)[name] = list
		}
		in.dirtyHosts[name] = struct{}{}
	}
}

// compareAge puts the oldest object first.
func compareAge(a, b *entry) int { return claim.CompareAge(a.parsed.Claim, b.parsed.Claim) }

// empty replaces a map that has entries. A cleared one would keep the size of the first build, and each later build would walk it.
func empty[K comparable, V any](m *map[K]V) {
	if len(*m) > 0 {
		*m = map[K]V{}
	}
}

func put[K comparable, T any](m map[K]*T, key K, value *T) {
	if value == nil {
		delete(m, key)
		return
	}
	m[key] = value
}

func keyOfService(o *snapshot.Service) snapshot.Key        { return o.Key }
func keyOfSlice(o *snapshot.EndpointSlice) snapshot.Key    { return o.Key }
func keyOfConfigMap(o *snapshot.ConfigMap) snapshot.Key    { return o.Key }
func keyOfSecret(o *snapshot.Secret) snapshot.Key          { return o.Key }
func nameOfResolution(o *snapshot.Resolution) snapshot.Key { return snapshot.Key{Name: o.Name} }

package compose

import (
	"cmp"
	"net/netip"
	"slices"

	"headgate/gateway/fairshare"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// inputs are the newest snapshot, indexed, and what of the last outputs it has made stale.
type inputs struct {
	last     *snapshot.Snapshot
	entries  map[snapshot.Key]*entry
	classes  classes
	services map[snapshot.Key]*snapshot.Service
	slices   map[snapshot.Key][]*snapshot.EndpointSlice // by service, sorted by key
	secrets  map[snapshot.Key]*snapshot.Secret
	answers  map[string]*snapshot.Resolution
	ill      map[model.UpstreamID][]netip.AddrPort // peers that are down, sorted

	// byHost lists the Ingresses that are served for a host, the oldest first.
	byHost map[model.HostName][]*entry
	stateShares
	// served is nil when an Ingress became or ceased to be ours.
	served []snapshot.Key

	// withPatterns are the entries with regexes, and standIns those of which an older version is served.
	withPatterns, standIns map[*entry]struct{}

	unsettled     map[*entry]struct{}
	dirtyHosts    map[model.HostName]struct{}
	dirtyServices map[snapshot.Key]struct{}
	dirtyNames    map[string]struct{} // external names
	dirtySecrets  map[snapshot.Key]struct{}
}

// entry is one Ingress of the snapshot.
type entry struct {
	src    *snapshot.Ingress
	parsed *ingress
	ours   bool
	// served is the version that is served: parsed, or the last good one, or nil when the Ingress is not ours.
	served *ingress
	// closed says why all paths answer 503, or is "".
	closed string
	// clients are the only addresses that may come in; nil: all.
	clients *model.Clients
	// state is what it takes of the proxy's memory, as far as it was counted, and share what it gets of that.
	state stateSize
	share fairshare.Verdict
}

func newInputs() inputs {
	return inputs{
		last:          &snapshot.Snapshot{},
		entries:       map[snapshot.Key]*entry{},
		services:      map[snapshot.Key]*snapshot.Service{},
		slices:        map[snapshot.Key][]*snapshot.EndpointSlice{},
		secrets:       map[snapshot.Key]*snapshot.Secret{},
		answers:       map[string]*snapshot.Resolution{},
		ill:           map[model.UpstreamID][]netip.AddrPort{},
		byHost:        map[model.HostName][]*entry{},
		withPatterns:  map[*entry]struct{}{},
		standIns:      map[*entry]struct{}{},
		unsettled:     map[*entry]struct{}{},
		dirtyHosts:    map[model.HostName]struct{}{},
		dirtyServices: map[snapshot.Key]struct{}{},
		dirtyNames:    map[string]struct{}{},
		dirtySecrets:  map[snapshot.Key]struct{}{},
	}
}

// takeIn compares a snapshot with the last one, object by object, and marks what changed.
func (b *Builder) takeIn(s *snapshot.Snapshot) {
	in := &b.inputs
	newClasses := !slices.Equal(in.last.IngressClasses, s.IngressClasses) || in.classes.ours == nil
	if newClasses {
		in.classes = b.readClasses(s.IngressClasses)
	}
	if newClasses || !in.last.Classless.Equal(s.Classless) {
		for _, e := range in.entries {
			in.unsettled[e] = struct{}{}
		}
	}
	snapshot.EachChange(in.last.Ingresses, s.Ingresses, keyOfIngress, b.takeIngress)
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
	snapshot.EachChange(in.last.Resolutions, s.Resolutions, nameOfResolution, func(key snapshot.Key, _, answer *snapshot.Resolution) {
		put(in.answers, key.Name, answer)
		in.dirtyNames[key.Name] = struct{}{}
	})
	b.takeVerdicts(s.Verdicts)
	in.last = s
}

func (b *Builder) takeIngress(key snapshot.Key, old, src *snapshot.Ingress) {
	in := &b.inputs
	before := in.entries[key]
	if before != nil {
		in.forget(before)
		delete(in.entries, key)
		b.notes.set("state", key.String(), nil)
	}
	if old != nil && (src == nil || identity(old) != identity(src)) {
		delete(b.memory.lastGood, identity(old))
		delete(b.memory.regexes, identity(old))
	}
	if src == nil {
		b.notes.set("ingress", key.String(), nil)
		if before != nil && before.ours {
			in.served = nil
		}
		return
	}
	e := &entry{src: src, parsed: b.parse(src)}
	e.ours = before != nil && before.ours // as the list of served Ingresses has it; settle decides
	in.entries[key] = e
	in.unsettled[e] = struct{}{}
}

// forget takes an entry out of everything but the entries.
func (in *inputs) forget(e *entry) {
	in.unlink(e)
	in.count(e, stateSize{})
	delete(in.unsettled, e)
	delete(in.withPatterns, e)
	delete(in.standIns, e)
}

// sort puts a settled entry among those that are looked for.
func (in *inputs) sort(e *entry) {
	standIn := e.served != nil && e.served != e.parsed
	mark(in.standIns, e, standIn)
	mark(in.withPatterns, e, e.parsed.hasPatterns() || (standIn && e.served.hasPatterns()))
}

func (in *ingress) hasPatterns() bool { return len(in.patterns)+len(in.lookalikes) > 0 }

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
		in.dirtyServices[old.Service] = struct{}{}
	}
	if slice != nil {
		list := in.slices[slice.Service]
		at, _ := slices.BinarySearchFunc(list, slice.Key, func(s *snapshot.EndpointSlice, k snapshot.Key) int { return s.Compare(k) })
		in.slices[slice.Service] = slices.Insert(list, at, slice)
		in.dirtyServices[slice.Service] = struct{}{}
	}
}

// settle decides for each Ingress that may have changed its mind whether it is ours and which version of
// it is served.
func (b *Builder) settle() {
	in := &b.inputs
	for e := range in.unsettled {
		in.unlink(e)
		wasOurs := e.ours
		problems := b.chooseVersion(e)
		b.notes.set("ingress", e.src.String(), problems)
		in.count(e, sizeOf(e.served))
		e.keepShare()
		if e.state.served == 0 {
			b.giveShare(e, fairshare.Served)
		}
		if e.ours != wasOurs {
			in.served = nil
		}
		in.link(e)
		in.sort(e)
	}
	clear(in.unsettled)
}

// chooseVersion sets ours, served and closed, and gives the problems that do not depend on a host.
func (b *Builder) chooseVersion(e *entry) []problem.Problem {
	var problems []problem.Problem
	e.ours, problems = b.claims(e.parsed)
	e.served, e.closed, e.clients = nil, "", e.parsed.clients
	if !e.ours {
		delete(b.memory.lastGood, identity(e.src))
		delete(b.memory.regexes, identity(e.src))
		return problems
	}
	problems = append(problems, e.parsed.problems...) // a copy: messages change below
	problems = append(problems, b.regexProblems(e.parsed)...)
	last := b.memory.lastGood[identity(e.src)]
	switch {
	case e.parsed.leftOut:
		delete(b.memory.lastGood, identity(e.src))
	case e.parsed.withheld != "":
		// The last good version may let in whom this one keeps out: it is no substitute.
		delete(b.memory.lastGood, identity(e.src))
		e.served, e.closed = b.stillClosing(e.parsed), e.parsed.withheld
	case e.parsed.invalid == "" && b.accepted(e.parsed):
		e.served = e.parsed
		b.memory.lastGood[identity(e.src)] = e.parsed
		b.rememberRegexes(e.parsed)
	case last != nil:
		e.served, e.clients = last, last.clients.Within(e.parsed.clients)
	default:
		e.served, e.closed = e.parsed, e.parsed.invalid
	}
	for i := range problems {
		problems[i].Message += e.meanwhile(problems[i].Reason)
	}
	return problems
}

// meanwhile says what is served while the version has a problem that keeps it from being served.
func (e *entry) meanwhile(r problem.Reason) string {
	if r != problem.InvalidAnnotation && r != problem.InvalidRegex {
		return ""
	}
	switch {
	case e.served == nil:
		return ""
	case e.served != e.parsed:
		return "; until then the last good version of the Ingress is served"
	case e.closed != "":
		return "; until then its paths answer 503"
	}
	return "; until then 503 answers whatever begins as the path does before its first special character"
}

// accepted tells whether the proxy has accepted every regex of the version.
func (b *Builder) accepted(in *ingress) bool {
	for _, pattern := range in.patterns {
		if verdict, known := b.memory.verdicts[pattern]; !known || verdict != "" {
			return false
		}
	}
	return true
}

// link puts a served Ingress into its hosts, in the order of age.
func (in *inputs) link(e *entry) {
	if e.served == nil || e.share == fairshare.Left {
		return
	}
	for i := range e.served.hosts {
		name := e.served.hosts[i].name
		list := in.byHost[name]
		at, _ := slices.BinarySearchFunc(list, e, compareAge)
		in.byHost[name] = slices.Insert(list, at, e)
		in.dirtyHosts[name] = struct{}{}
	}
}

func (in *inputs) unlink(e *entry) {
	if e.served == nil {
		return
	}
	for i := range e.served.hosts {
		name := e.served.hosts[i].name
		list := slices.DeleteFunc(in.byHost[name], func(other *entry) bool { return other == e })
		if len(list) == 0 {
			delete(in.byHost, name)
		} else {
			in.byHost[name] = list
		}
		in.dirtyHosts[name] = struct{}{}
	}
}

// compareAge orders Ingresses that claim the same thing: the oldest first; of the same age the greater
// key first, as ingress-nginx does.
func compareAge(a, b *entry) int { return compareSources(a.src, b.src) }

func compareSources(a, b *snapshot.Ingress) int {
	return cmp.Or(a.Created.Compare(b.Created), b.Compare(a.Key))
}

func put[K comparable, T any](m map[K]*T, key K, value *T) {
	if value == nil {
		delete(m, key)
		return
	}
	m[key] = value
}

func keyOfIngress(o *snapshot.Ingress) snapshot.Key        { return o.Key }
func keyOfService(o *snapshot.Service) snapshot.Key        { return o.Key }
func keyOfSlice(o *snapshot.EndpointSlice) snapshot.Key    { return o.Key }
func keyOfSecret(o *snapshot.Secret) snapshot.Key          { return o.Key }
func nameOfResolution(o *snapshot.Resolution) snapshot.Key { return snapshot.Key{Name: o.Name} }

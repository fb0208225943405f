package kubewatch

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"headgate/gateway/snapshot"
)

// tables hold what one session knows, and make snapshots of it.
type tables struct {
	kinds []snapshot.Kind

	mu        sync.Mutex // guards everything below
	objects   map[identity]snapshot.Object
	changes   map[string]map[snapshot.Key]snapshot.Object // by kind: what lists lacks
	lists     snapshot.Snapshot
	faults    map[identity]snapshot.Fault
	unread    map[string]snapshot.Unread // by kind
	classless *snapshot.Classless
	latest    *snapshot.Snapshot // nil when something changed since

	known         map[string]bool // optional kinds that were listed, found absent, or inherited
	controllers   []string
	adoption      Adoption
	observed      map[identity]*snapshot.Observed
	statusChanged func(kind string, key snapshot.Key)
}

func newTables() *tables {
	return &tables{
		kinds:   snapshot.Kinds(),
		objects: map[identity]snapshot.Object{},
		changes: map[string]map[snapshot.Key]snapshot.Object{},
		faults:  map[identity]snapshot.Fault{},
		unread:  map[string]snapshot.Unread{},

		known:         map[string]bool{},
		observed:      map[identity]*snapshot.Observed{},
		statusChanged: func(string, snapshot.Key) {},
	}
}

// put takes one object in.
func (t *tables) put(h *held) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.set(h.id, h.value)
	t.setObserved(h.id, h.status)
	if h.fault != nil {
		t.faults[h.id] = *h.fault
	}
}

// remove forgets one object.
func (t *tables) remove(id identity) { t.put(&held{id: id}) }

// set replaces an object and drops its fault; nil removes it. t.mu is held.
func (t *tables) set(id identity, o snapshot.Object) {
	t.latest = nil
	delete(t.faults, id)
	switch o {
	case t.objects[id]:
		return
	case nil:
		delete(t.objects, id)
	default:
		t.objects[id] = o
	}
	if id.kind == secretKind || id.kind == namedKind {
		// Where both watches know a Secret, it was recreated with the other type and one of them has not heard of it
		// yet. The usual type counts until it has.
		id.kind = secretKind
		o = cmp.Or(t.objects[id], t.objects[identity{namedKind, id.key}])
	}
	if t.changes[id.kind] == nil {
		t.changes[id.kind] = map[snapshot.Key]snapshot.Object{}
	}
	t.changes[id.kind][id.key] = o
}

// note takes in what the Lease says, and reports whether that is new.
func (t *tables) note(c *snapshot.Classless, freedAddresses string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.classless.Equal(c) && t.lists.FreedAddresses == freedAddresses {
		return false
	}
	t.classless = c
	t.lists.FreedAddresses = freedAddresses
	t.latest = nil
	return true
}

// setSecretGrants reports whether the forbidden namespaces have changed.
func (t *tables) setSecretGrants(grants *snapshot.SecretGrants) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if old := t.lists.SecretGrants; old != nil && slices.Equal(old.Forbidden, grants.Forbidden) {
		return false
	}
	t.lists.SecretGrants = grants
	t.latest = nil
	return true
}

// keepSecrets drops the listed Secrets for which keep returns false.
func (t *tables) keepSecrets(keep func(snapshot.Key) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.prune(secretKind, keep)
}

// markUnread records why an optional kind cannot be read, and reports whether that is new.
func (t *tables) markUnread(u snapshot.Unread) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.unread[u.Kind] == u {
		return false
	}
	t.unread[u.Kind] = u
	t.latest = nil
	if u.Cause == snapshot.NotInstalled {
		t.known[u.Kind] = true
		t.prune(u.Kind, func(snapshot.Key) bool { return false })
	} else if kind, _ := snapshot.KindNamed(u.Kind); kind.Foreign() && u.Cause == snapshot.Forbidden {
		t.known[u.Kind] = true // routes are served from now on, and a later failure must not take them away
	}
	return true
}

// markOverdue reports whether the first list of a kind is still awaited, and makes that a failure.
func (t *tables) markOverdue(kind snapshot.Kind) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	u := t.unread[kind.Name]
	if u != notListedYet(kind) {
		return false
	}
	u.Message += ": check its health"
	t.unread[kind.Name] = u
	t.latest = nil
	return true
}

// markRead records that an optional kind was listed, and drops the objects that were deleted while nobody watched.
func (t *tables) markRead(kind string, exists func(snapshot.Key) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.unread, kind)
	t.known[kind] = true
	t.latest = nil
	t.prune(kind, exists)
}

func (t *tables) prune(kind string, exists func(snapshot.Key) bool) {
	gone := func(id identity) bool { return id.kind == kind && !exists(id.key) }
	maps.DeleteFunc(t.faults, func(id identity, _ snapshot.Fault) bool { return gone(id) })
	for id := range t.objects {
		if gone(id) {
			t.set(id, nil)
			t.setObserved(id, nil)
		}
	}
}

// inherit takes over what the previous session knew of the kinds that this one cannot read: a reconnect must not
// take the routes to all pods away.
func (t *tables) inherit(previous knowledge) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, kind := range t.kinds {
		if u, unread := t.unread[kind.Name]; !unread || u.Cause == snapshot.NotInstalled {
			continue
		}
		if previous.known[kind.Name] {
			t.known[kind.Name] = true
			t.latest = nil
		}
		for o := range kind.All(previous.lists) {
			if id := (identity{kind.Name, o.Metadata().Key}); t.objects[id] == nil {
				t.set(id, o)
			}
		}
	}
}

func (t *tables) knowledge() knowledge {
	t.mu.Lock()
	defer t.mu.Unlock()
	k := knowledge{t.current(), map[string]bool{}}
	for _, kind := range t.kinds {
		k.known[kind.Name] = t.known[kind.Name] && !t.withheld(kind)
	}
	return k
}

// cause says why a kind is not read; "" if it is.
func (t *tables) cause(kind string) snapshot.Cause {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.unread[kind].Cause
}

func (t *tables) has(id identity) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, faulty := t.faults[id]
	return faulty || t.objects[id] != nil
}

func (t *tables) size() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.objects)
}

func (t *tables) snapshot() *snapshot.Snapshot {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.current()
}

// current is called with t.mu held.
func (t *tables) current() *snapshot.Snapshot {
	if t.latest != nil {
		return t.latest
	}
	for _, kind := range t.kinds {
		if !t.withheld(kind) {
			kind.Patch(&t.lists, t.changes[kind.Name])
			delete(t.changes, kind.Name)
		}
	}
	next := t.lists
	next.Faults = append(slices.SortedFunc(maps.Values(t.faults), compareFaults), t.gatewayFaults()...)
	next.Unread = slices.SortedFunc(maps.Values(t.unread), func(a, b snapshot.Unread) int { return cmp.Compare(a.Kind, b.Kind) })
	next.Classless = t.classless
	t.latest = &next
	return t.latest
}

func compareFaults(a, b snapshot.Fault) int {
	return cmp.Or(cmp.Compare(a.Kind, b.Kind), a.Key.Compare(b.Key))
}

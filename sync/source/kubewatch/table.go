package kubewatch

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"headgate/gateway/snapshot"
)

// tables stores the objects that one session (a Kubernetes client with its informers) has read, and builds immutable snapshots from
// them. Changes are collected, and applied when the next snapshot is requested.
//
// headgate can run without an "optional" kind, whose CRD may not be installed, or which RBAC may forbid. If the tables have no objects of
// such a kind, either the cluster has none, or they have not arrived yet. The kind is "known" once that doubt is gone.
//
// For example, an HTTPRoute may arrive before the policy that protects it. So routes are "withheld" until their own kind and the kinds of
// their policies are known: they stay in pendingChanges, and reach no snapshot. Other Gateway API objects wait only for their own kind.
type tables struct {
	kinds []snapshot.Kind

	mu             sync.Mutex // guards everything below
	objects        map[objectID]snapshot.Object
	pendingChanges map[string]map[snapshot.Key]snapshot.Object // by kind; the changes since the last snapshot; nil means deleted
	appliedObjects snapshot.Snapshot                           // the sorted objects of the last snapshot
	faults         map[objectID]snapshot.Fault                 // the objects that could not be converted
	unread         map[string]snapshot.Unread                  // for each optional kind that cannot be read, the reason
	classless      *snapshot.Classless                         // the served Ingresses without a class, as recorded on the Lease
	cachedSnapshot *snapshot.Snapshot                          // nil after a change

	knownKinds    map[string]bool                       // optional kinds that were listed, found absent, or inherited
	controllers   []string                              // the controller names of headgate's GatewayClasses
	adoption      Adoption                              // which objects of other controllers are served too
	statuses      map[objectID]*snapshot.ObservedStatus // the statuses of Gateway API objects
	statusChanged func(kind string, key snapshot.Key)
}

func newTables() *tables {
	return &tables{
		kinds:          snapshot.Kinds(),
		objects:        map[objectID]snapshot.Object{},
		pendingChanges: map[string]map[snapshot.Key]snapshot.Object{},
		faults:         map[objectID]snapshot.Fault{},
		unread:         map[string]snapshot.Unread{},

		knownKinds:    map[string]bool{},
		statuses:      map[objectID]*snapshot.ObservedStatus{},
		statusChanged: func(string, snapshot.Key) {},
	}
}

// put stores an object with its status and its conversion fault, if any.
func (t *tables) put(cached *cachedObject) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.set(cached.id, cached.value)
	t.setStatus(cached.id, cached.status)
	if cached.fault != nil {
		t.faults[cached.id] = *cached.fault
	}
}

// remove deletes an object with its status and fault, by storing an entry that has none of them.
func (t *tables) remove(id objectID) { t.put(&cachedObject{id: id}) }

// set replaces an object and drops its fault; nil removes it. t.mu is held.
func (t *tables) set(id objectID, o snapshot.Object) {
	t.cachedSnapshot = nil
	delete(t.faults, id)
	if o == t.objects[id] {
		return
	}
	if o == nil {
		delete(t.objects, id)
	} else {
		t.objects[id] = o
	}
	if id.kind == secretKind || id.kind == secretByNameKind {
		// A snapshot has one list of Secrets, but two watches feed it: secretKind has all TLS Secrets, and secretByNameKind has the other Secrets
		// that are watched by name. So record the change under secretKind, with whichever version exists.
		//
		// Both can exist for a moment, if the Secret was recreated with another type. The TLS Secret then wins.
		id.kind = secretKind
		o = cmp.Or(t.objects[id], t.objects[objectID{kind: secretByNameKind, key: id.key}])
	}
	if t.pendingChanges[id.kind] == nil {
		t.pendingChanges[id.kind] = map[snapshot.Key]snapshot.Object{}
	}
	t.pendingChanges[id.kind][id.key] = o
}

// setLeaseRecords stores the two records that the hosts share on their Lease, and reports whether they have changed. c lists the served
// Ingresses without a class, and freedAddresses lists the previous owners of released load balancer addresses.
func (t *tables) setLeaseRecords(c *snapshot.Classless, freedAddresses string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.classless.Equal(c) && t.appliedObjects.FreedAddresses == freedAddresses {
		return false
	}
	t.classless = c
	t.appliedObjects.FreedAddresses = freedAddresses
	t.cachedSnapshot = nil
	return true
}

// setSecretGrants stores in which namespaces RBAC lets headgate read Secrets. It reports whether the forbidden namespaces have changed.
func (t *tables) setSecretGrants(grants *snapshot.SecretGrants) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if old := t.appliedObjects.SecretGrants; old != nil && slices.Equal(old.Forbidden, grants.Forbidden) {
		return false
	}
	t.appliedObjects.SecretGrants = grants
	t.cachedSnapshot = nil
	return true
}

// retainTLSSecrets drops the TLS Secrets for which keep returns false.
func (t *tables) retainTLSSecrets(keep func(snapshot.Key) bool) {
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
	t.cachedSnapshot = nil
	if u.Cause == snapshot.NotInstalled { // Without a CRD, the kind certainly has no objects.
		t.knownKinds[u.Kind] = true
		noneExists := func(snapshot.Key) bool { return false }
		t.prune(u.Kind, noneExists)
	} else if kind, _ := snapshot.KindNamed(u.Kind); kind.Foreign() && u.Cause == snapshot.Forbidden {
		// This is a policy or filter of another gateway product, and RBAC does not let headgate read it. Waiting would not help, so count the
		// kind as known. Routes then stop waiting for it, even if a later attempt fails in another way.
		t.knownKinds[u.Kind] = true
	}
	return true
}

// markOverdue reports a fault to the user for a kind whose initial list takes too long. It returns false unless the kind is still loading.
func (t *tables) markOverdue(kind snapshot.Kind) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	u := t.unread[kind.Name]
	if u != notListedYet(kind) {
		return false
	}
	// gatewayFaults reports an unread kind unless its entry equals notListedYet(kind). So changing the message is enough.
	u.Message += ": check its health"
	t.unread[kind.Name] = u
	t.cachedSnapshot = nil
	return true
}

// markRead records that an optional kind was listed, and drops the objects that were deleted while nobody watched.
func (t *tables) markRead(kind string, exists func(snapshot.Key) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.unread, kind)
	t.knownKinds[kind] = true
	t.cachedSnapshot = nil
	t.prune(kind, exists)
}

// prune removes the objects of a kind for which exists returns false, with their faults and statuses. The caller holds t.mu.
func (t *tables) prune(kind string, exists func(snapshot.Key) bool) {
	gone := func(id objectID) bool { return id.kind == kind && !exists(id.key) }
	maps.DeleteFunc(t.faults, func(id objectID, _ snapshot.Fault) bool { return gone(id) })
	for id := range t.objects {
		if gone(id) {
			t.set(id, nil)
			t.setStatus(id, nil)
		}
	}
}

// inherit copies the previous session's objects for the kinds that this session cannot read. Otherwise a reconnect could, for example,
// lose all Nodes, and with them the IP routes to the pods.
func (t *tables) inherit(previous knownState) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, kind := range t.kinds {
		if u, unread := t.unread[kind.Name]; !unread || u.Cause == snapshot.NotInstalled {
			continue
		}
		if previous.completeKinds[kind.Name] {
			t.knownKinds[kind.Name] = true
			t.cachedSnapshot = nil
		}
		for o := range kind.All(previous.objects) {
			id := objectID{kind: kind.Name, key: o.Metadata().Key}
			if t.objects[id] == nil {
				t.set(id, o)
			}
		}
	}
}

// exportState returns the state that a later session can inherit.
func (t *tables) exportState() knownState {
	t.mu.Lock()
	defer t.mu.Unlock()
	k := knownState{objects: t.snapshotLocked(), completeKinds: map[string]bool{}}
	for _, kind := range t.kinds {
		// A snapshot lacks the latest objects of a withheld kind, so such a kind does not count as complete.
		k.completeKinds[kind.Name] = t.knownKinds[kind.Name] && !t.isWithheld(kind)
	}
	return k
}

// unreadCause returns why a kind is not being read, or "" if it is.
func (t *tables) unreadCause(kind string) snapshot.Cause {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.unread[kind].Cause
}

func (t *tables) has(id objectID) bool {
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
	return t.snapshotLocked()
}

// snapshotLocked applies the pending changes and returns the snapshot. The caller holds t.mu.
func (t *tables) snapshotLocked() *snapshot.Snapshot {
	if t.cachedSnapshot != nil {
		return t.cachedSnapshot
	}
	for _, kind := range t.kinds {
		if !t.isWithheld(kind) {
			kind.Patch(&t.appliedObjects, t.pendingChanges[kind.Name])
			delete(t.pendingChanges, kind.Name)
		}
	}
	next := t.appliedObjects
	next.Faults = append(slices.SortedFunc(maps.Values(t.faults), compareFaults), t.gatewayFaults()...)
	next.UnreadableKinds = slices.SortedFunc(maps.Values(t.unread), func(a, b snapshot.Unread) int { return cmp.Compare(a.Kind, b.Kind) })
	next.Classless = t.classless
	t.cachedSnapshot = &next
	return t.cachedSnapshot
}

func compareFaults(a, b snapshot.Fault) int {
	return cmp.Or(cmp.Compare(a.Kind, b.Kind), a.Key.Compare(b.Key))
}

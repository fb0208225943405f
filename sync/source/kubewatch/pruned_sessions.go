package kubewatch

import "headgate/gateway/snapshot"

// inheritPrunedSessions keeps sticky sessions across an upgrade of the CRDs. previous may read the disk, so it is asked only for the
// kinds that need it.
func (t *tables) inheritPrunedSessions(previous func(wanted func(kind string) bool) knownState) {
	keysByKind := map[string][]snapshot.Key{}
	t.mu.Lock()
	for id, o := range t.objects {
		if snapshot.MayHavePrunedSessions(o) {
			keysByKind[id.kind] = append(keysByKind[id.kind], id.key)
		}
	}
	t.mu.Unlock()
	earlier := previous(func(kind string) bool { return keysByKind[kind] != nil }).objects
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, kind := range t.kinds {
		for _, key := range keysByKind[kind.Name] {
			id := objectID{kind: kind.Name, key: key}
			if restored := snapshot.WithPrunedSessions(t.objects[id], kind.Find(earlier, key)); restored != t.objects[id] {
				t.setObjectLocked(id, restored)
			}
		}
	}
}

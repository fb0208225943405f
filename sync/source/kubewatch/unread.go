package kubewatch

import (
	"cmp"
	"slices"

	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Unread lists what a complete snapshot still lacks because the API server has not answered for it: objects that are read by name, the
// Lease, and optional kinds, which have an empty Key. The list is sorted, and is empty until the first session has synced.
func (s *Source) Unread() []problem.Ref {
	current := s.current.Load()
	if current == nil {
		return nil
	}
	var unread []problem.Ref
	add := func(kind string, keys ...snapshot.Key) {
		for _, key := range keys {
			unread = append(unread, problem.Ref{Kind: kind, Key: key})
		}
	}
	for _, kind := range current.tables.unansweredKinds() {
		add(kind, snapshot.Key{})
	}
	add(secretKind, current.namedSecrets.unanswered()...)
	add(configMapKind, current.configMaps.unanswered()...)
	if current.lease != (snapshot.Key{}) && !current.leaseIsKnown.Load() {
		add("Lease", current.lease)
	}
	slices.SortFunc(unread, func(a, b problem.Ref) int { return cmp.Or(cmp.Compare(a.Kind, b.Kind), a.Key.Compare(b.Key)) })
	return slices.Compact(unread)
}

// Answers reports whether the API server in use is ready. Only then does a read without an answer say anything about its object.
func (s *Source) Answers() bool {
	current := s.current.Load()
	return current != nil && current.health.currentHealth().Healthy
}

func (t *tables) unansweredKinds() (kinds []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for kind, reason := range t.unread {
		if reason.Cause == snapshot.Failed && !t.knownKinds[kind] {
			kinds = append(kinds, kind)
		}
	}
	return kinds
}

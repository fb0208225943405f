package compose

import (
	"maps"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

// servedKeys lists the objects that are ours, by kind.
type servedKeys struct {
	lists   map[string][]snapshot.Key
	changes map[string]map[snapshot.Key]bool // true: it became ours
}

func (s *servedKeys) set(key claim.Key, ours bool) {
	if s.changes == nil {
		s.changes = map[string]map[snapshot.Key]bool{}
	}
	if s.changes[key.Kind] == nil {
		s.changes[key.Kind] = map[snapshot.Key]bool{}
	}
	s.changes[key.Kind][key.Key] = ours
}

// sorted applies the changes. Neither the map nor its lists are changed later.
func (s *servedKeys) sorted() map[string][]snapshot.Key {
	if len(s.changes) == 0 {
		return s.lists
	}
	lists := map[string][]snapshot.Key{}
	maps.Copy(lists, s.lists)
	for kind, changes := range s.changes {
		keys := slices.SortedFunc(maps.Keys(changes), snapshot.Key.Compare)
		lists[kind] = mergeSorted(lists[kind], keys, snapshot.Key.Compare, func(k snapshot.Key) (snapshot.Key, bool) { return k, changes[k] })
	}
	s.lists, s.changes = lists, nil
	return lists
}

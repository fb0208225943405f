package manifeststore

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"headgate/gateway/snapshot"
	"headgate/sync/source/manifests"
)

// contents holds all manifests, and their objects in sorted lists. It is immutable once it is in Store.state.
type contents struct {
	byName manifestsByName
	// objects also has the plugins and the faults of the manifests.
	objects *snapshot.Snapshot
	// hasDuplicates is set if two manifests define the same object, which `headgate apply` refuses, so only edits on the disk can cause it.
	// The manifest with the last name wins.
	hasDuplicates bool
}

func contentsOf(all manifestsByName) *contents {
	var objects []manifests.Object
	ids := map[string]bool{}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		for _, o := range all[name].objects {
			objects = append(objects, o)
			ids[o.ID()] = true
		}
	}
	c := &contents{byName: all, objects: patch(&snapshot.Snapshot{}, nil, objects), hasDuplicates: len(ids) < len(objects)}
	c.collectPluginsAndFaults()
	return c
}

// with returns the contents in which m replaces the manifest of its name. It sorts only the objects of that manifest.
func (c *contents) with(m parsedManifest) *contents {
	all := maps.Clone(c.byName)
	all[m.Name] = m
	if c.hasDuplicates {
		return contentsOf(all)
	}
	next := &contents{byName: all, objects: patch(c.objects, c.byName[m.Name].objects, m.objects)}
	next.collectPluginsAndFaults()
	return next
}

func (c *contents) collectPluginsAndFaults() {
	var names []string
	for name, m := range c.byName {
		if m.plugin != nil || len(m.faults) > 0 {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	c.objects.Plugins, c.objects.Faults = nil, nil
	for _, name := range names {
		c.objects.Faults = append(c.objects.Faults, c.byName[name].faults...)
		if p := c.byName[name].plugin; p != nil {
			c.objects.Plugins = append(c.objects.Plugins, p)
		}
	}
}

// Over returns base, the snapshot of the cluster or the manifest folders, with the objects of `headgate apply` added.
func (s *Store) Over(base *snapshot.Snapshot) *snapshot.Snapshot {
	return s.merger.merge(base, s.state.Load().objects)
}

// merger adds the stored objects to a base. It starts from its previous result, so that a merge costs only as much as the differences
// between its inputs and the previous ones. It is safe for concurrent use.
type merger struct {
	mu   sync.Mutex // guards last
	last mergeResult
}

type mergeResult struct {
	base, stored, merged snapshot.Snapshot
	// inBoth holds, for each kind, the objects that both inputs define.
	inBoth map[string]map[snapshot.Key]bool
}

// If base has an object of the same name, the stored object wins because it is older, and a warning is added. It must be older, because
// `headgate apply` rejects an object that already exists in base.
func (m *merger) merge(base, stored *snapshot.Snapshot) *snapshot.Snapshot {
	faults := slices.Clone(stored.Faults)
	for _, p := range stored.Plugins {
		if other := base.Plugin(p.Name); other != nil {
			faults = append(faults, snapshot.Fault{Origin: other.Origin, Warning: true,
				Message: "the plugin is also installed by headgate apply, and that one is served: remove one of the two"})
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	next := mergeResult{base: *base, stored: *stored, merged: *base, inBoth: map[string]map[snapshot.Key]bool{}}
	for _, k := range snapshot.Kinds() {
		if !hasObjects(k, stored) {
			continue
		}
		next.mergeKind(k, &m.last)
		for _, key := range slices.SortedFunc(maps.Keys(next.inBoth[k.Name]), snapshot.Key.Compare) {
			faults = append(faults, snapshot.Fault{Origin: k.Find(stored, key).Metadata().Origin, Kind: k.Name, Key: key, Warning: true,
				Message: "the cluster or folder defines it too, and the applied one is served: remove one of the two"})
		}
	}
	m.last = next
	if hasNoObjects := len(next.inBoth) == 0; hasNoObjects {
		return base.WithPlugins(stored.Plugins, faults)
	}
	return new(next.merged).WithPlugins(stored.Plugins, faults)
}

func (r *mergeResult) mergeKind(k snapshot.Kind, last *mergeResult) {
	inBoth := map[snapshot.Key]bool{}
	maps.Copy(inBoth, last.inBoth[k.Name])
	changes := map[snapshot.Key]snapshot.Object{}
	update := func(key snapshot.Key, _, _ snapshot.Object) {
		stored, below := k.Find(&r.stored, key), k.Find(&r.base, key)
		changes[key] = cmp.Or(stored, below)
		if stored != nil && isRealObject(below) {
			inBoth[key] = true
		} else {
			delete(inBoth, key)
		}
	}
	k.EachChange(&last.base, &r.base, update)
	k.EachChange(&last.stored, &r.stored, update)
	k.Share(&r.merged, &last.merged)
	k.Patch(&r.merged, changes)
	r.inBoth[k.Name] = inBoth
}

func hasObjects(k snapshot.Kind, s *snapshot.Snapshot) bool {
	for range k.All(s) {
		return true
	}
	return false
}

func objectsExistingIn(s *snapshot.Snapshot, objects []manifests.Object) (both []manifests.Object) {
	if len(objects) == 0 {
		return nil
	}
	for _, k := range snapshot.Kinds() {
		for _, o := range objects {
			if o.Kind == k.Name && isRealObject(k.Find(s, o.Metadata().Key)) {
				both = append(both, o)
			}
		}
	}
	return both
}

// isRealObject reports whether o is a real object, rather than nil or the placeholder for an unreadable ConfigMap.
func isRealObject(o snapshot.Object) bool {
	if configMap, ok := o.(*snapshot.ConfigMap); ok {
		return configMap.Unreadable == ""
	}
	return o != nil
}

// patch returns a copy of base in which the added objects replace the removed ones.
func patch(base *snapshot.Snapshot, removed, added []manifests.Object) *snapshot.Snapshot {
	next := *base
	for _, k := range snapshot.Kinds() {
		changes := map[snapshot.Key]snapshot.Object{}
		for _, o := range removed {
			if o.Kind == k.Name {
				changes[o.Metadata().Key] = nil
			}
		}
		for _, o := range added {
			if o.Kind == k.Name {
				changes[o.Metadata().Key] = o.Object
			}
		}
		k.Patch(&next, changes)
	}
	return &next
}

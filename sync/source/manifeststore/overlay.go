package manifeststore

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"

	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/wakeup"
	"headgate/sync/source/manifests"
)

// Source gives the objects below the applied ones.
type Source interface {
	Changed() <-chan struct{}
	Snapshot() (s *snapshot.Snapshot, complete bool)
}

// Over returns base with the applied objects.
func (s *Store) Over(base *snapshot.Snapshot) *snapshot.Snapshot { return s.state.Load().over(base) }

// over lets an applied object win over one of the same name in base: that one came later, or the apply would have been refused.
func (st state) over(base *snapshot.Snapshot) *snapshot.Snapshot {
	var objects []manifests.Object
	var plugins []*snapshot.Plugin
	var faults []snapshot.Fault
	for _, name := range slices.Sorted(maps.Keys(st)) {
		objects, faults = append(objects, st[name].objects...), append(faults, st[name].faults...)
		if p := st[name].plugin; p != nil {
			plugins = append(plugins, p)
		}
	}
	for _, p := range plugins {
		if other := base.Plugin(p.Name); other != nil {
			faults = append(faults, snapshot.Fault{Origin: other.Origin, Warning: true,
				Message: "the plugin is also installed by headgate apply, and that one is served: remove one of the two"})
		}
	}
	for _, o := range alsoIn(base, objects) {
		faults = append(faults, snapshot.Fault{Origin: o.Metadata().Origin, Kind: o.Kind, Key: o.Metadata().Key, Warning: true,
			Message: "the cluster or folder defines it too, and the applied one is served: remove one of the two"})
	}
	return patch(base, objects, faults).WithPlugins(plugins, nil)
}

// alsoIn returns the objects whose names s has too.
func alsoIn(s *snapshot.Snapshot, objects []manifests.Object) (both []manifests.Object) {
	if len(objects) == 0 {
		return nil
	}
	for _, k := range snapshot.Kinds() {
		for _, o := range objects {
			if o.Kind == k.Name && exists(k.Find(s, o.Metadata().Key)) {
				both = append(both, o)
			}
		}
	}
	return both
}

// exists is false for what stands in for a ConfigMap that the cluster does not let us read.
func exists(o snapshot.Object) bool {
	c, isConfigMap := o.(*snapshot.ConfigMap)
	return o != nil && (!isConfigMap || c.Unreadable == "")
}

func patch(base *snapshot.Snapshot, objects []manifests.Object, faults []snapshot.Fault) *snapshot.Snapshot {
	if len(objects)+len(faults) == 0 {
		return base
	}
	next := *base
	next.Faults = slices.Concat(base.Faults, faults)
	for _, k := range snapshot.Kinds() {
		changes := map[snapshot.Key]snapshot.Object{}
		for _, o := range objects {
			if o.Kind == k.Name {
				changes[o.Metadata().Key] = o.Object
			}
		}
		k.Patch(&next, changes)
	}
	return &next
}

// Overlay is the Source of the loop, and the only way to change a Store.
type Overlay struct {
	*Store
	below   Source
	changed chan struct{} // capacity 1: a signal, not a queue

	mu            sync.Mutex
	base, merged  *snapshot.Snapshot // as the loop took them last; nil before the first complete one
	given, served *state
	waiting       map[string]bool // manifests with settings that wait for a reload
	passed        chan struct{}   // closed and replaced when served or waiting changes
}

// NewOverlay lays a store over a source.
func NewOverlay(s *Store, below Source) *Overlay {
	return &Overlay{Store: s, below: below, changed: make(chan struct{}, 1), passed: make(chan struct{})}
}

// Run passes the changes of the source on until ctx ends.
func (o *Overlay) Run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-o.below.Changed():
			o.signal()
		}
	}
}

func (o *Overlay) signal() { wakeup.Send(o.changed) }

// Changed gets a value after Snapshot began to return something else.
func (o *Overlay) Changed() <-chan struct{} { return o.changed }

// Snapshot is for the loop only. It is complete when that of the source is.
func (o *Overlay) Snapshot() (*snapshot.Snapshot, bool) {
	base, complete := o.below.Snapshot()
	if !complete {
		return base, false
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if current := o.state.Load(); base != o.base || current != o.given {
		o.base, o.given, o.merged = base, current, current.over(base)
	}
	return o.merged, true
}

// Applied is called by the loop when the proxy serves the last Snapshot, but for its problems.
func (o *Overlay) Applied(problems []problem.Problem) {
	waiting := map[string]bool{}
	for _, p := range problems {
		if origin, applied := strings.CutPrefix(p.Object.Origin, snapshot.AppliedOrigin); applied && p.Reason == problem.SettingsWait {
			name, _, _ := strings.Cut(origin, ":")
			waiting[name] = true
		}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.served != o.given || !maps.Equal(o.waiting, waiting) {
		close(o.passed)
		o.served, o.waiting, o.passed = o.given, waiting, make(chan struct{})
	}
}

// AwaitServed reports whether the proxy served the current version of a manifest before ctx ended.
func (o *Overlay) AwaitServed(ctx context.Context, name string) bool {
	for {
		o.mu.Lock()
		served, waits, passed := o.served, o.waiting[name], o.passed
		o.mu.Unlock()
		if served == o.state.Load() && !waits {
			return true
		}
		select {
		case <-ctx.Done():
			return false
		case <-passed:
		}
	}
}

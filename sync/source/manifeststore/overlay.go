package manifeststore

import (
	"context"
	"maps"
	"strings"
	"sync"

	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/sync/source/layers"
)

// Overlay is the snapshot layer of the stored manifests, and the only way to change a Store.
//
// It also follows each change on its way to the proxy. The "layer version" is a counter that rises with each change of any manifest. The
// daemon's reconcile loop first reads a layer version (Track), and later reports that the proxy serves it (MarkApplied).
type Overlay struct {
	*Store
	*layers.Notifier

	mu               sync.Mutex         // guards the fields below
	base             *snapshot.Snapshot // the objects below this layer, as last read by the reconcile loop; nil before that
	readVersion      uint64             // the layer version that the loop has read
	servedVersion    uint64             // the layer version that the proxy serves
	waitingForReload map[string]bool    // the manifests that need an nginx reload to take full effect
	progress         chan struct{}      // closed and replaced when servedVersion or waitingForReload changes
}

// NewOverlay returns the layer of a Store.
func NewOverlay(s *Store) *Overlay {
	return &Overlay{Store: s, Notifier: layers.NewNotifier(), progress: make(chan struct{})}
}

// Over always reports the layer as complete, because all manifests were read when the Store was opened.
func (o *Overlay) Over(base *snapshot.Snapshot) (*snapshot.Snapshot, bool) {
	return o.Store.Over(base), true
}

// Track records the base against which later changes of manifests are checked.
func (o *Overlay) Track(base *snapshot.Snapshot, version uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.base = base
	o.readVersion = version
}

// MarkApplied is called by the reconcile loop when the proxy serves the version that was last passed to Track.
func (o *Overlay) MarkApplied(problems []problem.Problem) {
	// The origin of an applied object names its manifest and line, as in "applied/shop:12".
	waiting := map[string]bool{}
	for _, p := range problems {
		if origin, applied := strings.CutPrefix(p.Object.Origin, snapshot.AppliedOrigin); applied && p.Reason == problem.SettingsWait {
			name, _, _ := strings.Cut(origin, ":")
			waiting[name] = true
		}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.servedVersion != o.readVersion || !maps.Equal(o.waitingForReload, waiting) {
		close(o.progress)
		o.servedVersion = o.readVersion
		o.waitingForReload = waiting
		o.progress = make(chan struct{})
	}
}

// AwaitServed waits until the proxy serves the latest change of the layer, and the named manifest does not wait for an nginx reload. It
// returns false if ctx ends first.
func (o *Overlay) AwaitServed(ctx context.Context, name string) bool {
	for {
		o.mu.Lock()
		served := o.servedVersion
		waitsForReload := o.waitingForReload[name]
		progress := o.progress
		o.mu.Unlock()
		if served == o.Version() && !waitsForReload {
			return true
		}
		select {
		case <-ctx.Done():
			return false
		case <-progress:
		}
	}
}

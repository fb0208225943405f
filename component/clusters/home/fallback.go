package home

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
	"headgate/internal/statefile"
	"headgate/internal/tick"
	"headgate/internal/wakeup"
	"headgate/sync/source/layers"
)

const (
	// The pause after a write is savePause, plus saveRest times the duration of the write, but at most longestSavePause.
	savePause        = time.Second
	saveRest         = 30
	longestSavePause = 30 * time.Second
	// startCheck is how often a daemon that has not read the home yet checks whether the attempt has failed.
	startCheck = 250 * time.Millisecond
)

// fallback is the source of the reconcile loop. It passes on the snapshots of the home, and stores a copy of them while several clusters
// are configured. If the daemon starts while the home cannot be read, it provides that copy, so the other clusters are not held up.
//
// An outdated copy could lack a check that the proxy already enforces. Two independent rules prevent its use:
//
//   - The file is deleted before the loop sees a change to anything but endpoints and nodes, and is written again after the sync run.
//     Deleting works on a full disk, too.
//   - The file has a digest of the routes, checks and certificates in the proxy, and is used only if the proxy still has exactly those.
type fallback struct {
	fallbackConfig
	changed chan struct{} // capacity 1: a signal, not a queue
	synced  chan struct{} // capacity 1: there is something to save

	mu       sync.Mutex         // guards what follows, and the name of the file
	stored   *storedHome        // the copy in use, or nil
	given    *snapshot.Snapshot // what the loop has read last
	pending  *served            // what the last sync run has applied, until it is saved
	onDisk   bool               // the file may exist
	rejected string             // why the copy is not used
}

type fallbackConfig struct {
	source layers.Source
	file   string
	// scope says what this daemon reads of a cluster. A copy that was made with another scope may lack objects or fields.
	scope string
	// secrets are in use even if no route names them.
	secrets []snapshot.Key
	// enabled reports whether several clusters are configured, and listed whether one of them has this kubeconfig.
	enabled func() bool
	listed  func(kubeconfig string) bool
	// failing reports whether an attempt to read the home has failed.
	failing func() bool
	// pointers returns the objects in the proxy with their hashes. known is false if the state log cannot tell.
	pointers func() (pointers map[string]string, known bool)
	log      *slog.Logger
}

func newFallback(c fallbackConfig) *fallback {
	return &fallback{fallbackConfig: c, changed: make(chan struct{}, 1), synced: make(chan struct{}, 1), onDisk: true}
}

// Changed implements layers.Source.
func (f *fallback) Changed() <-chan struct{} { return f.changed }

// Snapshot implements layers.Source. Only the reconcile loop calls it.
func (f *fallback) Snapshot() (*snapshot.Snapshot, bool) {
	objects, complete := f.source.Snapshot()
	f.mu.Lock()
	defer f.mu.Unlock()
	if !complete {
		if f.stored == nil {
			return objects, false
		}
		f.given = f.stored.Objects
		return f.given, true
	}
	if f.onDisk && !sameRules(f.given, objects) {
		f.removeFile()
	}
	f.stored = nil
	f.rejected = ""
	f.given = objects
	return objects, true
}

// removeFile is called with f.mu held. If it fails, the digest still keeps the outdated copy from being used.
func (f *fallback) removeFile() {
	err := os.Remove(f.file)
	if err == nil {
		err = statefile.SyncFolder(filepath.Dir(f.file))
	}
	if err != nil && !os.IsNotExist(err) {
		f.log.Warn("the outdated copy of the home cluster cannot be removed", "err", err)
	}
	f.onDisk = false
}

// inUse returns the copy that stands in for the home, or else why there is none.
func (f *fallback) inUse() (stored *storedHome, rejected string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.stored, f.rejected
}

// afterSync notes that the proxy has the result of the last snapshot.
func (f *fallback) afterSync(result *compose.Result) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.onDisk || f.enabled() {
		f.pending = &served{f.given, result}
		wakeup.Send(f.synced)
	}
}

// forward passes on the changes of the source until ctx ends.
func (f *fallback) forward(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-f.source.Changed():
			wakeup.Send(f.changed)
		}
	}
}

// run restores the copy if the daemon needs it, and then keeps it up to date. It saves for the last time when ctx ends.
func (f *fallback) run(ctx context.Context) error {
	_ = statefile.Remove(f.stagingFile()) // left by a crash; the next write replaces it anyway
	for f.enabled() && !f.restore() {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(startCheck):
		}
	}
	for {
		stopping := ctx.Err() != nil
		began := time.Now()
		if err := f.save(); err != nil {
			return fmt.Errorf("the copy of the home cluster cannot be saved, so after a restart all clusters would wait for the home: %w", err)
		}
		if stopping {
			return nil //nolint:nilerr // the end of ctx is the normal way to stop
		}
		select {
		case <-ctx.Done():
		case <-time.After(min(savePause+saveRest*time.Since(began), longestSavePause)):
		}
		select {
		case <-ctx.Done():
		case <-f.synced:
		}
	}
}

// restore puts the copy in use if the home cannot be read. It returns false if it is too early to decide.
func (f *fallback) restore() (decided bool) {
	f.mu.Lock()
	hasObjects := f.given != nil || f.stored != nil
	f.mu.Unlock()
	if hasObjects || !f.failing() {
		return hasObjects
	}
	pointers, known := f.pointers()
	if !known {
		return false
	}
	stored, err := readStoredHome(f.file)
	if err == nil {
		err = stored.check(f.scope, rulesDigest(pointers), f.listed)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case f.given != nil: // the home has been read meanwhile
	case err != nil:
		f.rejected = err.Error()
		f.log.Warn("the home cluster cannot be read, and no stored copy can replace it: changes of all clusters wait", "err", err)
	default:
		f.stored = stored
		f.log.Warn("the home cluster cannot be read: using its stored copy", "storedAt", stored.ReadAt)
		wakeup.Send(f.changed)
	}
	return true
}

func (f *fallback) stagingFile() string { return f.file + ".next" }

// save writes to a staging file without the lock, so that a slow disk does not hold up the loop.
func (f *fallback) save() error {
	f.mu.Lock()
	if !f.enabled() {
		f.pending = nil
		f.removeFile()
	}
	pending := f.pending
	readAt := time.Now()
	if f.stored != nil {
		readAt = f.stored.ReadAt
	}
	f.mu.Unlock()
	if pending == nil {
		return nil
	}
	pointers, _ := f.pointers() // if they are not the proxy's, the copy is rejected when it is read
	stored := storedHome{Scope: f.scope, Rules: rulesDigest(pointers), ReadAt: readAt, Objects: withSecretsInUse(*pending, f.secrets)}
	if err := stored.write(f.stagingFile()); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.pending == pending {
		f.pending = nil
	}
	if !sameRules(pending.objects, f.given) {
		return statefile.Remove(f.stagingFile())
	}
	f.onDisk = true
	return os.Rename(f.stagingFile(), f.file)
}

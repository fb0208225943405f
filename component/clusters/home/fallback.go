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
	savePause = time.Second
	// savePauseFactor keeps a large cluster from occupying the disk.
	savePauseFactor = 30
	// startupCheckInterval is how often a starting daemon checks whether its first attempt to read the home cluster has failed.
	startupCheckInterval = 250 * time.Millisecond
)

// fallback provides the reconcile loop with the objects of the home. While several clusters are configured, it also keeps a copy of these
// objects on disk. If the daemon starts while the home is down, it provides that copy, so that endpoint changes in the other clusters still
// reach the proxy.
//
// An outdated copy could lack an access rule that the proxy already enforces. Two independent measures keep such a copy from being used:
//
//   - The file is deleted before the loop sees a change of the "rules", which are all objects except endpoints and nodes. It is written
//     again once the proxy has the change. Unlike writing, deleting works even on a full disk.
//   - The file has a digest of the proxy's routes, access rules and certificates, and is used only if that digest still matches.
type fallback struct {
	fallbackConfig
	changed chan struct{}
	saver   statefile.Saver

	mu           sync.Mutex  // guards the fields below, and the renaming and removal of the file
	copyInUse    *storedHome // the copy that restoreIfNeeded has loaded, until the home can be read; otherwise nil
	lastSnapshot *snapshot.Snapshot
	pending      *gatewayState // the state that the proxy has last accepted, until it is saved
	fileMayExist bool
	rejectReason string
}

type fallbackConfig struct {
	source layers.Source
	file   string
	// scope describes which namespaces and kinds the daemon reads. A copy that was made with another scope may lack objects or fields.
	scope string
	// secrets lists the Secrets that must be in the copy even if no route references them.
	secrets                []snapshot.Key
	hasSeveralClusters     func() bool
	isConfiguredKubeconfig func(kubeconfig string) bool
	homeReadHasFailed      func() bool
	proxyObjectHashes      func() (hashes map[string]string, known bool)
	log                    *slog.Logger
}

func newFallback(c fallbackConfig) *fallback {
	// fileMayExist starts as true, because an earlier run of the daemon may have left the file.
	return &fallback{
		fallbackConfig: c, changed: make(chan struct{}, 1), fileMayExist: true,
		saver: statefile.Saver{Pause: savePause, PauseFactor: savePauseFactor},
	}
}

func (f *fallback) Changed() <-chan struct{} { return f.changed }

// Only the reconcile loop calls Snapshot.
func (f *fallback) Snapshot() (*snapshot.Snapshot, bool) {
	objects, complete := f.source.Snapshot()
	f.mu.Lock()
	defer f.mu.Unlock()
	if !complete {
		if f.copyInUse == nil {
			return objects, false
		}
		f.lastSnapshot = f.copyInUse.Objects
		return f.lastSnapshot, true
	}
	if f.fileMayExist && !sameRules(f.lastSnapshot, objects) {
		f.removeFile()
	}
	f.copyInUse = nil
	f.rejectReason = ""
	f.lastSnapshot = objects
	return objects, true
}

// removeFile is called with f.mu held. If it fails, the digest still keeps the outdated copy from being used.
func (f *fallback) removeFile() {
	err := os.Remove(f.file)
	if err == nil {
		err = statefile.SyncFolder(filepath.Dir(f.file))
	}
	if err != nil && !os.IsNotExist(err) {
		f.log.Warn("the outdated copy of the primary cluster cannot be removed", "err", err)
	}
	f.fileMayExist = false
}

func (f *fallback) copyStatus() (stored *storedHome, rejected string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.copyInUse, f.rejectReason
}

// With only one cluster, a save deletes the file instead of writing it, and so is needed only if a file may be left over.
func (f *fallback) afterSync(result *compose.Result) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.fileMayExist || f.hasSeveralClusters() {
		f.pending = &gatewayState{objects: f.lastSnapshot, result: result}
		f.saver.Request(f.save)
	}
}

func (f *fallback) forwardChanges(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-f.source.Changed():
			wakeup.Send(f.changed)
		}
	}
}

func (f *fallback) run(ctx context.Context) error {
	_ = statefile.Remove(f.stagingFile()) // A crash may have left this file. If it cannot be removed, the next write replaces it.
	for f.hasSeveralClusters() {
		decided := f.restoreIfNeeded()
		if decided {
			break
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.After(startupCheckInterval):
		}
	}
	f.saver.Request(f.save) // With only one cluster, this removes a leftover copy.
	if err := f.saver.RunUntilFailure(ctx); err != nil {
		return fmt.Errorf("the copy of the primary cluster cannot be saved, "+
			"so after a restart no cluster's changes would be applied until the primary cluster can be read: %w", err)
	}
	return nil
}

func (f *fallback) restoreIfNeeded() (decided bool) {
	f.mu.Lock()
	hasObjects := f.lastSnapshot != nil || f.copyInUse != nil
	f.mu.Unlock()
	if hasObjects {
		return true
	}
	if !f.homeReadHasFailed() {
		return false
	}
	hashes, known := f.proxyObjectHashes()
	if !known { // The copy cannot be compared with the proxy yet.
		return false
	}
	stored, err := readStoredHome(f.file)
	if err == nil {
		err = stored.validate(f.scope, rulesDigest(hashes), f.isConfiguredKubeconfig)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.lastSnapshot != nil { // The home has been read meanwhile.
		return true
	}
	if err != nil {
		f.rejectReason = err.Error()
		f.log.Warn("the primary cluster cannot be read, and no stored copy can replace it: changes of all clusters wait", "err", err)
		return true
	}
	f.copyInUse = stored
	f.log.Warn("the primary cluster cannot be read: using its stored copy", "storedAt", stored.ReadAt)
	wakeup.Send(f.changed)
	return true
}

func (f *fallback) stagingFile() string { return f.file + ".next" }

// save writes to a staging file without holding the lock, so that a slow disk does not hold up the loop.
func (f *fallback) save() error {
	f.mu.Lock()
	if !f.hasSeveralClusters() {
		f.pending = nil
		f.removeFile()
	}
	pending := f.pending
	readAt := time.Now()
	if f.copyInUse != nil { // objects that came from the copy keep their original time
		readAt = f.copyInUse.ReadAt
	}
	f.mu.Unlock()
	if pending == nil {
		return nil
	}
	hashes, _ := f.proxyObjectHashes() // if this list is wrong, the digest will not match, and the copy will be rejected
	stored := storedHome{Scope: f.scope, RulesDigest: rulesDigest(hashes), ReadAt: readAt, Objects: withSecretsInUse(*pending, f.secrets)}
	if err := stored.write(f.stagingFile()); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.pending == pending { // a newer state that arrived meanwhile stays pending
		f.pending = nil
	}
	if !sameRules(pending.objects, f.lastSnapshot) {
		return statefile.Remove(f.stagingFile())
	}
	f.fileMayExist = true
	return os.Rename(f.stagingFile(), f.file)
}

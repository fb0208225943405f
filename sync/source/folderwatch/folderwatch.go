// Package folderwatch turns inotify(7) events on folders and files into one signal that something may have changed. It resolves paths as the
// kernel does, so it sees edits, renames, re-creation, and a change of any symbolic link on the way, which is how Kubernetes swaps a mounted
// ConfigMap. It also knows which files are being written. It reads no content.
//
// It can miss changes, as on a file system without events, after a mount, or when the watches run out. Its users must also rescan from time to
// time.
package folderwatch

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"headgate/internal/wakeup"
)

// Config says how to watch. The zero value works, and settles at once.
type Config struct {
	// Settle waits until there was no event for Quiet, but at most for MaxWait. Both may be 0.
	Quiet, MaxWait time.Duration
	// Logger gets one line for each folder that cannot be watched; nil discards.
	Logger *slog.Logger
}

// Watch signals changes. Changed may be called by any goroutine, all else by one at a time.
type Watch struct {
	config  Config
	log     *slog.Logger
	watcher *inotify      // nil when there are no events here
	signal  chan struct{} // capacity 1: a signal, not a queue
	ended   chan struct{}
	sought  atomic.Pointer[trail] // what the paths lead through; replaced by Follow, read by listen

	watched map[string]os.FileInfo // by folder: what was there when the watch was set
	told    map[string]bool        // folders whose trouble was logged
}

// Start makes a Watch that follows nothing yet. Close ends it.
func Start(config Config) *Watch {
	w := newWatch(config)
	watcher, err := newInotify(w.changed)
	if err != nil {
		w.log.Warn("no file events: changes are seen by the slow rescan only", "err", err)
		close(w.ended)
		return w
	}
	w.watcher = watcher
	go w.listen()
	return w
}

func newWatch(config Config) *Watch {
	w := &Watch{
		config: config, log: config.Logger,
		signal: make(chan struct{}, 1), ended: make(chan struct{}),
		watched: map[string]os.FileInfo{}, told: map[string]bool{},
	}
	if w.log == nil {
		w.log = slog.New(slog.DiscardHandler)
	}
	w.sought.Store(newTrail(nil))
	return w
}

// Changed gets a value when something in a followed folder, a followed file or the way to one may have changed.
func (w *Watch) Changed() <-chan struct{} { return w.signal }

// Follow sets the watched paths. They are absolute, name folders or single files, and need not exist. Call it before each scan, because links
// may have changed. It reports whether it added a watch; an earlier scan may then be outdated.
func (w *Watch) Follow(paths []string) bool {
	if w.watcher == nil {
		return false
	}
	added := false
	// Something may appear between resolving a path and watching it, without an event. So repeat until nothing is added.
	for range 10 {
		sought := newTrail(paths)
		w.sought.Store(sought)
		if !w.watch(sought) {
			break
		}
		added = true
	}
	return added
}

// watch is true when a watch was added.
func (w *Watch) watch(sought *trail) bool {
	wanted := map[string]os.FileInfo{}
	for folder := range sought.folders {
		if info, err := os.Stat(folder); err == nil {
			wanted[folder] = info
		}
	}
	alive := w.watcher.watched()
	for folder, info := range w.watched {
		if want, ok := wanted[folder]; !ok || !os.SameFile(want, info) || !slices.Contains(alive, folder) {
			w.watcher.remove(folder)
			delete(w.watched, folder)
		}
	}
	added := false
	for folder, info := range wanted {
		if w.watched[folder] == nil {
			added = w.add(folder, info) || added
		}
		if sought.read[folder] && w.watched[folder] != nil {
			_ = w.watcher.add(folder, useEvents) // it was there a moment ago
		}
	}
	return added
}

func (w *Watch) add(folder string, info os.FileInfo) bool {
	err := w.watcher.add(folder, changeEvents)
	if err == nil {
		w.watched[folder] = info
		delete(w.told, folder)
		return true
	}
	if !w.told[folder] {
		w.told[folder] = true
		w.log.Warn("a folder sends no events: its changes are seen by the slow rescan only", "folder", folder, "err", err)
	}
	return false
}

// listen turns events into signals until Close.
func (w *Watch) listen() {
	defer close(w.ended)
	w.watcher.listen()
}

// changed gets "" when the kernel's queue was full: anything may have happened then.
func (w *Watch) changed(path string) {
	if path != "" && !w.sought.Load().concerns(path) {
		return
	}
	wakeup.Send(w.signal)
}

// Writing reports whether a program has begun to write a followed file and has not closed it yet. It needs no privileges, but does not
// know a program that has written nothing since the file is followed.
func (w *Watch) Writing(path string) bool {
	path, err := filepath.EvalSymlinks(path)
	if w.watcher == nil || err != nil {
		return false
	}
	a := w.watcher.activityOf(path)
	if !a.created && !a.written {
		return false
	}
	if info, err := os.Stat(path); err == nil && info.Size() == 0 {
		return a.opens > 0 // truncate(2) needs no open file, and no close follows it
	}
	return a.written
}

// Settle waits, after a signal, until there was none for Config.Quiet, but no longer than Config.MaxWait: an editor's save is
// a handful of events. It is false when ctx ended.
func (w *Watch) Settle(ctx context.Context) bool {
	rest := time.NewTimer(w.config.Quiet)
	defer rest.Stop()
	limit := time.NewTimer(w.config.MaxWait)
	defer limit.Stop()
	for {
		select {
		case <-ctx.Done():
			return false
		case <-rest.C:
			return true
		case <-limit.C:
			return true
		case <-w.signal:
			rest.Reset(w.config.Quiet)
		}
	}
}

// Close ends the watch; there are no more signals.
func (w *Watch) Close() {
	if w.watcher != nil {
		_ = w.watcher.file.Close()
	}
	<-w.ended
}

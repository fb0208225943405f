package statelog

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"headgate/gateway/luastate"
	"headgate/internal/retry"
	"headgate/internal/statefile"
)

// syncPeriod is the minimum time between two fsyncs, and between two attempts to recover from a write error.
const syncPeriod = time.Second

// Run does the background work of the state log, the append-only file of all updates ("pushes") that were sent to nginx.
// After an append, it fsyncs or compacts the file, at most once a second. When ctx ends, it does so once more and returns nil.
func (l *Log) Run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			l.maintain()
			return nil
		case <-l.wake:
		}
		l.maintain()
		if !retry.Sleep(ctx, syncPeriod) {
			l.maintain()
			return nil
		}
	}
}

// maintain compacts or fsyncs the file, if either is needed.
func (l *Log) maintain() {
	switch due := l.due(); due {
	case dueCompaction:
		if err := l.compact(); err != nil {
			l.failed(err)
		}
	case dueSync:
		if err := l.sync(); err != nil {
			l.failed(err)
		}
	case dueNothing:
	}
}

type duty int

const (
	dueNothing duty = iota
	dueSync
	dueCompaction
)

// nextTask decides which maintenance is needed. A "detached" log does not append to its file, for example after a write error.
// It keeps new pushes in memory until a compaction writes a new file.
func (l *Log) due() duty {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.detached && l.appended:
		return dueCompaction
	case l.detached:
		// This process has pushed nothing, so leave the file alone. It may be the proxy's only copy of the state, or another process may be
		// writing it.
		return dueNothing
	case l.size > 2*l.live && l.size > l.cfg.CompactBytes: // more than half of the file is obsolete
		return dueCompaction
	case l.dirty:
		return dueSync
	}
	return dueNothing
}

// failed notes a failed fsync or compaction, and makes Run try again.
func (l *Log) failed(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.detach(err)
}

func (l *Log) sync() error {
	l.mu.Lock()
	f := l.file
	l.dirty = false
	l.mu.Unlock()
	// Sync without the lock, so that a push does not wait for the disk. That is safe because only this goroutine replaces the file.
	if err := f.Sync(); err != nil {
		return fmt.Errorf("fsync the state log: %w", err)
	}
	return l.inPlace(f)
}

// checkStillAtPath returns an error if the open file f has been deleted or replaced, because nginx would then not find it.
func (l *Log) inPlace(f *os.File) error {
	ours, err := f.Stat()
	if err != nil {
		return fmt.Errorf("look at the state log: %w", err)
	}
	there, err := os.Stat(l.cfg.Path)
	if err != nil {
		return fmt.Errorf("look at the state log: %w", err)
	}
	if !os.SameFile(ours, there) {
		return fmt.Errorf("%s was replaced by another file", l.cfg.Path)
	}
	return nil
}

// compact replaces the log with a new file that contains the current state as a single push.
// Pushes that arrive meanwhile are collected in l.tail, and appended to the new file before it replaces the log.
func (l *Log) compact() error {
	s, err := l.freeze()
	if err != nil {
		return err
	}
	path := l.cfg.Path + ".new"
	f, places, size, err := l.writeWhole(path, s)
	if err != nil {
		l.mu.Lock()
		l.tail = nil
		l.mu.Unlock()
		return errors.Join(err, statefile.Remove(path))
	}
	if err := l.takeOver(f, path, places, size); err != nil {
		return errors.Join(err, f.Close(), statefile.Remove(path))
	}
	if err := statefile.SyncFolder(filepath.Dir(l.cfg.Path)); err != nil {
		return err
	}
	return nil
}

// stateSnapshot is the state at the start of a compaction.
type frozen struct {
	revision uint64
	pointers map[string]string // object name → hash of its body
	bodies   map[string]place  // hash → location of the object's JSON body
	file     *os.File
}

// beginCompaction takes a snapshot, and starts collecting later pushes in l.tail.
func (l *Log) freeze() (frozen, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.takeLock(); err != nil {
		return frozen{}, err
	}
	l.tail = &tail{places: make(map[string]int64)}
	return frozen{l.revision, maps.Clone(l.pointers), maps.Clone(l.bodies), l.file}, nil
}

// writeSnapshot writes and syncs a new file at path. It returns the open file, the offset of each body by hash, and the file's size.
func (l *Log) writeWhole(path string, s frozen) (*os.File, map[string]int64, int64, error) {
	w := newWriter(magic, s.revision, int(liveBytes(s.pointers, s.bodies)), len(s.bodies))
	w.add(schemaRecord())
	for _, hash := range slices.Sorted(maps.Keys(s.bodies)) {
		data, err := s.bodies[hash].read(s.file)
		if err != nil {
			return nil, nil, 0, err
		}
		w.add(luastate.Record{Op: luastate.OpBody, Key: hash, Value: data})
	}
	for _, name := range slices.Sorted(maps.Keys(s.pointers)) {
		w.add(luastate.Record{Op: luastate.OpPointer, Key: name, Value: []byte(s.pointers[name])})
	}
	w.add(luastate.Record{Op: luastate.OpRevision, Value: strconv.AppendUint(nil, s.revision, 10)})
	e := w.finish()

	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, fileMode)
	if err != nil {
		return nil, nil, 0, fmt.Errorf("make the new state log: %w", err)
	}
	if err := l.own(f); err != nil {
		return nil, nil, 0, errors.Join(err, f.Close())
	}
	if _, err := f.Write(e.bytes); err != nil {
		return nil, nil, 0, errors.Join(fmt.Errorf("write the new state log: %w", err), f.Close())
	}
	if err := f.Sync(); err != nil {
		return nil, nil, 0, errors.Join(fmt.Errorf("fsync the new state log: %w", err), f.Close())
	}
	return f, e.places, int64(len(e.bytes)), nil
}

// switchToFile appends the collected pushes to the new file, and renames that file over the log.
func (l *Log) takeOver(f *os.File, path string, places map[string]int64, size int64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.tail
	l.tail = nil
	if len(t.bytes) > 0 {
		if _, err := f.WriteAt(t.bytes, size); err != nil {
			return fmt.Errorf("write the new state log: %w", err)
		}
	}
	if err := os.Rename(path, l.cfg.Path); err != nil {
		return fmt.Errorf("put the new state log in place: %w", err)
	}
	if l.file != nil {
		_ = l.file.Close() // it was replaced, so an error does not matter
	}
	for hash, p := range l.bodies {
		at, ok := places[hash]
		if !ok {
			at = size + t.places[hash]
		}
		l.bodies[hash] = place{offset: at, size: p.size}
	}
	l.file = f
	l.size = size + int64(len(t.bytes))
	l.dirty = len(t.bytes) > 0
	l.live = liveBytes(l.pointers, l.bodies)
	if l.detached {
		l.cfg.Log.Info("state log written again", "revision", l.revision)
	}
	l.detached = false
	l.err = nil
	if l.dirty {
		l.poke()
	}
	return nil
}

// add collects a push during a compaction. If a body occurs twice, its first offset is kept.
func (t *tail) add(e encoded) {
	for hash, at := range e.places {
		if _, there := t.places[hash]; !there {
			t.places[hash] = int64(len(t.bytes)) + at
		}
	}
	t.bytes = append(t.bytes, e.bytes...)
}

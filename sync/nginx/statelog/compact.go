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

// Run does the background work of the state log. After an append, it fsyncs or compacts the file, at most once a second. When ctx ends, it
// does so once more and returns nil.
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

func (l *Log) maintain() {
	switch l.nextTask() {
	case taskCompact:
		if err := l.compact(); err != nil {
			l.recordFailure(err)
		}
	case taskSync:
		if err := l.sync(); err != nil {
			l.recordFailure(err)
		}
	case taskNone:
	}
}

type maintenanceTask int

const (
	taskNone maintenanceTask = iota
	taskSync
	taskCompact
)

// A compaction is the way to recover from a write error. After such an error, appending is suspended, and new pushes are kept only in
// memory. The compaction writes the whole state into a new file, and then resumes appending.
func (l *Log) nextTask() maintenanceTask {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.appendingSuspended && l.hasOwnPushes: // this process has pushed changes that the file lacks
		return taskCompact
	case l.appendingSuspended:
		// Opening the file has failed, and this process has not pushed anything yet. Its state in memory may thus be empty or outdated, and must
		// not replace the file. The file may be the proxy's only copy of the state, or another process may be writing it.
		return taskNone
	case l.size > 2*l.liveSize && l.size > l.cfg.MinCompactionBytes: // more than half of the file is obsolete, and the file is not tiny
		return taskCompact
	case l.needsSync:
		return taskSync
	}
	return taskNone
}

func (l *Log) recordFailure(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.suspendAppending(err)
}

func (l *Log) sync() error {
	l.mu.Lock()
	f := l.file
	l.needsSync = false
	l.mu.Unlock()
	// Sync without the lock, so that a push does not wait for the disk. That is safe because only this goroutine replaces the file.
	if err := f.Sync(); err != nil {
		return fmt.Errorf("fsync the state log: %w", err)
	}
	return l.checkStillAtPath(f)
}

// checkStillAtPath returns an error if the open file f has been deleted or replaced, because nginx would then not find it.
func (l *Log) checkStillAtPath(f *os.File) error {
	opened, err := f.Stat()
	if err != nil {
		return fmt.Errorf("stat the state log: %w", err)
	}
	atPath, err := os.Stat(l.cfg.Path)
	if err != nil {
		return fmt.Errorf("stat the state log: %w", err)
	}
	if !os.SameFile(opened, atPath) {
		return fmt.Errorf("%s was replaced by another file", l.cfg.Path)
	}
	return nil
}

// compact replaces the log with a new file that contains the current state as a single push.
// Pushes that arrive meanwhile are collected in l.pendingPushes, and appended to the new file before it replaces the log.
func (l *Log) compact() error {
	state, err := l.beginCompaction()
	if err != nil {
		return err
	}
	tempPath := l.cfg.Path + ".new"
	f, bodyOffsets, snapshotSize, err := l.writeSnapshot(tempPath, state)
	if err != nil {
		l.mu.Lock()
		l.pendingPushes = nil
		l.mu.Unlock()
		return errors.Join(err, statefile.Remove(tempPath))
	}
	if err := l.switchToFile(f, tempPath, bodyOffsets, snapshotSize); err != nil {
		return errors.Join(err, f.Close(), statefile.Remove(tempPath))
	}
	return statefile.SyncFolder(filepath.Dir(l.cfg.Path)) // makes the rename durable
}

type stateSnapshot struct {
	revision uint64
	pointers map[string]string       // object name → hash of its body
	bodies   map[string]bodyLocation // hash → location of the object's JSON body
	file     *os.File                // the old log, from which the bodies are read
}

func (l *Log) beginCompaction() (stateSnapshot, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.takeLock(); err != nil {
		return stateSnapshot{}, err
	}
	l.pendingPushes = &pushBuffer{bodyOffsets: make(map[string]int64)}
	return stateSnapshot{revision: l.revision, pointers: maps.Clone(l.pointers), bodies: maps.Clone(l.bodies), file: l.file}, nil
}

func (state stateSnapshot) encode() (encodedPush, error) {
	expectedSize := int(liveBytes(state.pointers, state.bodies))
	w := newWriter(magic, state.revision, expectedSize, len(state.bodies))
	w.add(schemaRecord())
	for _, hash := range slices.Sorted(maps.Keys(state.bodies)) {
		data, err := state.bodies[hash].read(state.file)
		if err != nil {
			return encodedPush{}, err
		}
		w.add(luastate.Record{Op: luastate.OpBody, Key: hash, Value: data})
	}
	for _, name := range slices.Sorted(maps.Keys(state.pointers)) {
		w.add(luastate.Record{Op: luastate.OpPointer, Key: name, Value: []byte(state.pointers[name])})
	}
	w.add(luastate.Record{Op: luastate.OpRevision, Value: strconv.AppendUint(nil, state.revision, 10)})
	return w.finish(), nil
}

// writeSnapshot returns the open file, the offset of each body by hash, and the file's size.
func (l *Log) writeSnapshot(path string, state stateSnapshot) (*os.File, map[string]int64, int64, error) {
	encoded, err := state.encode()
	if err != nil {
		return nil, nil, 0, err
	}
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, fileMode)
	if err != nil {
		return nil, nil, 0, fmt.Errorf("make the new state log: %w", err)
	}
	if err := l.setPermissions(f); err != nil {
		return nil, nil, 0, errors.Join(err, f.Close())
	}
	if _, err := f.Write(encoded.bytes); err != nil {
		return nil, nil, 0, errors.Join(fmt.Errorf("write the new state log: %w", err), f.Close())
	}
	if err := f.Sync(); err != nil {
		return nil, nil, 0, errors.Join(fmt.Errorf("fsync the new state log: %w", err), f.Close())
	}
	return f, encoded.bodyOffsets, int64(len(encoded.bytes)), nil
}

func (l *Log) switchToFile(f *os.File, tempPath string, bodyOffsets map[string]int64, snapshotSize int64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	pending := l.pendingPushes
	l.pendingPushes = nil
	if len(pending.bytes) > 0 {
		if _, err := f.WriteAt(pending.bytes, snapshotSize); err != nil {
			return fmt.Errorf("write the new state log: %w", err)
		}
	}
	if err := os.Rename(tempPath, l.cfg.Path); err != nil {
		return fmt.Errorf("replace the state log with the new one: %w", err)
	}
	if l.file != nil {
		_ = l.file.Close() // it was replaced, so an error does not matter
	}
	// A body is either in the snapshot, or in the collected pushes that follow it.
	for hash, location := range l.bodies {
		offset, ok := bodyOffsets[hash]
		if !ok {
			offset = snapshotSize + pending.bodyOffsets[hash]
		}
		l.bodies[hash] = bodyLocation{offset: offset, size: location.size}
	}
	l.file = f
	l.size = snapshotSize + int64(len(pending.bytes))
	l.needsSync = len(pending.bytes) > 0
	l.liveSize = liveBytes(l.pointers, l.bodies)
	if l.appendingSuspended {
		l.cfg.Log.Info("state log written again", "revision", l.revision)
	}
	l.appendingSuspended = false
	l.err = nil
	if l.needsSync {
		l.wakeRun()
	}
	return nil
}

func (buffer *pushBuffer) add(push encodedPush) {
	for hash, offset := range push.bodyOffsets {
		if _, exists := buffer.bodyOffsets[hash]; !exists {
			buffer.bodyOffsets[hash] = int64(len(buffer.bytes)) + offset
		}
	}
	buffer.bytes = append(buffer.bytes, push.bytes...)
}

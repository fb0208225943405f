// Package statelog writes each update ("push") that the daemon sends to nginx into a checksummed, append-only file. After a restart,
// nginx loads its routes from this file without needing the daemon (docs/design/data-plane.md).
//
// The state consists of bodies (JSON objects, keyed by their hash) and pointers (names such as "host/example.com" that refer to a hash).
// Each push has a number, the revision.
//
// A file in an unknown format is moved aside. A full or read-only disk does not affect traffic: the log keeps the state in memory, and
// rewrites the file once the disk works again.
package statelog

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"sync"

	"headgate/gateway/luastate"
	"headgate/internal/statefile"
	"headgate/internal/wakeup"
)

// Config holds the options of a Log.
type Config struct {
	// Path is the log file; its folder must exist. The file is 0640.
	Path string
	// GID is the file's group, which lets nginx read it. 0 keeps the group of this process.
	GID int
	// Log receives warnings and errors; nil discards them.
	Log *slog.Logger
	// MinCompactionBytes is the size below which the file is never compacted; 0 means 1 MiB.
	MinCompactionBytes int64
}

// ErrLocked reports that another process writes this log.
var ErrLocked = errors.New("another process holds the state log")

var errAppendingSuspended = errors.New("the state log is not being written")

// notWritten takes the place of the file offset for a push that could not be written.
const notWritten = -1

// Log is an open state log. All methods are safe for concurrent use.
// The file grows with each push, so Run compacts it from time to time: it writes a new file that has only the current state.
type Log struct {
	cfg  Config
	wake chan struct{} // wakes Run; capacity 1, so that wake-ups coalesce

	mu                 sync.Mutex              // guards everything below
	lock               *os.File                // the lock file (flock) that excludes other writers; nil unless this process holds it
	file               *os.File                // nil if the file could not be opened
	size               int64                   // length of the file up to the end of the last complete push
	liveSize           int64                   // approximate size of the file after a compaction
	pointers           map[string]string       // name → hash
	bodies             map[string]bodyLocation // hash → location
	revision           uint64
	hasOwnPushes       bool // Append was called in this process
	appendingSuspended bool // the file is behind the state in memory, and must be rewritten
	needsSync          bool
	err                error // why the last attempt to write failed; nil when all is well
	failures           uint64
	pendingPushes      *pushBuffer // pushes that arrive during a compaction; otherwise nil
}

// bodyLocation says where a body is stored: in the file, or in memory if the file could not be written.
type bodyLocation struct {
	offset int64
	size   int
	memory []byte // nil when the file has it
}

// The offsets are relative to the start of bytes.
type pushBuffer struct {
	bytes       []byte
	bodyOffsets map[string]int64
}

// Recovery says what Open found.
type Recovery struct {
	// Revision is the revision of the last complete push, or 0 for an empty log.
	Revision uint64
	// CutBytes is the number of truncated or corrupt bytes that were removed from the end of the file.
	CutBytes int64
	// FormatErr is set if the file had an unknown format. Open then moves the file aside and starts an empty log.
	FormatErr error
}

// Open reads the log at cfg.Path and locks it for writing. It always returns a usable Log. If the file cannot be opened or written,
// Condition returns the error, and Run keeps retrying. Call Close after Run has returned.
func Open(cfg Config) (*Log, Recovery) {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	if cfg.MinCompactionBytes <= 0 {
		cfg.MinCompactionBytes = 1 << 20
	}
	l := &Log{
		cfg:      cfg,
		wake:     make(chan struct{}, 1),
		pointers: make(map[string]string),
		bodies:   make(map[string]bodyLocation),
	}
	recovery, err := l.loadFile()
	if err != nil {
		l.suspendAppending(err)
	}
	return l, recovery
}

// After an error, l is still usable in memory.
func (l *Log) loadFile() (Recovery, error) {
	// If another process holds the lock, read the file but never change it.
	lockErr := l.takeLock()
	f, err := openLog(l.cfg.Path)
	if errors.Is(err, os.ErrNotExist) {
		if lockErr != nil {
			return Recovery{}, lockErr
		}
		return Recovery{}, l.createEmptyFile()
	}
	if err != nil {
		return Recovery{}, errors.Join(err, lockErr)
	}
	loaded, err := readLog(f)
	var incompatible *IncompatibleError
	switch {
	case errors.As(err, &incompatible):
		_ = f.Close()
		if lockErr != nil {
			return Recovery{FormatErr: incompatible}, lockErr
		}
		return l.replaceIncompatibleFile(incompatible)
	case err != nil:
		_ = f.Close()
		return Recovery{}, fmt.Errorf("read the state log %s: %w", l.cfg.Path, err)
	}
	l.file = f
	l.size = loaded.validBytes
	l.pointers = loaded.pointers
	l.bodies = loaded.bodies
	l.revision = loaded.revision
	l.liveSize = liveBytes(l.pointers, l.bodies)
	recovery := Recovery{Revision: loaded.revision, CutBytes: loaded.fileSize - loaded.validBytes}
	if lockErr != nil {
		return recovery, lockErr
	}
	return recovery, l.repairFile(loaded)
}

func (l *Log) replaceIncompatibleFile(incompatible *IncompatibleError) (Recovery, error) {
	// Only ErrStillThere means that the file could not be moved.
	err := statefile.SetAside(l.cfg.Path, incompatible)
	if errors.Is(err, statefile.ErrStillThere) {
		return Recovery{FormatErr: incompatible}, err
	}
	l.cfg.Log.Warn("state log refused and moved aside", "err", err, "path", statefile.AsidePath(l.cfg.Path))
	return Recovery{FormatErr: incompatible}, l.createEmptyFile()
}

func (l *Log) repairFile(loaded replayedLog) error {
	if err := l.setPermissions(l.file); err != nil {
		return err
	}
	hasCorruptTail := loaded.fileSize > loaded.validBytes
	lacksHeader := loaded.validBytes == 0 // The file is empty, or has only a part of magic, the signature with which it must begin.
	if !hasCorruptTail && !lacksHeader {
		return nil
	}
	if hasCorruptTail {
		l.cfg.Log.Warn("state log had a broken tail", "cutBytes", loaded.fileSize-loaded.validBytes, "revision", loaded.revision)
	}
	if lacksHeader {
		if err := l.file.Truncate(0); err != nil {
			return fmt.Errorf("truncate the state log: %w", err)
		}
		if _, err := l.file.WriteAt([]byte(magic), 0); err != nil {
			return fmt.Errorf("write the header of the state log: %w", err)
		}
		l.size = int64(len(magic))
	} else if err := l.file.Truncate(loaded.validBytes); err != nil {
		return fmt.Errorf("remove the damaged end of the state log: %w", err)
	}
	if err := l.file.Sync(); err != nil {
		return fmt.Errorf("fsync the state log: %w", err)
	}
	return nil
}

func (l *Log) createEmptyFile() error {
	f, err := os.OpenFile(l.cfg.Path, os.O_RDWR|os.O_CREATE|os.O_EXCL, fileMode)
	if err != nil {
		return fmt.Errorf("make the state log: %w", err)
	}
	if err := l.setPermissions(f); err != nil {
		return errors.Join(err, f.Close())
	}
	if _, err := f.Write([]byte(magic)); err != nil {
		return errors.Join(fmt.Errorf("write the header of the state log: %w", err), f.Close())
	}
	l.file = f
	l.size = int64(len(magic))
	l.needsSync = true
	l.wakeRun()
	return nil
}

// Append adds one push with a single write. records are the changes of the push, including its commit record (OpRevision).
//
// The state in memory is always updated. An error only means that the file lacks the push until Run has rewritten it, so the caller should
// report the error and continue.
func (l *Log) Append(revision uint64, records []luastate.Record) error {
	encoded := encode(revision, records)
	l.mu.Lock()
	defer l.mu.Unlock()
	offset, err := l.write(encoded.bytes)
	l.hasOwnPushes = true
	l.applyInMemory(revision, records, encoded, offset)
	if isCompacting := l.pendingPushes != nil; isCompacting {
		l.pendingPushes.add(encoded)
	}
	l.wakeRun()
	return err
}

func (l *Log) write(b []byte) (int64, error) {
	if l.appendingSuspended {
		return notWritten, fmt.Errorf("%w: %w", errAppendingSuspended, l.err)
	}
	offset := l.size
	if _, err := l.file.WriteAt(b, offset); err != nil {
		// Remove a partly written push, because a reader would stop there and miss all later pushes.
		err = errors.Join(fmt.Errorf("append to the state log: %w", err), l.file.Truncate(offset))
		l.suspendAppending(err)
		return notWritten, err
	}
	l.size += int64(len(b))
	l.needsSync = true
	return offset, nil
}

func (l *Log) suspendAppending(err error) {
	if !l.appendingSuspended {
		l.cfg.Log.Error("state log not written: a proxy restart now would load an older state", "err", err)
	}
	l.appendingSuspended = true
	l.err = err
	l.failures++
	l.wakeRun()
}

func (l *Log) applyInMemory(revision uint64, records []luastate.Record, encoded encodedPush, offset int64) {
	for _, r := range records {
		switch r.Op {
		case luastate.OpBody:
			if _, exists := l.bodies[r.Key]; exists {
				continue
			}
			location := bodyLocation{offset: offset + encoded.bodyOffsets[r.Key], size: len(r.Value)}
			if offset == notWritten { // keep the body in memory; location.offset is meaningless then
				location.memory = append([]byte{}, r.Value...)
			}
			l.bodies[r.Key] = location
			l.liveSize += bodyBytes(r.Key, location.size)
		case luastate.OpPointer:
			if _, exists := l.pointers[r.Key]; !exists {
				l.liveSize += pointerBytes(r.Key)
			}
			l.pointers[r.Key] = string(r.Value)
		case luastate.OpDeletePointer:
			if _, exists := l.pointers[r.Key]; exists {
				l.liveSize -= pointerBytes(r.Key)
			}
			delete(l.pointers, r.Key)
		case luastate.OpDeleteBody:
			if location, exists := l.bodies[r.Key]; exists {
				l.liveSize -= bodyBytes(r.Key, location.size)
			}
			delete(l.bodies, r.Key)
		case luastate.OpRevision:
		}
	}
	l.revision = revision
}

func (l *Log) wakeRun() { wakeup.Send(l.wake) }

func (l *Log) Revision() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.revision
}

// PointersAndSizes returns copies of two maps: the hash for each pointer, and the size in bytes for each body's hash.
func (l *Log) PointersAndSizes() (pointers map[string]string, bodies map[string]int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	bodies = make(map[string]int, len(l.bodies))
	for hash, location := range l.bodies {
		bodies[hash] = location.size
	}
	return maps.Clone(l.pointers), bodies
}

// Body returns os.ErrNotExist for an unknown hash.
func (l *Log) Body(hash string) ([]byte, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	location, ok := l.bodies[hash]
	if !ok {
		return nil, fmt.Errorf("body %s in the state log: %w", hash, os.ErrNotExist)
	}
	return location.read(l.file)
}

func (location bodyLocation) read(f io.ReaderAt) ([]byte, error) {
	if location.memory != nil {
		return location.memory, nil
	}
	b := make([]byte, location.size)
	if _, err := f.ReadAt(b, location.offset); err != nil {
		return nil, fmt.Errorf("read %d bytes at offset %d of the state log: %w", location.size, location.offset, err)
	}
	return b, nil
}

// Condition returns the error that currently keeps pushes from being written to the file, or nil.
func (l *Log) Condition() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err
}

// Stat has the statistics of a log.
type Stat struct {
	// Revision is the revision of the newest push, even if that push is only in memory.
	Revision uint64
	// SizeBytes is the length of the file up to the end of the last complete push.
	SizeBytes int64
	// Failures counts attempts to write that failed, since Open.
	Failures uint64
}

func (l *Log) Stat() Stat {
	l.mu.Lock()
	defer l.mu.Unlock()
	return Stat{Revision: l.revision, SizeBytes: l.size, Failures: l.failures}
}

// Call Close only after Run has returned.
func (l *Log) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	var errs []error
	for _, f := range []*os.File{l.file, l.lock} {
		if f != nil {
			errs = append(errs, f.Close())
		}
	}
	l.file, l.lock = nil, nil
	l.appendingSuspended = true
	l.err = os.ErrClosed
	return errors.Join(errs...)
}

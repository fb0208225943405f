// Package manifests turns folders of YAML or JSON files into the same kind of snapshot that a cluster gives, and updates it while the files
// are edited. It applies only the defaults that the API server would.
//
// # Which files are read
//
// A file is read if it is directly in a folder and its name ends in .yaml, .yml or .json. Names that start with a dot are skipped,
// which excludes editors' temporary files. A file is not read while a program is writing it.
//
// The folder itself may be a symbolic link. A link inside it is followed only if its target is also inside, as in a mounted ConfigMap.
// Otherwise anyone who can write to the folder could make headgate read /etc/shadow and quote it in a message.
//
// # Invalid input
//
// An error is reported as a Fault with file, line and field, and earlier objects stay in service:
//   - An invalid object keeps its last good version.
//   - A file with a syntax error keeps all its previous objects, and so does one that is empty or cannot be read.
//   - A missing or unreadable folder keeps everything. To remove objects, remove their files.
//
// This also holds after a restart, because Config.StateDir has a copy of each file's served objects.
//
// Keeping the last good version must not bypass access control. For example, an edit adds a login to an Ingress, but also has a typo. The
// last good version has no login, so it must stop serving. To notice this, the package reads as much of an invalid manifest as it can. The
// result is called a draft, and any access control in it fails closed.
package manifests

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"headgate/gateway/snapshot"
	"headgate/internal/statefile"
	"headgate/internal/wakeup"
	"headgate/sync/source/folderwatch"
)

// Exceeding one of the limits is reported as a Fault.
const (
	// MaxFileBytes limits a file in a folder.
	MaxFileBytes   = 16 << 20
	maxObjectBytes = 3 << 20 // the API server's limit on the size of a request
	maxFiles       = 10_000  // in one folder

	defaultRescanInterval = 30 * time.Second
	// debounceDelay is how long a folder must be unchanged before it is read. An editor may save by unlinking and renaming, and the
	// moment in between must not count as a deletion.
	debounceDelay = 60 * time.Millisecond
	// maxDebounceWait is the longest time that a scan is delayed by debounceDelay, if the folder keeps changing.
	maxDebounceWait = 500 * time.Millisecond
)

// Config says what to read.
type Config struct {
	// Folders are read in this order, and at least one is required. If an object is defined twice, the first definition wins.
	Folders []string
	// StateDir stores when each object was first seen, and its last good version, across restarts. "" keeps both in memory only.
	StateDir string
	// RescanInterval is how often the folders are scanned without an event, for file systems that send none. 0 means 30 s.
	RescanInterval time.Duration
	// Logger receives problems with watching and reading the folders. It may be nil. Faults in files are not logged, but are part of the
	// snapshot.
	Logger *slog.Logger
}

// Source provides snapshots of the folders. It is safe for concurrent use.
type Source struct {
	config         Config
	log            *slog.Logger
	changed        chan struct{}      // has capacity 1, so that several changes merge into one signal
	rescanRequests chan chan struct{} // each call of Rescan sends a channel, which Run closes once all files are read completely
	latest         atomic.Pointer[snapshot.Snapshot]
	health         atomic.Pointer[Health]

	// Only Run and its savers use the fields below.
	folders        []*folder
	assembly       *assembly // nil before the first scan
	firstSeenTimes *firstSeen
	lastGoodStore  *lastGoodStore
	scanning       sync.Mutex // keeps the retry of a failed save from overlapping with a scan
}

// New validates the configuration and returns a Source. It reads nothing until Run is called.
func New(config Config) (*Source, error) {
	if len(config.Folders) == 0 {
		return nil, errors.New("no folder of manifests is named")
	}
	if config.RescanInterval <= 0 {
		config.RescanInterval = defaultRescanInterval
	}
	s := &Source{
		config: config, log: config.Logger, changed: make(chan struct{}, 1), rescanRequests: make(chan chan struct{}),
		lastGoodStore: openLastGood(config.StateDir),
	}
	s.health.Store(&Health{Healthy: true, Since: time.Now()})
	if s.log == nil {
		s.log = slog.New(slog.DiscardHandler)
	}
	for _, path := range config.Folders {
		absolute, err := filepath.Abs(path)
		if err != nil {
			return nil, fmt.Errorf("finding the folder %s: %w", path, err)
		}
		if slices.ContainsFunc(s.folders, func(f *folder) bool { return f.path == absolute }) {
			return nil, fmt.Errorf("the folder %s is named twice: name it once", path)
		}
		s.folders = append(s.folders, &folder{
			path: absolute, files: map[string]*file{}, lastGoodStore: s.lastGoodStore, checkWriter: writerByLease,
		})
	}
	if len(s.folders) > 1 {
		for _, f := range s.folders {
			f.prefix = f.path // Messages must then say which folder a file is in.
		}
	}
	return s, nil
}

// Read returns a snapshot of the folders, without watching them or writing anything. An object without a creationTimestamp gets its
// first-seen time from Config.StateDir, or else now. It returns an error if a folder or those times cannot be read.
func Read(config Config, now time.Time) (*snapshot.Snapshot, error) {
	s, err := New(config)
	if err != nil {
		return nil, err
	}
	s.firstSeenTimes, err = loadFirstSeen(config.StateDir)
	if err != nil {
		return nil, err
	}
	s.scan(now)
	for _, f := range s.folders {
		if f.fault != nil {
			return nil, errors.New(f.fault.Origin + ": " + f.fault.Message)
		}
	}
	return s.latest.Load(), nil
}

// Health reports whether all folders can be read. A mistake in a file is a Fault, and does not affect it.
type Health struct {
	Healthy bool
	Since   time.Time // when Healthy last changed
	// Reason names the folders that cannot be read, and says what to do. It is "" if all can be read. The objects of such folders stay in
	// service.
	Reason string
	// LastFault is when a scan last found something suspicious: a folder was unreadable, replaced or empty. FaultReason
	// says which of these it was. If many objects vanish soon afterwards, the daemon doubts the deletion, and keeps serving them.
	// Despite their names, the two fields are unrelated to the snapshot's Faults.
	LastFault   time.Time
	FaultReason string
	// Listed is when the last scan began.
	Listed time.Time
}

// Health returns the result of the last scan. Before the first scan, the source counts as healthy.
func (s *Source) Health() Health { return *s.health.Load() }

func (s *Source) updateHealth(previousReasons []string, now time.Time) {
	var reasons []string
	for i, f := range s.folders {
		if f.unreadableReason != "" {
			reasons = append(reasons, f.unreadableReason)
		}
		switch f.unreadableReason {
		case previousReasons[i]:
		case "":
			s.log.Info("the folder of manifests can be read again", "folder", f.path)
		default:
			s.log.Warn("a folder of manifests cannot be read", "reason", f.unreadableReason)
		}
	}
	last := s.Health()
	next := Health{
		Healthy: len(reasons) == 0, Since: now, Reason: strings.Join(reasons, "; "),
		LastFault: last.LastFault, FaultReason: last.FaultReason, Listed: now,
	}
	if last.Healthy == next.Healthy {
		next.Since = last.Since
	}
	for _, f := range s.folders {
		if f.suspicion != "" {
			next.LastFault = now
			next.FaultReason = f.suspicion
		}
	}
	s.health.Store(&next)
}

// Changed returns a channel that receives a value when the snapshot has changed.
func (s *Source) Changed() <-chan struct{} { return s.changed }

// Snapshot returns the objects in the folders, never nil. The second result is false until each folder has been read once; such a
// snapshot must not be served.
func (s *Source) Snapshot() (*snapshot.Snapshot, bool) {
	if latest := s.latest.Load(); latest != nil {
		return latest, true
	}
	return &snapshot.Snapshot{}, false
}

// Run watches the folders until ctx ends, and then returns nil. File system errors never stop it. Call it at most once.
func (s *Source) Run(ctx context.Context) error {
	s.firstSeenTimes = resumeFirstSeen(s.config.StateDir, s.log)
	s.lastGoodStore.enableWrites()
	var firstSeenSaver, lastGoodSaver statefile.Saver
	firstSeenSaver.OnFailure = func(err error) {
		s.log.Error("first-seen times are not saved: after a restart, objects may count as new", "err", err)
	}
	lastGoodSaver.OnFailure = func(err error) {
		s.log.Error("good versions of manifests are not saved: after a restart, objects with an error will not be served", "err", err)
	}
	defer firstSeenSaver.Start(ctx)()
	defer lastGoodSaver.Start(ctx)()
	watch := folderwatch.Start(folderwatch.Config{Quiet: debounceDelay, MaxWait: maxDebounceWait, Logger: s.log})
	defer watch.Close()
	for _, f := range s.folders {
		f.watch = watch
	}
	var pendingRescans []chan struct{} // one channel for each call of Rescan that has not returned
	for {
		// Follow the paths before scanning, so that no change in between is missed.
		watch.Follow(s.paths())
		s.scanning.Lock()
		s.scan(time.Now())
		s.scanning.Unlock()
		hasNewWatch := watch.Follow(s.paths()) // Also watch the targets of links that the scan has found.
		firstSeenSaver.WriteNow(s.saveFirstSeenTimes)
		lastGoodSaver.WriteNow(s.saveLastGood)
		// Let the pending calls of Rescan return, unless a file may be incomplete. A folder with such a file has asked for another scan.
		hasIncompleteFile := slices.ContainsFunc(s.folders, func(f *folder) bool { return f.rescanAfter > 0 })
		if !hasIncompleteFile {
			for _, scanned := range pendingRescans {
				close(scanned)
			}
			pendingRescans = nil
		}
		delay := s.nextScanDelay()
		if hasNewWatch { // What has changed between the scan and the new watch causes no event.
			delay = min(delay, maxDebounceWait)
		}
		s.trustListedStamps(false)
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(delay):
			continue
		case scanned := <-s.rescanRequests:
			pendingRescans = append(pendingRescans, scanned)
		case <-watch.Changed():
			s.trustListedStamps(len(pendingRescans) == 0)
		}
		if !watch.Settle(ctx) {
			return nil
		}
	}
}

func (s *Source) trustListedStamps(trust bool) {
	for _, f := range s.folders {
		f.trustsListedStamps = trust
	}
}

// Rescan waits until the snapshot includes everything that was written before the call, including files that are still being written.
// It returns ctx's error if ctx ends first.
func (s *Source) Rescan(ctx context.Context) error {
	scanned := make(chan struct{})
	select {
	case s.rescanRequests <- scanned:
	case <-ctx.Done(): // The select below returns the error.
	}
	select {
	case <-scanned:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// paths returns the paths to watch: the folders, and their symbolic links, whose targets may be in subfolders.
func (s *Source) paths() []string {
	var paths []string
	for _, f := range s.folders {
		paths = append(paths, f.path)
		paths = append(paths, f.links...)
	}
	return paths
}

func (s *Source) nextScanDelay() time.Duration {
	wait := s.config.RescanInterval
	for _, f := range s.folders {
		if f.rescanAfter > 0 {
			wait = min(wait, f.rescanAfter)
		}
	}
	return wait
}

func (s *Source) saveFirstSeenTimes() error {
	s.scanning.Lock()
	defer s.scanning.Unlock()
	return s.firstSeenTimes.save()
}

func (s *Source) saveLastGood() error {
	s.scanning.Lock()
	defer s.scanning.Unlock()
	return s.lastGoodStore.save(s.folders)
}

func (s *Source) scan(now time.Time) {
	allFoldersRead := true
	previousReasons := make([]string, len(s.folders))
	for i, f := range s.folders {
		previousReasons[i] = f.unreadableReason
		f.scan(now)
		allFoldersRead = allFoldersRead && f.everRead
	}
	s.updateHealth(previousReasons, now)
	next := s.assemble(now)
	if !allFoldersRead { // A snapshot that lacks a whole folder must not be published.
		return
	}
	if before := s.latest.Load(); before != nil && sameSnapshot(before, next) {
		return
	}
	s.latest.Store(next)
	wakeup.Send(s.changed)
}

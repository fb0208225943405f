// Package manifests turns folders of YAML or JSON files into the same snapshot that a cluster would give, and keeps it
// equal to the folders while they are edited. It decides nothing and defaults only what the API server would. It is run
// by cmd; the loop reads Snapshot after Changed.
//
// # What is read
//
// Files directly in a folder (no subfolders) whose names end in .yaml, .yml or .json and do not begin with a dot, so that
// editors' temporary files stay out. A symbolic link is followed while its target lies inside the folder, as in a mounted
// ConfigMap; one that leads out of it is a Fault: who may write into the folder must not make headgate read, say,
// /etc/shadow and quote from it in a message. The folder itself may be a link. A file is not read while a program writes it.
//
// # What happens to bad input
//
// A mistake costs itself only and is reported as a Fault with file, line and field. What was good before stays: a file that
// is not YAML keeps all its objects, an object with an unknown field or a missing one keeps its last good version, a
// folder that vanishes or cannot be read keeps everything (to remove objects, remove their files). So it is after a
// restart: Config.StateDir has a copy of what each file stands for (lastGood). What a manifest with a mistake protects is read all the
// same, and stays closed (draft).
package manifests

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"headgate/gateway/snapshot"
	"headgate/internal/wakeup"
	"headgate/sync/source/folderwatch"
)

// Limits of one source. What exceeds them is a Fault.
const (
	maxFileBytes   = 16 << 20
	maxObjectBytes = 3 << 20 // the API server's own limit of a request
	maxFiles       = 10_000  // in one folder

	defaultRescan = 30 * time.Second
	// quiet is how long a folder must be unchanged before it is read. An editor's save is several events, and the moment between its unlink
	// and its rename must not count as a removal.
	quiet = 60 * time.Millisecond
	// settleTimeout bounds that wait.
	settleTimeout = 500 * time.Millisecond
)

// Config says what to read.
type Config struct {
	// Folders are read in this order; of two definitions of one object, the first folder's counts. At least one.
	Folders []string
	// StateDir is where first-seen times (firstSeenFile) and good versions (lastGoodFolder) are kept over restarts; "" keeps them in
	// memory only.
	StateDir string
	// Rescan is the interval of looks at the folders without an event, for file systems that send none; 0 means 30 s.
	Rescan time.Duration
	// Logger gets what concerns the watching itself and the folders; Faults are part of the snapshot and not logged here.
	// nil discards.
	Logger *slog.Logger
}

// Source is the snapshot of the folders. Its methods may be called from any goroutine.
type Source struct {
	config  Config
	log     *slog.Logger
	changed chan struct{}      // capacity 1: a signal, not a queue
	rescans chan chan struct{} // unbuffered; Run closes what it gets after its next look that leaves nothing for later
	latest  atomic.Pointer[snapshot.Snapshot]
	health  atomic.Pointer[Health]

	// The rest belongs to the goroutine of Run.
	folders []*folder
	seen    *firstSeen
	unsaved bool // seen could not be saved
	good    *lastGood
}

// New makes a Source; it reads nothing before Run. An error means a Config that cannot work.
func New(config Config) (*Source, error) {
	if len(config.Folders) == 0 {
		return nil, errors.New("no folder of manifests is named")
	}
	if config.Rescan <= 0 {
		config.Rescan = defaultRescan
	}
	s := &Source{config: config, log: config.Logger, changed: make(chan struct{}, 1), rescans: make(chan chan struct{}), good: openLastGood(config.StateDir)}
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
		s.folders = append(s.folders, &folder{path: absolute, files: map[string]*file{}, good: s.good, lease: writerByLease})
	}
	if len(s.folders) > 1 {
		for _, f := range s.folders {
			f.prefix = f.path
		}
	}
	return s, nil
}

// Read makes a snapshot of the folders once, without watching. An object without a creationTimestamp counts as created
// now, unless Config.StateDir knows better; nothing is written. An error means that a folder cannot be read.
func Read(config Config, now time.Time) (*snapshot.Snapshot, error) {
	s, err := New(config)
	if err != nil {
		return nil, err
	}
	s.seen, err = loadFirstSeen(config.StateDir)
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
	Since   time.Time // of the present Healthy
	// Reason names the folders that cannot be read, and what to do; "" when there is none. Their objects stay.
	Reason string
	// Troubled is when a folder was last unreadable, replaced or empty, or a file was, and Trouble says which. Objects that vanish soon
	// afterwards may not really be gone.
	Troubled time.Time
	Trouble  string
	// Listed is when the last look at the folders began.
	Listed time.Time
}

// Health is what the last look at the folders found. Before the first look it is healthy.
func (s *Source) Health() Health { return *s.health.Load() }

// judge updates Health, and logs each folder whose fault is new.
func (s *Source) judge(before []string, now time.Time) {
	var reasons []string
	for i, f := range s.folders {
		if f.reason != "" {
			reasons = append(reasons, f.reason)
		}
		switch f.reason {
		case before[i]:
		case "":
			s.log.Info("the folder of manifests can be read again", "folder", f.path)
		default:
			s.log.Warn("a folder of manifests cannot be read", "reason", f.reason)
		}
	}
	last := s.Health()
	next := Health{
		Healthy: len(reasons) == 0, Since: now, Reason: strings.Join(reasons, "; "),
		Troubled: last.Troubled, Trouble: last.Trouble, Listed: now,
	}
	if last.Healthy == next.Healthy {
		next.Since = last.Since
	}
	for _, f := range s.folders {
		if f.doubt != "" {
			next.Troubled = now
			next.Trouble = f.doubt
		}
	}
	s.health.Store(&next)
}

// Changed gets a value after Snapshot began to return something else.
func (s *Source) Changed() <-chan struct{} { return s.changed }

// Snapshot is what the folders hold. It is complete once each folder was read; before that it must not be served.
// The result is never nil.
func (s *Source) Snapshot() (*snapshot.Snapshot, bool) {
	if latest := s.latest.Load(); latest != nil {
		return latest, true
	}
	return &snapshot.Snapshot{}, false
}

// Run watches until ctx ends, and returns nil then: nothing that it meets on disk ends it. It must run at most once.
func (s *Source) Run(ctx context.Context) error {
	s.seen = resumeFirstSeen(s.config.StateDir, s.log)
	s.good.resume(s.log)
	w := folderwatch.Start(folderwatch.Config{Quiet: quiet, MaxWait: settleTimeout, Logger: s.log})
	defer w.Close()
	for _, f := range s.folders {
		f.watch = w
	}
	var waiting []chan struct{} // of Rescan
	for {
		// The watch is set before the look, so that a change in between sends an event.
		w.Follow(s.paths())
		s.scan(time.Now())
		w.Follow(s.paths()) // the targets of new links
		s.saveSeen()
		s.good.save(s.folders)
		if !slices.ContainsFunc(s.folders, func(f *folder) bool { return f.due > 0 }) {
			for _, scanned := range waiting {
				close(scanned)
			}
			waiting = nil
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(s.nextLook()):
			continue
		case scanned := <-s.rescans:
			waiting = append(waiting, scanned)
		case <-w.Changed():
		}
		if !w.Settle(ctx) {
			return nil
		}
	}
}

// Rescan returns once Snapshot has all that was written to the folders before the call, or with the error of ctx. It waits
// for files that are still being written.
func (s *Source) Rescan(ctx context.Context) error {
	scanned := make(chan struct{})
	select {
	case s.rescans <- scanned:
	case <-ctx.Done():
	}
	select {
	case <-scanned:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// paths lists what is watched. The target of a link may lie in a subfolder.
func (s *Source) paths() []string {
	var paths []string
	for _, f := range s.folders {
		paths = append(append(paths, f.path), f.links...)
	}
	return paths
}

// nextLook is how long to wait for an event.
func (s *Source) nextLook() time.Duration {
	wait := s.config.Rescan
	for _, f := range s.folders {
		if f.due > 0 {
			wait = min(wait, f.due)
		}
	}
	return wait
}

// saveSeen is tried again with each look; that it fails is reported once.
func (s *Source) saveSeen() {
	err := s.seen.save()
	if err != nil && !s.unsaved {
		s.log.Error("first-seen times are not saved: after a restart, objects may count as new", "err", err)
	}
	s.unsaved = err != nil
}

// scan looks at all folders and publishes what is different.
func (s *Source) scan(now time.Time) {
	complete := true
	before := make([]string, len(s.folders))
	for i, f := range s.folders {
		before[i] = f.reason
		f.scan(now)
		complete = complete && f.read
	}
	s.judge(before, now)
	next := s.assemble(now)
	if !complete {
		return
	}
	if before := s.latest.Load(); before != nil && same(before, next) {
		return
	}
	s.latest.Store(next)
	wakeup.Send(s.changed)
}

// assemble joins the files into one snapshot: of two definitions, the first by folder and file name is served, and the second is its draft.
func (s *Source) assemble(now time.Time) *snapshot.Snapshot {
	next := &snapshot.Snapshot{}
	owners := map[identity]string{}
	byKind := map[string]map[snapshot.Key]snapshot.Object{}
	add := func(o *object) {
		owners[o.id] = o.meta().Origin
		if o.meta().Created.IsZero() {
			o.meta().Created = s.seen.time(o.id, now)
		}
		if byKind[o.id.kind] == nil {
			byKind[o.id.kind] = map[snapshot.Key]snapshot.Object{}
		}
		byKind[o.id.kind][o.id.key] = o.value
	}
	var ignored kindCount
	drafts := draftSet{}
	for _, f := range s.folders {
		if f.fault != nil {
			next.Faults = append(next.Faults, *f.fault)
		}
		next.Faults = append(next.Faults, f.misnamed...)
		for _, one := range f.sorted() {
			next.Faults = append(next.Faults, one.faults...)
			if one.waiting != nil {
				next.Faults = append(next.Faults, *one.waiting)
			}
			ignored.add(one.ignored)
			for _, d := range one.drafts {
				drafts.add(d)
			}
			for _, o := range one.objects {
				if owner, taken := owners[o.id]; taken {
					next.Faults = append(next.Faults, o.duplicateOf(owner))
					drafts.add(o.asDraftOf(byKind[o.id.kind][o.id.key]))
					continue
				}
				add(o)
			}
		}
	}
	for id, d := range drafts {
		if joined := d.join(byKind[id.kind][id.key]); joined != nil {
			add(&object{id: id, value: joined})
		} else {
			delete(byKind[id.kind], id.key)
		}
	}
	s.seen.forget(now, func(id identity) bool { _, ok := owners[id]; return ok })
	if fault := ignored.fault(); fault != nil {
		next.Faults = append(next.Faults, *fault)
	}
	for _, k := range snapshot.Kinds() {
		k.Patch(next, byKind[k.Name])
	}
	return next
}

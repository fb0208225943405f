// Package relayproc is the part of the daemon that configures the stream process.
//
// A Supervisor builds the relay.Table from the daemon's model, and syncs it regularly. A "sync" stores the table in a file, and then sends
// it to the process.
//
// Usually systemd runs the stream process. In managed mode, the Supervisor starts the process itself.
package relayproc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"reflect"
	"slices"
	"sync"
	"time"

	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/statefile"
	"headgate/internal/tick"
	"headgate/internal/wakeup"
	"headgate/sync/stream/relay"
)

const (
	// maxApplyWait is how long Apply waits for the stream process. A hanging process must not delay changes to the HTTP proxy.
	maxApplyWait = 5 * time.Second
	// toleratedFailures is the number of consecutive failed syncs that are not reported, because the process may just be restarting.
	toleratedFailures = 2
)

// Config says where the files of the stream process are, and who starts it.
type Config struct {
	// Dir holds the sockets of the process. File stores the table, so that the process can start without the daemon.
	Dir, File string
	AccessLog func() string
	// Managed makes the daemon start the process itself. It is nil if systemd runs the process.
	Managed *Managed
	Log     *slog.Logger
}

// Supervisor keeps the stream process in sync with the desired table. It is safe for concurrent use.
type Supervisor struct {
	cfg           Config
	wake, changed chan struct{}

	mu           sync.Mutex    // guards the next six fields
	startupTable *desiredTable // the table as it was read from the file at startup; nil after the first Apply
	desired      *desiredTable
	streamErrors map[relay.Key]string // why each failing stream is not served
	failures     int                  // consecutive failed syncs
	acked        *desiredTable        // the table that the process confirmed in the last sync; nil if that sync failed
	err          error

	// Only the goroutine of Run uses the fields below.
	lastAttempted *desiredTable // the table that was last sent, successfully or not
	stored        *desiredTable // the table that the file has
	storeFailed   bool
	settledEmpty  *desiredTable // an empty table that need not be sent again, because neither the process nor the file has streams
}

type desiredTable struct {
	requested        relay.Table // the table as it was built or read
	dropped          []relay.Key // the streams of requested that are left out, because their namespace is over its quota
	relay.Table                  // the table to serve: requested without the dropped streams
	encoded          []byte
	hash             string
	fromDisk         bool          // read from the file at startup, rather than built from the model
	firstAttemptDone chan struct{} // closed after the first attempt to send this table
}

func newDesiredTable(t relay.Table) *desiredTable {
	d := &desiredTable{requested: t, firstAttemptDone: make(chan struct{})}
	d.Table, d.dropped = applyNamespaceQuotas(t)
	d.encoded, _ = json.Marshal(d.Table) // these types always marshal
	d.hash = relay.Hash(d.encoded)
	return d
}

// New returns a Supervisor. Until the first Apply, its desired table is the table stored in c.File.
func New(c Config) *Supervisor {
	supervisor := &Supervisor{cfg: c, wake: make(chan struct{}, 1), changed: make(chan struct{}, 1)}
	if t, _ := statefile.Read(c.File, statefile.JSON[*relay.Table]); t != nil { // the next Apply replaces a damaged file
		supervisor.desired = newDesiredTable(*t)
		supervisor.stored = supervisor.desired
		supervisor.startupTable = supervisor.desired
		supervisor.desired.fromDisk = true
	}
	return supervisor
}

// Changed signals that the result of Problems has changed.
func (supervisor *Supervisor) Changed() <-chan struct{} { return supervisor.changed }

// Apply makes the streams of m the desired table, and waits until the process serves them. If the process does not respond, Apply
// returns anyway, and Run sends the table later.
func (supervisor *Supervisor) Apply(ctx context.Context, m *model.Model) {
	t := relay.TableOf(m)
	if slices.ContainsFunc(t.Streams, func(s relay.Stream) bool { return s.AccessLog }) {
		t.AccessLog = supervisor.cfg.AccessLog()
	}
	supervisor.mu.Lock()
	supervisor.startupTable = nil
	previous := supervisor.desired
	var previousTable relay.Table
	if previous != nil {
		previousTable = previous.Table
	}
	addTLS(&t, m, previousTable)
	isFirstApply := previous == nil || previous.fromDisk
	// Compare before encoding, which costs more. DeepEqual is fast here, because it recognizes unchanged slices by their pointers.
	if isFirstApply || !reflect.DeepEqual(previous.requested, t) {
		supervisor.desired = newDesiredTable(t)
		wakeup.Send(supervisor.wake)
	}
	firstAttemptDone := supervisor.desired.firstAttemptDone
	lastSyncSucceeded := supervisor.failures == 0
	supervisor.mu.Unlock()
	// Do not wait for a process whose last sync has failed.
	if lastSyncSucceeded {
		select {
		case <-firstAttemptDone:
		case <-ctx.Done():
		case <-time.After(maxApplyWait):
		}
	}
}

func (supervisor *Supervisor) Run(ctx context.Context) error {
	for {
		supervisor.syncOnce(ctx)
		select {
		case <-ctx.Done():
			supervisor.cfg.Managed.onDaemonExit(context.WithoutCancel(ctx), supervisor.cfg.Dir)
			return nil
		case <-supervisor.wake:
		case <-tick.After(time.Second):
		}
	}
}

func (supervisor *Supervisor) syncOnce(ctx context.Context) {
	supervisor.mu.Lock()
	want := supervisor.desired
	supervisor.mu.Unlock()
	if want == nil {
		return
	}
	supervisor.store(want) // store first, so that a restarting process does not load an older table
	status, err := supervisor.send(ctx, want)
	if ctx.Err() == nil {
		supervisor.recordResult(want, status, err)
	}
	if supervisor.lastAttempted != want {
		supervisor.lastAttempted = want
		close(want.firstAttemptDone)
	}
}

// For an empty table no process is needed, so errors are ignored.
func (supervisor *Supervisor) send(ctx context.Context, want *desiredTable) (relay.Status, error) {
	if supervisor.settledEmpty == want {
		return relay.Status{}, nil
	}
	// If this table was sent before, or comes from the file, the process may already have it. So ask the process first.
	if supervisor.lastAttempted == want || want.fromDisk {
		if status, err := relay.FetchStatus(ctx, supervisor.cfg.Dir); err == nil {
			runningHash := status.Table
			// A table that the process already serves is at least as new as the file, so the table from the file must not replace it.
			keepRunningTable := want.fromDisk && runningHash != ""
			if runningHash == want.hash || keepRunningTable {
				return status, nil
			}
		}
	}
	supervisor.cfg.Managed.createAccessLog(want.AccessLog)
	status, err := relay.Load(ctx, supervisor.cfg.Dir, want.encoded)
	isNotRunning := err != nil && relay.IsNotListening(err)
	if want.Empty() {
		processHasNoStreams := err == nil || isNotRunning
		fileHasNoStreams := supervisor.stored == want
		if processHasNoStreams && fileHasNoStreams {
			supervisor.settledEmpty = want
		}
		return status, nil
	}
	mustStartProcess := isNotRunning && supervisor.cfg.Managed != nil
	if !mustStartProcess {
		return status, err
	}
	if err := supervisor.cfg.Managed.start(ctx, supervisor.cfg.Dir); err != nil {
		return status, err
	}
	return relay.Load(ctx, supervisor.cfg.Dir, want.encoded)
}

func (supervisor *Supervisor) store(want *desiredTable) {
	if supervisor.stored == want {
		return
	}
	var err error
	if !want.Empty() {
		err = statefile.Write(supervisor.cfg.File, want.encoded, 0o640)
	} else if _, statErr := os.Lstat(supervisor.cfg.File); !errors.Is(statErr, os.ErrNotExist) {
		err = os.Remove(supervisor.cfg.File)
	}
	if err == nil {
		supervisor.stored = want
	} else if !supervisor.storeFailed {
		supervisor.cfg.Log.Error("streams not stored: a start without the daemon would serve older ones", "err", err)
	}
	supervisor.storeFailed = err != nil
}

func (supervisor *Supervisor) recordResult(want *desiredTable, status relay.Status, err error) {
	supervisor.mu.Lock()
	defer supervisor.mu.Unlock()
	supervisor.err = err
	if err == nil {
		supervisor.failures = 0
		supervisor.acked = want
	} else {
		supervisor.failures++
		supervisor.acked = nil
		if supervisor.failures <= toleratedFailures {
			return
		}
		if supervisor.failures == toleratedFailures+1 { // log only once per outage
			supervisor.cfg.Log.Error("the stream process does not answer", "err", err)
		}
	}
	if streamErrors := collectStreamErrors(want, status, err); !maps.Equal(streamErrors, supervisor.streamErrors) {
		supervisor.streamErrors = streamErrors
		wakeup.Send(supervisor.changed)
	}
}

func collectStreamErrors(want *desiredTable, status relay.Status, syncErr error) map[relay.Key]string {
	streamErrors := map[relay.Key]string{}
	if syncErr != nil {
		for _, s := range want.Streams {
			streamErrors[s.Key] = "the stream process does not answer; run 'headgate doctor' there"
		}
	}
	for _, s := range status.Streams {
		if s.Error != "" {
			streamErrors[s.Key] = s.Error
		}
	}
	for _, key := range want.dropped {
		streamErrors[key] = fmt.Sprintf("the streams of namespace %s have too many endpoints, source ranges, hostnames and certificates (the "+
			"limit is %d entries in total; each stream counts as %d entries, and every %d bytes of hostnames and certificates count as 1); "+
			"remove some",
			key.Namespace, maxEntries, entriesPerStream, bytesPerEntry)
	}
	return streamErrors
}

// Condition says whether the stream process serves the desired table.
type Condition struct {
	Needed bool
	// Table is the hash of the desired table. Current is true if the process had that table at the last sync, or if no process is needed.
	Table   string
	Current bool
	Err     error
}

// Condition returns the result of the last sync. A sync runs every second.
func (supervisor *Supervisor) Condition() Condition {
	supervisor.mu.Lock()
	defer supervisor.mu.Unlock()
	if supervisor.desired == nil {
		return Condition{Current: true}
	}
	return Condition{
		Needed: !supervisor.desired.Empty(), Table: supervisor.desired.hash, Current: supervisor.acked == supervisor.desired, Err: supervisor.err,
	}
}

func (supervisor *Supervisor) Problems(s *snapshot.Snapshot) []problem.Problem {
	supervisor.mu.Lock()
	defer supervisor.mu.Unlock()
	var problems []problem.Problem
	for key, reason := range supervisor.streamErrors {
		problems = append(problems, problem.Problem{
			Effect: problem.LeftOut,
			Object: objectOf(key, s), Reason: problem.StreamNotServed,
			Message: fmt.Sprintf("%s is not served on this edge host: %s", key.Place(), reason),
		})
	}
	return problems
}

// objectOf looks up the Kubernetes object that defines a stream, because an Event about the object needs its UID.
func objectOf(key relay.Key, s *snapshot.Snapshot) problem.Object {
	for _, kind := range snapshot.Kinds() {
		if o := kind.Find(s, snapshot.Key{Namespace: key.Namespace, Name: key.Name}); kind.Name == key.Kind && o != nil {
			return problem.ObjectOf(key.Kind, o.Metadata())
		}
	}
	return problem.Object{Kind: key.Kind, Namespace: key.Namespace, Name: key.Name}
}

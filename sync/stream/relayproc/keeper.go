// Package relayproc keeps the stream process (sync/stream/relay) equal to the model: it sends and stores the table, reports the streams
// that are not served, and in managed mode starts the process. The daemon runs it.
package relayproc

import (
	"cmp"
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
	// maxApplyWait is how long a pass waits for the process; one that hangs must not hold up the proxy's changes.
	maxApplyWait = 5 * time.Second
	// toleratedFailures are looks in a row that may fail before that is reported: the process may be restarting.
	toleratedFailures = 2
)

// Config says where the process and its files are.
type Config struct {
	// Dir holds its sockets. File keeps the table for a start without the daemon.
	Dir, File string
	// AccessLog returns relay.Table.AccessLog.
	AccessLog func() string
	// Managed is nil if systemd runs the process.
	Managed *Managed
	Log     *slog.Logger
}

// Keeper is safe for concurrent use.
type Keeper struct {
	cfg           Config
	wake, changed chan struct{} // capacity 1: one pending signal is enough

	mu       sync.Mutex // guards the six below
	original *desired   // the table from the file, until the first Apply
	want     *desired
	troubles map[relay.Key]string
	failures int
	acked    *desired // by the last look; nil if that has failed
	err      error    // of the last look

	// These belong to Run.
	sent, stored *desired
	storeFailed  bool
	emptied      *desired // has no streams, and the process knows that or does not run
}

// desired is one version of the table.
type desired struct {
	relay.Table
	asked    relay.Table // with the dropped streams
	encoded  []byte
	hash     string
	fromDisk bool
	dropped  []relay.Key   // for lack of room
	tried    chan struct{} // closed once the process was asked to serve it
}

func desire(t relay.Table) *desired {
	d := &desired{asked: t, tried: make(chan struct{})}
	d.Table, d.dropped = withinShares(t)
	d.encoded, _ = json.Marshal(d.Table) // none of its types can fail
	d.hash = relay.Hash(d.encoded)
	return d
}

// New returns a Keeper that wants the stored table until Apply is called.
func New(c Config) *Keeper {
	k := &Keeper{cfg: c, wake: make(chan struct{}, 1), changed: make(chan struct{}, 1)}
	if t, _ := statefile.Read(c.File, statefile.JSON[*relay.Table]); t != nil { // the next Apply replaces a damaged file
		k.want = desire(*t)
		k.stored = k.want
		k.original = k.want
		k.want.fromDisk = true
	}
	return k
}

// Changed signals that Problems has changed.
func (k *Keeper) Changed() <-chan struct{} { return k.changed }

// Apply returns once the process serves the streams of m, unless it does not answer; then it gets them later.
func (k *Keeper) Apply(ctx context.Context, m *model.Model) {
	t := relay.TableOf(m)
	if slices.ContainsFunc(t.Streams, func(s relay.Stream) bool { return s.AccessLog }) {
		t.AccessLog = k.cfg.AccessLog()
	}
	k.mu.Lock()
	k.original = nil
	before := cmp.Or(k.want, &desired{fromDisk: true})
	addTLS(&t, m, before.Table)
	if before.fromDisk || !reflect.DeepEqual(before.asked, t) { // cheaper than encoding: unchanged names and keys are the same slices
		k.want = desire(t)
		wakeup.Send(k.wake)
	}
	tried := k.want.tried
	answers := k.failures == 0
	k.mu.Unlock()
	if answers {
		select {
		case <-tried:
		case <-ctx.Done():
		case <-time.After(maxApplyWait):
		}
	}
}

// Run looks after the process until ctx ends.
func (k *Keeper) Run(ctx context.Context) error {
	for {
		k.look(ctx)
		select {
		case <-ctx.Done():
			k.cfg.Managed.leave(context.WithoutCancel(ctx), k.cfg.Dir)
			return nil
		case <-k.wake:
		case <-tick.After(time.Second):
		}
	}
}

func (k *Keeper) look(ctx context.Context) {
	k.mu.Lock()
	want := k.want
	k.mu.Unlock()
	if want == nil {
		return
	}
	k.store(want) // first, so that a process that restarts does not serve an older one
	status, err := k.send(ctx, want)
	if ctx.Err() == nil {
		k.note(want, status, err)
	}
	if k.sent != want {
		k.sent = want
		close(want.tried)
	}
}

func (k *Keeper) send(ctx context.Context, want *desired) (relay.Status, error) {
	if k.emptied == want {
		return relay.Status{}, nil
	}
	if k.sent == want || want.fromDisk {
		// What a running process has is never older than the file.
		if status, err := relay.Ask(ctx, k.cfg.Dir); err == nil && (status.Table == want.hash || want.fromDisk && status.Table != "") {
			return status, nil
		}
	}
	k.cfg.Managed.prepareLog(want.AccessLog)
	status, err := relay.Load(ctx, k.cfg.Dir, want.encoded)
	switch {
	case want.Empty() && k.stored == want && (err == nil || relay.Absent(err)):
		k.emptied = want
		return status, nil
	case err == nil || want.Empty():
		return status, nil
	case k.cfg.Managed == nil || !relay.Absent(err):
		return status, err
	}
	if err := k.cfg.Managed.start(ctx, k.cfg.Dir); err != nil {
		return status, err
	}
	return relay.Load(ctx, k.cfg.Dir, want.encoded)
}

// store writes the table. Without streams there is no file.
func (k *Keeper) store(want *desired) {
	if k.stored == want {
		return
	}
	var err error
	if !want.Empty() {
		err = statefile.Write(k.cfg.File, want.encoded, 0o640)
	} else if _, missing := os.Lstat(k.cfg.File); !errors.Is(missing, os.ErrNotExist) {
		err = os.Remove(k.cfg.File)
	}
	if err == nil {
		k.stored = want
	} else if !k.storeFailed {
		k.cfg.Log.Error("streams not stored: a start without the daemon would serve older ones", "err", err)
	}
	k.storeFailed = err != nil
}

func (k *Keeper) note(want *desired, status relay.Status, err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	troubles := map[relay.Key]string{}
	k.acked = nil
	k.err = err
	if k.failures++; err == nil {
		k.failures = 0
		k.acked = want
	} else if k.failures <= toleratedFailures {
		return
	}
	if k.failures == toleratedFailures+1 {
		k.cfg.Log.Error("the stream process does not answer", "err", err)
	}
	if err != nil {
		for _, s := range want.Streams {
			troubles[s.Key] = "the stream process does not answer; run 'headgate doctor' there"
		}
	}
	for _, s := range status.Streams {
		if s.Error != "" {
			troubles[s.Key] = s.Error
		}
	}
	for _, key := range want.dropped {
		troubles[key] = fmt.Sprintf("the streams of namespace %s have too many endpoints, source ranges, host names and certificates "+
			"(together at most %d, where a stream counts as %d, and %d bytes of the last two as 1); remove some",
			key.Namespace, maxEntries, streamEntries, entryBytes)
	}
	if !maps.Equal(troubles, k.troubles) {
		k.troubles = troubles
		wakeup.Send(k.changed)
	}
}

// Condition compares the process with what is wanted.
type Condition struct {
	// Needed reports that there are streams for the process.
	Needed bool
	// Table is the hash of the wanted table, and Current reports that the process had it at the last look, or is not needed.
	Table   string
	Current bool
	// Err is why the last look has failed.
	Err error
}

// Condition is that of the last look, which is at most a second old.
func (k *Keeper) Condition() Condition {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.want == nil {
		return Condition{Current: true}
	}
	return Condition{Needed: !k.want.Empty(), Table: k.want.hash, Current: k.acked == k.want, Err: k.err}
}

// Problems are the streams that this host does not serve.
func (k *Keeper) Problems(s *snapshot.Snapshot) []problem.Problem {
	k.mu.Lock()
	defer k.mu.Unlock()
	var problems []problem.Problem
	for key, why := range k.troubles {
		problems = append(problems, problem.Problem{
			Effect: problem.LeftOut,
			Object: objectOf(key, s), Reason: problem.StreamNotServed, Message: fmt.Sprintf("%s is not served on this edge host: %s", key.Place(), why),
		})
	}
	return problems
}

// objectOf finds the UID that Events need.
func objectOf(key relay.Key, s *snapshot.Snapshot) problem.Object {
	for _, kind := range snapshot.Kinds() {
		if o := kind.Find(s, snapshot.Key{Namespace: key.Namespace, Name: key.Name}); kind.Name == key.Kind && o != nil {
			return problem.ObjectOf(key.Kind, o.Metadata())
		}
	}
	return problem.Object{Kind: key.Kind, Namespace: key.Namespace, Name: key.Name}
}

package home

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"sync"
	"sync/atomic"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
	"headgate/group"
	"headgate/internal/shallow"
	"headgate/internal/statefile"
	"headgate/sync/source/layers"
)

// The files of this package are private, because they contain Secrets.
const (
	fileMode   = 0o600
	folderMode = 0o750
)

type layer struct {
	*layers.Notifier
	file    string
	log     *slog.Logger
	current *group.Replicated[handover]
	// base is the latest snapshot without the handover applied. It is nil while the handover is empty.
	base atomic.Pointer[snapshot.Snapshot]

	mu      sync.Mutex                    // guards patched
	patched map[claim.Key]snapshot.Object // the modified objects from the last call of Over
}

func newLayer(file string, log *slog.Logger) *layer {
	l := &layer{Notifier: layers.NewNotifier(), file: file, log: log}
	l.current = group.NewReplicated(group.ReplicatedConfig[handover]{Merge: newerHandover, Save: l.writeHandover, OnChange: l.Notify})
	return l
}

// load runs before the daemon first configures the proxy.
func (l *layer) load(context.Context) error {
	stored, err := statefile.Load(l.file, statefile.JSON[handover])
	if err != nil {
		l.log.Warn("the cookie keys from the previous primary cluster are lost, unless another host of the group has them", "err", err)
		return nil
	}
	l.current.Restore(&stored)
	l.Notify()
	return nil
}

func newerHandover(own, received *handover) *handover {
	if received.Number > own.Number {
		return received
	}
	return own
}

func (l *layer) save() error {
	if base := l.base.Load(); base != nil {
		l.current.Update(func(current *handover) *handover { return current.withoutFinished(base) })
	}
	return l.current.Flush() // Flush repeats a write that has failed.
}

func (l *layer) writeHandover(current *handover) error {
	text, err := json.Marshal(current)
	if err == nil {
		err = writePrivate(l.file, text)
	}
	if err != nil {
		return fmt.Errorf("the addresses and keys from the previous primary cluster cannot be saved: %w", err)
	}
	return nil
}

func writePrivate(path string, text []byte) error {
	if err := os.MkdirAll(filepath.Dir(path), folderMode); err != nil {
		return err
	}
	return statefile.WriteExact(path, text, fileMode)
}

// An empty handover has no entries to drop, so the snapshot is then not kept.
func (l *layer) Track(base *snapshot.Snapshot, _ uint64) {
	if l.current.Load().empty() {
		base = nil
	}
	l.base.Store(base)
}

func (l *layer) Over(base *snapshot.Snapshot) (*snapshot.Snapshot, bool) {
	current := l.current.Load()
	if current.empty() {
		return base, true
	}
	changes := current.changesTo(base)
	l.mu.Lock()
	defer l.mu.Unlock()
	// Reuse an equal object from the last call. The model's builder recognizes an unchanged object by its pointer, and does not rebuild it.
	for key, object := range changes {
		if reflect.DeepEqual(l.patched[key], object) {
			changes[key] = l.patched[key]
		}
	}
	l.patched = changes
	return withObjects(base, changes), true
}

func (h *handover) changesTo(base *snapshot.Snapshot) map[claim.Key]snapshot.Object {
	changes := map[claim.Key]snapshot.Object{}
	modifiable := func(key claim.Key, object snapshot.Object) snapshot.Object {
		if changes[key] == nil {
			changes[key] = copyOf(object)
		}
		return changes[key]
	}
	for _, entry := range h.Sessions {
		if object := entry.findByUID(base); object != nil {
			inheritor := modifiable(entry.Object, object)
			inheritor.Metadata().FormerUID = entry.FormerUID
		}
	}
	for _, entry := range h.Addresses {
		if object := entry.findByUID(base); entry.isStatusUnchanged(object) {
			// Pretend that headgate has written these addresses. Carried says that the real status does not have them yet.
			status := addressStatus(modifiable(entry.Object, object))
			*status = snapshot.AddressStatus{Addresses: entry.Addresses, WrittenByHeadgate: true, Carried: true}
		}
	}
	if h.Webhook != nil && findSecret(base, h.Webhook.Meta.Key) == nil {
		changes[claim.Key{Kind: "Secret", Key: h.Webhook.Meta.Key}] = h.Webhook.secret()
	}
	return changes
}

// copyOf copies an object deeply enough to change its metadata and its status.
func copyOf(object snapshot.Object) snapshot.Object {
	copied := shallow.Copy(object)
	if service, ok := copied.(*snapshot.Service); ok && service.LoadBalancer != nil {
		service.LoadBalancer = new(*service.LoadBalancer)
	}
	return copied
}

func withObjects(base *snapshot.Snapshot, objects map[claim.Key]snapshot.Object) *snapshot.Snapshot {
	byKind := map[string]map[snapshot.Key]snapshot.Object{}
	for key, object := range objects {
		if byKind[key.Kind] == nil {
			byKind[key.Kind] = map[snapshot.Key]snapshot.Object{}
		}
		byKind[key.Kind][key.Key] = object
	}
	out := *base
	for name, changes := range byKind {
		kind, _ := snapshot.KindNamed(name) // the kind is known, because changesTo has looked these objects up
		kind.Patch(&out, changes)
	}
	return &out
}

package manifests

import (
	"cmp"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"headgate/gateway/snapshot"
	"headgate/internal/statefile"
)

// firstSeenFile lies in Config.StateDir. It holds names and times, nothing secret.
const firstSeenFile = "manifests-first-seen.json"

// grace is how long an object may be away without becoming a new one, so that moving it from one file to another,
// in two steps, does not cost its age.
const grace = time.Minute

// firstSeen remembers when each object without a creationTimestamp was first seen.
type firstSeen struct {
	path    string // "" keeps nothing on disk
	entries map[identity]seenEntry
	dirty   bool
}

type seenEntry struct {
	seen time.Time
	gone time.Time // zero while the object is there
}

// storedSeen is the format of the file.
type storedSeen struct {
	Version int           `json:"version"` // 1
	Objects []storedEntry `json:"objects"`
}

type storedEntry struct {
	Kind      string    `json:"kind"`
	Namespace string    `json:"namespace,omitempty"`
	Name      string    `json:"name"`
	Seen      time.Time `json:"seen"`
}

// resumeFirstSeen is loadFirstSeen for the daemon. It sets a damaged file aside, and every object then counts as new. That may
// change the winner of a conflict, which is better than serving nothing.
func resumeFirstSeen(stateDir string, log *slog.Logger) *firstSeen {
	f, err := loadFirstSeen(stateDir)
	if err != nil {
		log.Warn("first-seen times are lost: every object counts as new, and of two that conflict another one may win",
			"err", statefile.SetAside(f.path, err), "setAside", statefile.Aside(f.path))
	}
	return f
}

// loadFirstSeen returns an empty firstSeen with an error.
func loadFirstSeen(stateDir string) (*firstSeen, error) {
	f := &firstSeen{entries: map[identity]seenEntry{}}
	if stateDir == "" {
		return f, nil
	}
	f.path = filepath.Join(stateDir, firstSeenFile)
	stored, err := statefile.Read(f.path, func(text []byte) (storedSeen, error) {
		stored, err := statefile.JSON[storedSeen](text)
		if err == nil && stored.Version != 1 {
			err = fmt.Errorf("version %d is unknown to this headgate", stored.Version)
		}
		return stored, err
	})
	for _, e := range stored.Objects {
		f.entries[identity{e.Kind, snapshot.Key{Namespace: e.Namespace, Name: e.Name}}] = seenEntry{seen: e.Seen}
	}
	return f, err
}

// time gives the first time an object was seen, in whole seconds as the API server's creationTimestamp.
func (f *firstSeen) time(id identity, now time.Time) time.Time {
	entry, ok := f.entries[id]
	if !ok {
		entry.seen = now.UTC().Truncate(time.Second)
		f.dirty = true
	}
	entry.gone = time.Time{}
	f.entries[id] = entry
	return entry.seen
}

// forget drops what has been away for longer than grace. Objects that keep their time in another way
// (creationTimestamp) have no entry.
func (f *firstSeen) forget(now time.Time, present func(identity) bool) {
	for id, entry := range f.entries {
		switch {
		case present(id):
			if !entry.gone.IsZero() {
				entry.gone = time.Time{}
				f.entries[id] = entry
			}
		case entry.gone.IsZero():
			entry.gone = now
			f.entries[id] = entry
		case now.Sub(entry.gone) > grace:
			delete(f.entries, id)
			f.dirty = true
		}
	}
}

// save writes the times if they changed.
func (f *firstSeen) save() error {
	if f.path == "" || !f.dirty {
		return nil
	}
	stored := storedSeen{Version: 1}
	for _, id := range slices.SortedFunc(maps.Keys(f.entries), compareIdentity) {
		stored.Objects = append(stored.Objects, storedEntry{id.kind, id.key.Namespace, id.key.Name, f.entries[id].seen})
	}
	raw, err := json.MarshalIndent(stored, "", " ")
	if err != nil {
		return fmt.Errorf("encoding first-seen times: %w", err)
	}
	if err := statefile.WriteExact(f.path, append(raw, '\n'), 0o640); err != nil {
		return fmt.Errorf("writing first-seen times: %w", err)
	}
	f.dirty = false
	return nil
}

func compareIdentity(a, b identity) int {
	return cmp.Or(cmp.Compare(a.kind, b.kind), a.key.Compare(b.key))
}

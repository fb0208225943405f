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

// firstSeenFile is stored in Config.StateDir. It holds only names and times, no secrets.
const firstSeenFile = "manifests-first-seen.json"

// absenceGrace is how long an object may be missing and still keep its age, for example while it is moved from one file to another.
const absenceGrace = time.Minute

// firstSeen remembers when each manifest without a creationTimestamp was first seen. The time stands in for that timestamp, which
// matters because the older object wins a conflict.
type firstSeen struct {
	path         string // "" keeps nothing on disk
	entries      map[objectID]time.Time
	missingSince map[objectID]time.Time // for the entries whose objects are gone
	dirty        bool
}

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

// resumeFirstSeen loads the saved times when the daemon starts. Unlike loadFirstSeen, it never fails: it sets a damaged file aside, and
// every object then counts as new. That may change the winner of a conflict, which is better than serving nothing.
func resumeFirstSeen(stateDir string, log *slog.Logger) *firstSeen {
	f, err := loadFirstSeen(stateDir)
	if err != nil {
		err = statefile.SetAside(f.path, err)
		log.Warn("first-seen times are lost: every object counts as new, and of two that conflict another one may win",
			"err", err, "setAside", statefile.AsidePath(f.path))
	}
	return f
}

// Even on an error, loadFirstSeen returns a usable, empty value.
func loadFirstSeen(stateDir string) (*firstSeen, error) {
	f := &firstSeen{entries: map[objectID]time.Time{}, missingSince: map[objectID]time.Time{}}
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
		id := objectID{kind: e.Kind, key: snapshot.Key{Namespace: e.Namespace, Name: e.Name}}
		f.entries[id] = e.Seen
	}
	return f, err
}

func (f *firstSeen) stamp(o *object, now time.Time) {
	if o.meta().Created.IsZero() {
		o.meta().Created = f.observe(o.id, now)
	}
}

// Like a creationTimestamp, the time is in whole seconds.
func (f *firstSeen) observe(id objectID, now time.Time) time.Time {
	if _, isKnown := f.entries[id]; !isKnown {
		f.entries[id] = now.UTC().Truncate(time.Second)
		f.dirty = true
	}
	return f.entries[id]
}

func (f *firstSeen) markPresent(id objectID) { delete(f.missingSince, id) }

func (f *firstSeen) markMissing(id objectID, now time.Time) {
	_, isKnown := f.entries[id]
	if _, wasMissing := f.missingSince[id]; isKnown && !wasMissing {
		f.missingSince[id] = now
	}
}

func (f *firstSeen) forgetMissing(now time.Time) {
	for id, since := range f.missingSince {
		if now.Sub(since) > absenceGrace {
			delete(f.entries, id)
			delete(f.missingSince, id)
			f.dirty = true
		}
	}
}

func (f *firstSeen) save() error {
	if f.path == "" || !f.dirty {
		return nil
	}
	stored := storedSeen{Version: 1}
	for _, id := range slices.SortedFunc(maps.Keys(f.entries), compareObjectIDs) {
		entry := storedEntry{Kind: id.kind, Namespace: id.key.Namespace, Name: id.key.Name, Seen: f.entries[id]}
		stored.Objects = append(stored.Objects, entry)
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

func compareObjectIDs(a, b objectID) int {
	return cmp.Or(cmp.Compare(a.kind, b.kind), a.key.Compare(b.key))
}

package kubewatch

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"time"

	"headgate/gateway/snapshot"
	"headgate/internal/statefile"
)

const (
	storePeriod = time.Second
	// storeRest is how many times longer than a write the pause after it is, up to longestStorePause.
	storeRest         = 50
	longestStorePause = 30 * time.Second
)

// knowledge is what a session or a process passes on to the next one.
type knowledge struct {
	lists *snapshot.Snapshot
	known map[string]bool // the optional kinds whose list is whole
}

// store keeps the kinds of Gateway API on disk, a file for each. A daemon that starts while it cannot read one of them goes on with
// that copy. Without it, it could only drop the routes, or stop updating everything else.
type store struct {
	dir        string // "": nothing is kept
	namespaces []string
	log        *slog.Logger

	// Only run uses these.
	saved     knowledge
	savedHost string
}

// storedKind is the content of a file.
type storedKind struct {
	APIServer  string            `json:"apiServer"`
	Namespaces []string          `json:"namespaces"`
	Objects    snapshot.Snapshot `json:"objects"`
}

func (st *store) path(kind snapshot.Kind) string {
	if kind.Foreign() { // products share names
		return filepath.Join(st.dir, kind.Resource+"."+kind.Group+".json")
	}
	return filepath.Join(st.dir, kind.Resource+".json")
}

// load returns what was stored of the wanted kinds of this API server.
func (st *store) load(host string, wanted func(kind string) bool) knowledge {
	k := knowledge{&snapshot.Snapshot{}, map[string]bool{}}
	for _, kind := range snapshot.Kinds() {
		if st.dir == "" || !kind.ForGateways() || !wanted(kind.Name) {
			continue
		}
		file, err := statefile.Load(st.path(kind), statefile.JSON[*storedKind])
		if err != nil {
			st.log.Warn("stored objects of Gateway API cannot be read", "file", st.path(kind), "err", err)
		}
		if file != nil && file.APIServer == host && slices.Equal(file.Namespaces, st.namespaces) {
			copyKind(kind, k.lists, &file.Objects)
			k.known[kind.Name] = true
		}
	}
	return k
}

func copyKind(kind snapshot.Kind, to, from *snapshot.Snapshot) {
	objects := map[snapshot.Key]snapshot.Object{}
	for o := range kind.All(from) {
		if !reflect.ValueOf(o).IsNil() { // null in a file
			objects[o.Metadata().Key] = o
		}
	}
	kind.Patch(to, objects)
}

// run saves what the current session knows, for the last time when ctx ends.
func (st *store) run(ctx context.Context, current func() *session) {
	pause := storePeriod
	failing := false
	for last := st.dir == ""; !last; {
		select {
		case <-ctx.Done():
			last = true
		case <-time.After(pause):
		}
		began := time.Now()
		err := st.save(current())
		if err != nil && !failing {
			st.log.Warn("objects of Gateway API are not stored: after a restart, kinds that cannot be read would be missing or old", "err", err)
		}
		pause = min(storePeriod+storeRest*time.Since(began), longestStorePause)
		failing = err != nil
	}
}

func (st *store) save(s *session) error {
	if s == nil || !s.readsGateways() {
		return nil
	}
	now := s.tables.knowledge()
	if !s.tables.usesGateways(now.lists) {
		st.saved = knowledge{}
		return os.RemoveAll(st.dir)
	}
	for _, kind := range s.tables.kinds {
		if !kind.ForGateways() || !now.known[kind.Name] {
			continue
		}
		changed := !st.saved.known[kind.Name] || st.savedHost != s.host
		if !changed {
			kind.EachChange(st.saved.lists, now.lists, func(snapshot.Key, snapshot.Object, snapshot.Object) { changed = true })
		}
		if changed {
			if err := st.write(kind, s.host, now.lists); err != nil {
				st.saved = knowledge{}
				return fmt.Errorf("write %s: %w", st.path(kind), err)
			}
		}
	}
	st.saved = now
	st.savedHost = s.host
	return nil
}

func (st *store) write(kind snapshot.Kind, host string, lists *snapshot.Snapshot) error {
	file := storedKind{APIServer: host, Namespaces: st.namespaces}
	copyKind(kind, &file.Objects, lists)
	if err := os.MkdirAll(st.dir, 0o750); err != nil {
		return err
	}
	return statefile.Save(st.path(kind), file, 0o640)
}

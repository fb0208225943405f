package manifeststore

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"

	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/sync/source/layers"
)

type fixed struct{ s snapshot.Snapshot }

func (*fixed) Changed() <-chan struct{}               { return nil }
func (f *fixed) Snapshot() (*snapshot.Snapshot, bool) { return &f.s, true }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// testStore is the store of `headgate apply`, layered on an empty source. Its Snapshot method returns the objects that would be served.
type stacked struct {
	*Overlay
	*layers.Stack
}

// openStore opens the store in dir, as the daemon does at startup, and returns it with its first snapshot.
func open(t *testing.T, dir string) (stacked, *snapshot.Snapshot) {
	t.Helper()
	store, err := Open(dir)
	must(t, err)
	overlay := NewOverlay(store)
	o := stacked{overlay, layers.NewStack(&fixed{}, overlay)}
	s, _ := o.Snapshot()
	return o, s
}

var shop = Request{Name: "shop"}

// applyService commits a new version of the manifest "shop", which holds one Service with the given port.
func put(o stacked, port int) error {
	d, err := o.Put(shop, fmt.Appendf(nil, "{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: %d}]}}", port))
	if err != nil {
		return err
	}
	return o.Commit(d)
}

func TestAnObjectKeepsItsAgeWhenItsFirstVersionIsGone(t *testing.T) {
	dir := t.TempDir()
	o, _ := open(t, dir)
	must(t, put(o, 80))
	first, _ := o.Snapshot()
	for i := range keptVersions {
		must(t, put(o, 81+i))
	}
	o, s := open(t, dir)
	history, err := o.History("shop")
	must(t, err)
	if len(history) != keptVersions || s.Services[0].Ports[0].Number != 90 || !s.Services[0].Created.Equal(first.Services[0].Created) {
		t.Errorf("%d versions, and %+v after %+v", len(history), s.Services[0], first.Services[0])
	}
	info, err := os.Stat(o.disk.file("shop", 11))
	must(t, err)
	if info.Mode().Perm() != 0o600 {
		t.Errorf("a version has the mode %s", info.Mode())
	}
}

func TestADamagedVersionIsReportedAndCanBeRolledBack(t *testing.T) {
	dir := t.TempDir()
	o, _ := open(t, dir)
	must(t, put(o, 80))
	must(t, put(o, 81))
	must(t, os.Truncate(o.disk.file("shop", 2), 30))
	o, s := open(t, dir)
	if len(s.Services) != 0 || len(s.Faults) != 1 || !strings.Contains(s.Faults[0].Message, "headgate rollback shop") {
		t.Fatalf("%+v", s)
	}
	d, err := o.Rollback(shop, 0)
	must(t, err)
	must(t, o.Commit(d))
	if _, s = open(t, dir); len(s.Faults) != 0 || s.Services[0].Ports[0].Number != 80 {
		t.Errorf("%+v", s)
	}
}

func TestWhatCannotBeStoredIsNotServed(t *testing.T) {
	o, _ := open(t, t.TempDir())
	must(t, put(o, 80))
	before, _ := o.Snapshot()
	must(t, os.Mkdir(o.disk.file("shop", 2), 0o700)) // A folder in place of the next version's file makes the write fail.
	err := put(o, 81)
	if after, _ := o.Snapshot(); err == nil || after != before {
		t.Errorf("error %v, and %+v is served", err, after.Services[0])
	}
}

func TestAManifestIsNotServedWhileItsSettingsWaitForAReload(t *testing.T) {
	o, _ := open(t, t.TempDir())
	must(t, put(o, 80))
	s, _ := o.Snapshot()
	// With a canceled context, AwaitServed reports the current state without waiting.
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	o.Applied([]problem.Problem{{Object: problem.ObjectOf("Service", &s.Services[0].Meta), Reason: problem.SettingsWait}})
	if o.AwaitServed(ended, "shop") || !o.AwaitServed(ended, "blog") {
		t.Error("only the manifest shop must wait for the reload")
	}
	o.Applied(nil)
	if !o.AwaitServed(ended, "shop") {
		t.Error("shop still waits after the reload")
	}
}

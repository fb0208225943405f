package manifests

import (
	"os"
	"path/filepath"
	"testing"
)

// newSavingEnv starts over with the given folders, like a restarted daemon.
func newSavingEnv(t *testing.T, config Config) *testEnv {
	t.Helper()
	env := newTestEnv(t, config)
	env.folder = config.Folders[0]
	env.source.lastGoodStore.enableWrites()
	return env
}

func (e *testEnv) expectAndSave(want ...string) {
	e.t.Helper()
	expectSnapshot(e.t, e.scan(), want...)
	e.must(e.source.saveLastGood())
}

func TestAnObjectThatMovedOutOfAnEmptiedFileStaysDeleted(t *testing.T) {
	for name, move := range map[string]struct {
		host   string
		faults []string
	}{
		"unchanged": {host: "a.test"},
		"changed":   {host: "changed.test", faults: []string{emptiedFault("old.yaml")}},
	} {
		t.Run(name, func(t *testing.T) {
			config := Config{Folders: []string{t.TempDir()}, StateDir: t.TempDir()}
			env := newSavingEnv(t, config)
			env.write("old.yaml", ingress("a", "a.test")+"---\n"+serviceManifest)
			env.expectAndSave("Ingress default/a a.test @old.yaml:1", "Service default/web @old.yaml:18")

			moved := "Ingress default/a " + move.host + " @new.yaml:1"
			env.write("old.yaml", "# Moved to new.yaml\n")
			env.write("new.yaml", ingress("a", move.host))
			env.expectAndSave(moved, "Service default/web @old.yaml:18", emptiedFault("old.yaml"))
			// The second move saves the copy once more, which must not lose the first one's draft.
			env.write("new.yaml", ingress("a", move.host)+"---\n"+serviceManifest)
			env.expectAndSave(append([]string{moved, "Service default/web @new.yaml:18"}, move.faults...)...)

			env.must(os.Remove(filepath.Join(env.folder, "new.yaml")))
			for range 3 {
				env.expectAndSave(move.faults...)
				if drafts := len(env.scan().Ingresses); drafts != len(move.faults) {
					t.Errorf("%d drafts are left, want one only if the definitions differed", drafts)
				}
				env = newSavingEnv(t, config)
			}
		})
	}
}

func TestAMovedSecretCanBeEdited(t *testing.T) {
	env := newTestEnv(t, Config{})
	env.write("old.yaml", keysManifest("ann: a"))
	env.scan()
	env.write("old.yaml", "")
	env.write("new.yaml", keysManifest("ann: a"))
	env.scan()
	env.write("new.yaml", keysManifest("ann: a, bob: b"))
	if s := env.scan(); !admitsByKey(s) || len(s.Faults) > 0 {
		t.Errorf("the Secret admits: %t; faults: %v", admitsByKey(s), s.Faults)
	}
}

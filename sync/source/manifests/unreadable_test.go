package manifests

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"headgate/gateway/snapshot"
)

func keysManifest(keys string) string {
	return "{apiVersion: v1, kind: Secret, metadata: {name: keys}, stringData: {" + keys + "}}\n"
}

func admitsByKey(s *snapshot.Snapshot) bool { return len(s.Secrets) == 1 && s.Secrets[0].Draft == nil }

func TestAFileThatCannotBeReadAdmitsNobody(t *testing.T) {
	replacements := map[string]func(path string) error{
		"a link out of the folder": func(path string) error { return os.Symlink(t.TempDir(), path) },
		"a link to nothing":        func(path string) error { return os.Symlink("gone", path) },
		"a pipe":                   func(path string) error { return syscall.Mkfifo(path, 0o600) },
		"too large":                func(path string) error { return os.WriteFile(path, make([]byte, MaxFileBytes+1), 0o600) },
	}
	if os.Geteuid() != 0 { // root reads a file of any mode
		replacements["no permission"] = func(path string) error { return os.WriteFile(path, nil, 0) }
	}
	for name, replace := range replacements {
		t.Run(name, func(t *testing.T) {
			config := Config{Folders: []string{t.TempDir()}, StateDir: t.TempDir()}
			env := newSavingEnv(t, config)
			path := filepath.Join(env.folder, "site.yaml")
			content := ingress("a", "a.test") + "---\n" + keysManifest("ann: a")
			env.write("site.yaml", content)
			env.expectAndSave(servedA, "Secret default/keys @site.yaml:18")

			env.must(os.Remove(path))
			env.must(replace(path))
			for _, when := range []string{"at once", "after a restart"} {
				s := env.scan()
				if admitsByKey(s) || len(s.Ingresses) != 1 || len(s.Faults) != 1 || !strings.HasSuffix(s.Faults[0].Message, admitsNobody) {
					t.Errorf("%s: the Secret admits: %t; the snapshot: %q", when, admitsByKey(s), describeSnapshot(s))
				}
				if env.scan() != s {
					t.Errorf("%s: another scan has changed the snapshot", when)
				}
				env.must(env.source.saveLastGood())
				env = newSavingEnv(t, config)
			}

			env.scan()
			env.must(os.Remove(path))
			env.write("site.yaml", content)
			if s := env.scan(); !admitsByKey(s) || len(s.Faults) > 0 {
				t.Errorf("after the repair, the Secret admits: %t; faults: %v", admitsByKey(s), s.Faults)
			}
		})
	}
}

func TestAFileThatStaysOpenAdmitsNobody(t *testing.T) {
	env := newWatchedEnv(t, Config{}, writerByLease)
	env.write("keys.yaml", keysManifest("ann: a"))
	env.scan()
	write, finish := env.openForWriting("keys.yaml")
	env.scan()
	env.now = env.now.Add(stuckWriterThreshold / 2)
	if !admitsByKey(env.scan()) {
		t.Error("a slow generator has locked the users out")
	}
	env.now = env.now.Add(stuckWriterThreshold)
	if admitsByKey(env.scan()) {
		t.Error("the old keys still admit")
	}
	write(keysManifest("ann: a"))
	finish()
	if !admitsByKey(env.scan()) {
		t.Error("the finished file admits nobody")
	}
}

// Without a lease, a change of only the mtime, as by `touch -cm`, looks like a write whose close never comes.
func TestAWriterThatHasChangedNothingLocksNobodyOut(t *testing.T) {
	env := newWatchedEnv(t, Config{}, writerByLease)
	env.write("keys.yaml", keysManifest("ann: a"))
	env.scan()
	write, _ := env.openForWriting("keys.yaml")
	write(keysManifest("ann: a"))
	env.scan()
	env.now = env.now.Add(2 * stuckWriterThreshold)
	if !admitsByKey(env.scan()) {
		t.Error("the keys admit nobody, although the file still has them")
	}
	write("---\n")
	if admitsByKey(env.scan()) {
		t.Error("the old keys still admit after the content has changed")
	}
}

// An editor that saves by unlinking and renaming can remove a file between the listing of its folder and the attempt to open it.
func TestAFileThatVanishesDuringAScanIsLeftToTheNextOne(t *testing.T) {
	env := newTestEnv(t, Config{})
	env.write("a.yaml", serviceManifest)
	env.write("keys.yaml", keysManifest("ann: a"))
	env.scan()
	env.write("a.yaml", serviceManifest+"# changed\n")
	f := env.source.folders[0]
	f.checkWriter = func(*os.File) writerState {
		env.must(os.Remove(filepath.Join(env.folder, "keys.yaml")))
		return noWriter
	}
	if s := env.scan(); !admitsByKey(s) || f.rescanAfter == 0 {
		t.Errorf("the Secret admits: %t; the next scan is in %v", admitsByKey(s), f.rescanAfter)
	}
	f.checkWriter = writerByLease
	expectSnapshot(t, env.scan(), "Service default/web @a.yaml:1")
}

package manifests

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"headgate/sync/source/folderwatch"
)

// A half-written manifest must not be applied.

func newWatchedEnv(t *testing.T, config Config, checkWriter func(*os.File) writerState) *testEnv {
	t.Helper()
	env := newTestEnv(t, config)
	f := env.source.folders[0]
	env.folder = f.path
	f.watch = folderwatch.Start(folderwatch.Config{})
	f.checkWriter = checkWriter
	t.Cleanup(f.watch.Close)
	f.watch.Follow([]string{f.path})
	return env
}

// leaseDenied simulates a daemon that does not own the file. It may not take a lease, and must rely on inotify events.
func leaseDenied(*os.File) writerState { return unknownWriter }

// openForWriting opens and truncates a file, as the shell does for ">".
func (e *testEnv) openForWriting(name string) (write func(string), finish func()) {
	e.t.Helper()
	opened, err := os.OpenFile(filepath.Join(e.folder, name), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	e.must(err)
	e.t.Cleanup(func() { _ = opened.Close() })
	write = func(text string) {
		_, err := opened.WriteString(text)
		e.must(err)
	}
	finish = func() { e.must(opened.Close()) }
	return write, finish
}

func (e *testEnv) must(err error) {
	e.t.Helper()
	if err != nil {
		e.t.Fatal(err)
	}
}

// servedB starts at line 18 of site.yaml, because the Ingress a and the separator "---" take 17 lines.
const (
	servedA, servedB = "Ingress default/a a.test @site.yaml:1", "Ingress default/b b.test @site.yaml:18"
	stillOpenFault   = "fault site.yaml: the file is not read while a program has it open for writing: let the program finish, or end it; " +
		"what the file last held is still served"
)

// While a file is open for writing, its previous objects must stay in service, and changes to other files must still take effect.
func TestAFileThatIsBeingWrittenIsNotRead(t *testing.T) {
	for name, checkWriter := range map[string]func(*os.File) writerState{"by lease": writerByLease, "by events": leaseDenied} {
		t.Run(name, func(t *testing.T) {
			env := newWatchedEnv(t, Config{}, checkWriter)
			env.write("site.yaml", ingress("a", "a.test")+"---\n"+ingress("b", "b.test"))
			expectSnapshot(t, env.scan(), servedA, servedB)

			write, finish := env.openForWriting("site.yaml")
			expectSnapshot(t, env.scan(), servedA, servedB)
			write(ingress("a", "new.test"))
			env.write("other.yaml", serviceManifest)
			expectSnapshot(t, env.scan(), servedA, servedB, "Service default/web @other.yaml:1")
			env.must(os.Remove(filepath.Join(env.folder, "other.yaml")))
			env.now = env.now.Add(24 * time.Hour) // a file that stays open this long is reported, but still not read
			expectSnapshot(t, env.scan(), servedA, servedB, stillOpenFault+", "+admitsNobody)
			finish()
			expectSnapshot(t, env.scan(), "Ingress default/a new.test @site.yaml:1")
		})
	}
}

func TestRunReportsEmptiedFileOnlyAfterWriterCloses(t *testing.T) {
	env := newTestEnv(t, Config{})
	env.write("site.yaml", ingress("a", "a.test"))
	waitForSnapshot := startSource(t, Config{Folders: []string{env.folder}, RescanInterval: time.Hour})
	waitForSnapshot(servedA)
	_, finish := env.openForWriting("site.yaml") // empties the file, and leaves it open
	env.write("other.yaml", serviceManifest)     // once this Service appears, the source has scanned the folder with the emptied file
	waitForSnapshot(servedA, "Service default/web @other.yaml:1")
	finish()
	waitForSnapshot(servedA, "Service default/web @other.yaml:1", emptiedFault("site.yaml"))
	// os.Truncate empties a file without opening it, so there is no writer to wait for.
	env.must(os.Truncate(filepath.Join(env.folder, "other.yaml"), 0))
	waitForSnapshot(servedA, "Service default/web @other.yaml:1", emptiedFault("other.yaml"), emptiedFault("site.yaml"))
}

func TestRestartWhileAFileIsBeingWritten(t *testing.T) {
	const incompleteWarning = "warning site.yaml: the file lost objects just before headgate started, and may not be complete yet: " +
		"they are still served for up to 2 minutes; touch the file to remove them now"
	// restartMidWrite lets a first source serve the Ingresses a and b. It then starts rewriting their file with the given text, leaves
	// the file open, and returns a second source with the same state folder.
	restartMidWrite := func(t *testing.T, checkWriter func(*os.File) writerState, partialContent string) (env *testEnv, finish func()) {
		t.Helper()
		config := Config{Folders: []string{t.TempDir()}, StateDir: t.TempDir()}
		firstRun := newTestEnv(t, config)
		firstRun.folder = config.Folders[0]
		// The first source does not run, so the test itself makes it save the last good version of the file in the state folder.
		firstRun.source.lastGoodStore.enableWrites()
		firstRun.write("site.yaml", ingress("a", "a.test")+"---\n"+ingress("b", "b.test"))
		firstRun.scan()
		firstRun.source.lastGoodStore.save(firstRun.source.folders)
		write, finish := firstRun.openForWriting("site.yaml")
		write(partialContent)
		env = newWatchedEnv(t, config, checkWriter)
		env.now = time.Now()
		return env, finish
	}
	// The fake lease reports a writer, so the new source serves the last good version until the file is closed.
	t.Run("the kernel names the writer", func(t *testing.T) {
		env, finish := restartMidWrite(t, func(*os.File) writerState { return activeWriter }, ingress("a", "new.test"))
		expectSnapshot(t, env.scan(), servedA, servedB)
		finish()
		env.source.folders[0].checkWriter = writerByLease
		expectSnapshot(t, env.scan(), "Ingress default/a new.test @site.yaml:1")
	})
	// Without a lease, the new source cannot detect a writer that opened the file before the start. So it applies the objects that the
	// file has, and keeps the missing objects until startGrace (two minutes) after the last write.
	t.Run("what the file has counts, and what it lacks stays for a while", func(t *testing.T) {
		env, _ := restartMidWrite(t, leaseDenied, ingress("a", "new.test"))
		expectSnapshot(t, env.scan(), "Ingress default/a new.test @site.yaml:1", servedB, incompleteWarning)
		env.now = env.now.Add(startGrace / 4)
		expectSnapshot(t, env.scan(), "Ingress default/a new.test @site.yaml:1", servedB, incompleteWarning)
		env.now = env.now.Add(startGrace)
		expectSnapshot(t, env.scan(), "Ingress default/a new.test @site.yaml:1")
	})
	t.Run("an empty file is filled later", func(t *testing.T) {
		env, finish := restartMidWrite(t, leaseDenied, "")
		expectSnapshot(t, env.scan(), servedA, servedB, emptiedFault("site.yaml"))
		finish()
		env.write("site.yaml", ingress("a", "new.test"))
		expectSnapshot(t, env.scan(), "Ingress default/a new.test @site.yaml:1")
	})
}

package manifests

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"headgate/sync/source/folderwatch"
)

// newWatchedEnv returns a test environment whose folder is watched with inotify. checkWriter replaces the kernel's file lease, by
// which the source finds out whether a file is open for writing.
func watched(t *testing.T, config Config, lease func(*os.File) writer) *desk {
	t.Helper()
	d := newDesk(t, config)
	f := d.source.folders[0]
	d.folder, f.watch, f.lease = f.path, folderwatch.Start(folderwatch.Config{}), lease
	t.Cleanup(f.watch.Close)
	f.watch.Follow([]string{f.path})
	return d
}

// leaseDenied simulates a daemon that does not own the file. It may not take a lease, and must rely on inotify events.
func notTheOwner(*os.File) writer { return unknownWriter }

// openForWriting opens and truncates a file, as the shell does for ">". It returns functions that write to the file and close it.
func (d *desk) redirect(name string) (write func(string), finish func()) {
	d.t.Helper()
	opened, err := os.OpenFile(filepath.Join(d.folder, name), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	d.must(err)
	d.t.Cleanup(func() { _ = opened.Close() })
	return func(text string) { _, err := opened.WriteString(text); d.must(err) }, func() { d.must(opened.Close()) }
}

func (d *desk) must(err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}

const (
	servedA, servedB = "Ingress default/a a.test @site.yaml:1", "Ingress default/b b.test @site.yaml:18"
	stillOpen        = "fault site.yaml: the file is not read while a program has it open for writing: let the program finish, or end it; what the file last held is still served"
)

// While a file is open for writing, its previous objects must stay in service, and changes to other files must still take effect.
func TestAFileThatIsBeingWrittenIsNotRead(t *testing.T) {
	for name, lease := range map[string]func(*os.File) writer{"by lease": writerByLease, "by events": notTheOwner} {
		t.Run(name, func(t *testing.T) {
			d := watched(t, Config{}, lease)
			d.write("site.yaml", ingress("a", "a.test")+"---\n"+ingress("b", "b.test"))
			expect(t, d.scan(), servedA, servedB)

			write, finish := d.redirect("site.yaml")
			expect(t, d.scan(), servedA, servedB)
			write(ingress("a", "new.test"))
			d.write("other.yaml", service)
			expect(t, d.scan(), servedA, servedB, "Service default/web @other.yaml:1")
			d.must(os.Remove(filepath.Join(d.folder, "other.yaml")))
			d.now = d.now.Add(24 * time.Hour)
			expect(t, d.scan(), servedA, servedB, stillOpen)
			finish()
			expect(t, d.scan(), "Ingress default/a new.test @site.yaml:1")
		})
	}
}

func TestRunWaitsForTheWriterAndTakesAnEmptiedFile(t *testing.T) {
	d := newDesk(t, Config{})
	d.write("site.yaml", ingress("a", "a.test"))
	wait := running(t, Config{Folders: []string{d.folder}, Rescan: time.Hour})
	wait(servedA)
	_, finish := d.redirect("site.yaml")
	d.write("other.yaml", service)
	wait(servedA, "Service default/web @other.yaml:1")
	finish()
	wait("Service default/web @other.yaml:1")
	d.must(os.Truncate(filepath.Join(d.folder, "other.yaml"), 0))
	wait()
}

func TestAStartWhileAFileIsBeingWritten(t *testing.T) {
	const doubt = "warning site.yaml: the file lost objects just before headgate started, and may not be complete yet: " +
		"they are still served for up to 2 minutes; touch the file to remove them now"
	// restartMidWrite lets a first source serve the Ingresses a and b. It then starts rewriting their file with the given text, leaves
	// the file open, and returns a second source with the same state folder.
	begin := func(t *testing.T, lease func(*os.File) writer, written string) (d *desk, finish func()) {
		t.Helper()
		config := Config{Folders: []string{t.TempDir()}, StateDir: t.TempDir()}
		before := newDesk(t, config)
		before.folder = config.Folders[0]
		before.source.good.resume(before.source.log)
		before.write("site.yaml", ingress("a", "a.test")+"---\n"+ingress("b", "b.test"))
		before.scan()
		before.source.good.save(before.source.folders)
		write, finish := before.redirect("site.yaml")
		write(written)
		d = watched(t, config, lease)
		d.now = time.Now()
		return d, finish
	}
	t.Run("the kernel names the writer", func(t *testing.T) {
		d, finish := begin(t, func(*os.File) writer { return activeWriter }, ingress("a", "new.test"))
		expect(t, d.scan(), servedA, servedB)
		finish()
		d.source.folders[0].lease = writerByLease
		expect(t, d.scan(), "Ingress default/a new.test @site.yaml:1")
	})
	t.Run("what the file has counts, and what it lacks stays for a while", func(t *testing.T) {
		d, _ := begin(t, notTheOwner, ingress("a", "new.test"))
		expect(t, d.scan(), "Ingress default/a new.test @site.yaml:1", servedB, doubt)
		d.now = d.now.Add(startGrace / 4)
		expect(t, d.scan(), "Ingress default/a new.test @site.yaml:1", servedB, doubt)
		d.now = d.now.Add(startGrace)
		expect(t, d.scan(), "Ingress default/a new.test @site.yaml:1")
	})
	t.Run("an empty file is filled later", func(t *testing.T) {
		d, finish := begin(t, notTheOwner, "")
		expect(t, d.scan(), servedA, servedB, doubt)
		finish()
		d.write("site.yaml", ingress("a", "new.test"))
		expect(t, d.scan(), "Ingress default/a new.test @site.yaml:1")
	})
}

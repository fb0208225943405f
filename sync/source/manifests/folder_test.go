package manifests

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestChangedOnlyWhenSomethingIsDifferent(t *testing.T) {
	env := newTestEnv(t, Config{})
	env.write("a.yaml", serviceManifest)
	if _, complete := env.source.Snapshot(); complete {
		t.Error("before the first scan the snapshot must not count as complete")
	}
	env.scan()
	if !env.changed() {
		t.Error("the first scan must signal a change")
	}
	first := env.scan()
	// As long as the objects are the same, the source must return the very same snapshot.
	env.write("a.yaml", serviceManifest)
	next := env.scan()
	if next != first || env.changed() {
		t.Error("rewriting the same content must not signal a change")
	}
	env.write("a.yaml", serviceManifest+"\n# a comment\n")
	next = env.scan()
	if next != first || env.changed() {
		t.Error("adding a comment must not signal a change")
	}
	env.write("b.yaml", ingress("a", "a.test"))
	next = env.scan()
	if next == first || !env.changed() {
		t.Error("a new file must signal a change")
	}
	if next.Services[0] != first.Services[0] {
		t.Error("existing objects must keep their pointers")
	}
}

// The same Ingress is defined four times. The order of the folders decides first, then the file name, and then the position in the file.
func TestFirstDefinitionOfAnObjectWins(t *testing.T) {
	// "second" is created first, so its path sorts before that of "first". Only the order in Config.Folders may count.
	second := t.TempDir()
	first := t.TempDir()
	env := newTestEnv(t, Config{Folders: []string{first, second}})
	env.folder = second
	env.write("a.yaml", ingress("a", "second.test"))
	env.folder = first
	env.write("b.yaml", ingress("a", "b.test"))
	env.write("a.yaml", ingress("a", "a.test")+"---\n"+ingress("a", "again.test"))
	inFolder := func(folder, name string) string { return filepath.Join(folder, name) }
	fault := func(origin string) string {
		return "fault " + origin + " Ingress default/a: " + inFolder(first, "a.yaml:1") + " already defines this Ingress, " +
			"and the first by file name is served: rename one of the two, or keep only the one with the right access control"
	}
	expectSnapshot(t, env.scan(), "Ingress default/a a.test @"+inFolder(first, "a.yaml:1"),
		fault(inFolder(first, "a.yaml:18")), fault(inFolder(first, "b.yaml:1")), fault(inFolder(second, "a.yaml:1")))
}

// a.YAML and b.yaml.txt are probably meant to be read, so they cause a warning. c.txt and d.yaml.off are ignored silently.
func TestWrongFileExtensionsCauseAWarning(t *testing.T) {
	env := newTestEnv(t, Config{})
	for _, name := range []string{"a.YAML", "b.yaml.txt", "c.txt", "d.yaml.off"} {
		env.write(name, ingress("a", "a.test"))
	}
	const advice = ": the file is not read: give it a name that ends in .yaml, .yml or .json, in lower case"
	expectSnapshot(t, env.scan(), "warning a.YAML"+advice, "warning b.yaml.txt"+advice)
}

// A missing folder makes the source unhealthy and is logged once. The source recovers by itself when the folder appears.
func TestHealth(t *testing.T) {
	var log strings.Builder
	folder := filepath.Join(t.TempDir(), "site")
	other := t.TempDir()
	env := newTestEnv(t, Config{Folders: []string{folder, other}, Logger: slog.New(slog.NewTextHandler(&log, nil))})
	if h := env.source.Health(); !h.Healthy || h.Since.IsZero() {
		t.Errorf("before the first scan: %+v", h)
	}
	missingReason := "the folder " + folder + " does not exist: create it, or correct manifests (--manifests)"
	// Each of lines is a part of one log line that the scan must write.
	scanAndExpect := func(step string, healthy bool, since time.Time, reason string, lines ...string) {
		t.Helper()
		log.Reset()
		env.source.scan(env.now)
		if h := env.source.Health(); h.Healthy != healthy || !h.Since.Equal(since) || h.Reason != reason {
			t.Errorf("%s: %+v, want %t since %v: %s", step, h, healthy, since, reason)
		}
		if got := strings.Count(log.String(), "\n"); got != len(lines) {
			t.Errorf("%s: %d lines of log, want %d:\n%s", step, got, len(lines), log.String())
		}
		for _, line := range lines {
			if !strings.Contains(log.String(), line) {
				t.Errorf("%s: log lacks %s:\n%s", step, line, log.String())
			}
		}
		env.now = env.now.Add(time.Minute)
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	start := env.now
	scanAndExpect("missing at the start", false, start, missingReason,
		`level=WARN msg="a folder of manifests cannot be read" reason="`+missingReason)
	scanAndExpect("still missing", false, start, missingReason)
	if _, complete := env.source.Snapshot(); complete {
		t.Error("a source that lacks a folder is complete")
	}
	must(os.WriteFile(folder, nil, 0o600))
	scanAndExpect("a file in place of the folder", false, start,
		"the folder "+folder+" is not a folder: name the folder that holds the files in manifests (--manifests)", "level=WARN")
	must(os.Remove(folder))
	must(os.Mkdir(folder, 0o700))
	must(os.WriteFile(filepath.Join(folder, "a.yaml"), []byte(serviceManifest), 0o600))
	createdAt := env.now
	scanAndExpect("created", true, createdAt, "", `level=INFO msg="the folder of manifests can be read again" folder=`+folder)
	scanAndExpect("still there", true, createdAt, "")
	must(os.Rename(folder, folder+".away"))
	vanishedAt := env.now
	scanAndExpect("vanished", false, vanishedAt, missingReason+"; what it last held is still served", "level=WARN")
	if s, complete := env.source.Snapshot(); !complete || len(s.Services) != 1 {
		t.Errorf("the objects of a vanished folder must stay: %v, complete %t", describeSnapshot(s), complete)
	}
	must(os.Rename(folder+".away", folder))
	scanAndExpect("back", true, env.now, "", "level=INFO")
}

// A symbolic link is a fault if it leads out of the folder, nowhere, or to a folder. Hidden files, backups and other files are not read.
func TestLinksStayInTheFolder(t *testing.T) {
	env := newTestEnv(t, Config{})
	outside := filepath.Join(t.TempDir(), "outside.yaml")
	if err := os.WriteFile(outside, []byte(serviceManifest), 0o600); err != nil {
		t.Fatal(err)
	}
	link := func(target, name string) {
		t.Helper()
		if err := os.Symlink(target, filepath.Join(env.folder, name)); err != nil {
			t.Fatal(err)
		}
	}
	link(outside, "absolute.yaml")
	link("nowhere.yaml", "dangling.yaml")
	if err := os.Mkdir(filepath.Join(env.folder, "folder.yaml"), 0o700); err != nil {
		t.Fatal(err)
	}
	link("folder.yaml", "linked.yaml")
	env.write(".hidden.yaml", "nonsense: [")
	env.write("notes.txt", "nonsense: [")
	env.write("shop.yaml~", "nonsense: [")
	expectSnapshot(t, env.scan(),
		"fault absolute.yaml: the symbolic link leads out of the folder, and is not followed: copy the file into the folder",
		"fault dangling.yaml: the symbolic link leads nowhere: remove it, or correct its target",
		"fault linked.yaml: this is neither a regular file nor a link to one: remove it or give it another ending")
}

func TestVanishedFolderKeepsItsObjects(t *testing.T) {
	env := newTestEnv(t, Config{})
	env.write("a.yaml", serviceManifest)
	env.scan()
	if err := os.Rename(env.folder, env.folder+".away"); err != nil {
		t.Fatal(err)
	}
	expectSnapshot(t, env.scan(), "Service default/web @a.yaml:1",
		"fault "+env.folder+": the folder does not exist: create it, or correct manifests (--manifests); what it last held is still served")
	if err := os.Rename(env.folder+".away", env.folder); err != nil {
		t.Fatal(err)
	}
	expectSnapshot(t, env.scan(), "Service default/web @a.yaml:1")
}

func TestLimits(t *testing.T) {
	env := newTestEnv(t, Config{})
	big, err := os.Create(filepath.Join(env.folder, "big.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	if err := big.Truncate(MaxFileBytes + 1); err != nil {
		t.Fatal(err)
	}
	if err := big.Close(); err != nil {
		t.Fatal(err)
	}
	env.write("long.yaml", "a: "+strings.Repeat("x", maxObjectBytes))
	// Each line repeats the previous line nine times through YAML aliases, so this small file expands to 9^8 entries.
	env.write("bomb.yaml", "a: &a [x,x,x,x,x,x,x,x,x]\nb: &b [*a,*a,*a,*a,*a,*a,*a,*a,*a]\nc: &c [*b,*b,*b,*b,*b,*b,*b,*b,*b]\n"+
		"d: &d [*c,*c,*c,*c,*c,*c,*c,*c,*c]\ne: &e [*d,*d,*d,*d,*d,*d,*d,*d,*d]\nf: &f [*e,*e,*e,*e,*e,*e,*e,*e,*e]\n"+
		"g: &g [*f,*f,*f,*f,*f,*f,*f,*f,*f]\nh: [*g,*g,*g,*g,*g,*g,*g,*g,*g]\n")
	expectSnapshot(t, env.scan(),
		"fault big.yaml: the file is larger than 16 MiB: split it",
		"fault bomb.yaml:1: with its aliases resolved, the document is larger than 3 MiB: no API server would take it",
		"fault long.yaml:1: the document is larger than 3 MiB: no API server would take it")
}

func TestReadOnce(t *testing.T) {
	folder := t.TempDir()
	if err := os.WriteFile(filepath.Join(folder, "a.yaml"), []byte(serviceManifest), 0o600); err != nil {
		t.Fatal(err)
	}
	s, err := Read(Config{Folders: []string{folder}}, noon)
	if err != nil {
		t.Fatal(err)
	}
	expectSnapshot(t, s, "Service default/web @a.yaml:1")
	if _, err := Read(Config{Folders: []string{folder + "/none"}}, noon); err == nil {
		t.Error("a missing folder must be an error")
	}
	if _, err := New(Config{}); err == nil {
		t.Error("no folder must be an error")
	}
	if _, err := New(Config{Folders: []string{folder, folder + "/."}}); err == nil {
		t.Error("a folder named twice must be an error")
	}
}

package manifests

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

// Some changes suggest that objects have vanished by accident: a missing, replaced or empty folder. The source's Health
// must report the time of such a change in LastFault, and its cause in FaultReason. The loss guard uses them to hold back a mass deletion.
// Ordinary edits must not be reported.
func TestSuspiciousChangesAreReportedInHealth(t *testing.T) {
	folder := filepath.Join(t.TempDir(), "site")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	write := func(name, content string) {
		t.Helper()
		must(os.WriteFile(filepath.Join(folder, name), []byte(content), 0o600))
	}
	must(os.Mkdir(folder, 0o700))
	write("a.yaml", serviceManifest)
	write("b.yaml", "")
	env := newTestEnv(t, Config{Folders: []string{folder}})
	// scanAndExpect scans the folder and checks the fault that this scan reports; "" means none.
	scanAndExpect := func(step, want string) {
		t.Helper()
		env.now = env.now.Add(time.Minute)
		env.source.scan(env.now)
		h := env.source.Health()
		if !h.Listed.Equal(env.now) {
			t.Errorf("%s: listed at %v, scanned at %v", step, h.Listed, env.now)
		}
		reported := h.LastFault.Equal(env.now)
		wantReported := want != ""
		if reported != wantReported {
			t.Errorf("%s: the last fault is %q at %v (now %v), want %q", step, h.FaultReason, h.LastFault, env.now, want)
		} else if reported && h.FaultReason != want {
			t.Errorf("%s: the reason is %q, want %q", step, h.FaultReason, want)
		}
	}
	scanAndExpect("first", "")
	write("c.yaml", "# nothing\n")
	must(os.Remove(filepath.Join(folder, "b.yaml")))
	scanAndExpect("edited", "")
	write("a.yaml", "")
	scanAndExpect("an emptied file loses no object", "")
	write("a.yaml", serviceManifest)
	must(os.Rename(folder, folder+".old"))
	scanAndExpect("gone", "the folder "+folder+" cannot be read")
	must(os.Mkdir(folder, 0o700))
	write("a.yaml", serviceManifest)
	scanAndExpect("the folder is replaced", "the folder "+folder+" is another one than before")
	scanAndExpect("the new folder is scanned again", "")
	must(os.Remove(filepath.Join(folder, "a.yaml")))
	scanAndExpect("empty", "the folder "+folder+" is empty")
}

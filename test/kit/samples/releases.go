package samples

import (
	"path/filepath"
	"slices"
	"testing"

	"headgate/test/kit/module"
)

// Release is a released version, such as "0.5". It is also the name of the folders that hold its samples.
type Release string

// Previous is the latest release. Only its messages have samples, because no older release runs beside today's code.
const Previous Release = "1.2"

// The tests build the previous release from its commit. The version is the one that such a build reports.
const (
	PreviousCommit  = "af3cb985bdbceec52ae21d11bfd7e5c370d0cf3e"
	PreviousVersion = "1.2.0+1799484601.gaf3cb985bdbc"
)

// releases starts at 0.4, because the earlier releases have samples of only some files.
func releases() []Release { return []Release{"0.4", "0.5", "0.6", "0.7", "1.0", "1.1", Previous} }

// ForEachRelease runs check as a subtest for every release that has a complete set of stored files.
func ForEachRelease(t *testing.T, check func(*testing.T, Release)) {
	t.Helper()
	ForEachReleaseSince(t, releases()[0], check)
}

// ForEachReleaseSince is like ForEachRelease, for a format whose first sample is from the given release.
func ForEachReleaseSince(t *testing.T, first Release, check func(*testing.T, Release)) {
	t.Helper()
	all := releases()
	start := slices.Index(all, first)
	if start < 0 {
		t.Fatalf("release %s has no samples", first)
	}
	for _, release := range all[start:] {
		t.Run(string(release), func(t *testing.T) { check(t, release) })
	}
}

// Path returns the path of a sample that belongs to the package under test.
func (r Release) Path(name string) string { return filepath.Join("testdata", string(r), name) }

// HostPath returns the path of a file that the release has left on a host, such as "state/last-good.json".
// All packages share these files.
func (r Release) HostPath(t testing.TB, name string) string {
	t.Helper()
	root, err := module.Root()
	if err != nil {
		t.Fatal(err)
	}
	return filepath.Join(root, "test/e2e/upgrade", r.Path(name))
}

// HostFile returns the content of the file at HostPath.
func (r Release) HostFile(t testing.TB, name string) []byte {
	t.Helper()
	return File(t, r.HostPath(t, name))
}

// Package newest brings the newest ansible-core that the collection supports, for tests that run a playbook with it beside the
// distribution's, the oldest one. It comes from conda-forge through micromamba, into the user's cache, once.
package newest

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"headgate/test/kit/needs"
)

// release is what is installed: another one is another folder in the cache.
const release = "ansible-core=2.20"

// installLimit is how long the installation of some 20 small packages may take.
const installLimit = 10 * time.Minute

// Prepare installs it for tests that run without a way to the registry. Whether it was possible Folder says.
func Prepare(ctx context.Context) {
	dir := place()
	if micromamba, err := exec.LookPath("micromamba"); err == nil && !complete(dir) {
		ctx, cancel := context.WithTimeout(ctx, installLimit)
		defer cancel()
		_ = install(ctx, micromamba, dir) // see above
	}
}

// place is the folder in the cache.
func place() string {
	cache, err := os.UserCacheDir()
	if err != nil {
		cache = "/var/cache"
	}
	return filepath.Join(cache, "headgate", release)
}

// Folder is where its ansible-playbook lies. A machine without micromamba, or one that does not reach the registry, skips the test,
// in CI as well: neither is a fault of the collection. In CI an installation that fails although the registry answers is one.
func Folder(t *testing.T) string {
	t.Helper()
	dir := place()
	bin := filepath.Join(dir, "bin")
	if complete(dir) {
		return bin
	}
	micromamba, err := exec.LookPath("micromamba")
	if err != nil {
		t.Skipf("%s is not tested: micromamba, which installs it from conda-forge, is missing", release)
	}
	ctx, cancel := context.WithTimeout(t.Context(), installLimit)
	defer cancel()
	if err := install(ctx, micromamba, dir); err != nil {
		out, unreachable := exec.CommandContext(ctx, micromamba, "search", "--channel", "conda-forge", release).CombinedOutput()
		if unreachable != nil || !needs.InCI() {
			t.Skipf("%s is not tested: %v\n%s", release, err, out)
		}
		t.Fatal(err)
	}
	return bin
}

// complete reports whether all of it is there.
func complete(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, "complete"))
	return err == nil
}

// install is done by one process at a time. It cannot be done beside the place: the programs name the folder that they are in.
func install(ctx context.Context, micromamba, dir string) error {
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil { //nolint:gosec // programs
		return err
	}
	lock, err := os.OpenFile(dir+".lock", os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = lock.Close() }()                                               // which unlocks it
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil || complete(dir) { //nolint:gosec // a descriptor
		return err
	}
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	out, err := exec.CommandContext(ctx, micromamba, "create", "--yes", "--quiet", "--prefix", dir, "--override-channels", "--channel", "conda-forge", release).CombinedOutput() //nolint:gosec // a test's own
	if err != nil {
		return fmt.Errorf("install %s: %w\n%s", release, err, out)
	}
	return os.WriteFile(filepath.Join(dir, "complete"), nil, 0o600)
}

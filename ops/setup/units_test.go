package setup

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// If the daemon does not start, the VIP process must not be restarted, and the error must name the command that failed.
func TestStartUnitsStopsAtTheFirstFailure(t *testing.T) {
	// This systemctl prints its arguments, and fails to restart anything.
	const fakeSystemctl = "#!/bin/sh\necho \"$*\" >&2\n[ \"$1\" != restart ]\n"
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "systemctl"), []byte(fakeSystemctl), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir)

	var calls strings.Builder
	err := StartUnits(t.Context(), &calls)
	if want := "enable headgate\nrestart headgate\n"; calls.String() != want {
		t.Errorf("systemctl was called with %q, want %q", calls.String(), want)
	}
	if want := "systemctl restart headgate failed: exit status 1"; err == nil || err.Error() != want {
		t.Errorf("got the error %v, want %q", err, want)
	}
}

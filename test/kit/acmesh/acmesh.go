// Package acmesh gives tests the real acme.sh, and a mock of one DNS provider's API.
package acmesh

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"headgate/test/kit/debian"
	"headgate/test/kit/needs"
)

// programVariable holds the path of acme.sh. Set it to test another version.
const programVariable = "HEADGATE_TEST_ACMESH"

// Download unpacks Debian 13's acme.sh package into the test cache, unless it is already there. Debian 12 has no such package.
// Nothing is installed system-wide. Call Download in TestMain, before the tests move into an isolated network.
// If the download fails, only the tests that call Program fail.
// Download does nothing if HEADGATE_TEST_ACMESH is already set, if no test is selected, or without root, which unpacking requires.
func Download() {
	if os.Getenv(programVariable) != "" || os.Geteuid() != 0 || !needs.AnyTestSelected() {
		return
	}
	tree, err := debian.Tree(context.Background(), debian.Unpacked, "acme.sh")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
	_ = os.Setenv(programVariable, filepath.Join(tree, "usr/share/acme.sh/acme.sh")) // cannot fail, because the variable's name is valid
}

// Program returns the path of acme.sh.
func Program(t *testing.T) string {
	t.Helper()
	path := os.Getenv(programVariable)
	if _, err := os.Stat(path); err != nil {
		t.Fatalf("acme.sh was not downloaded, see the beginning of the output: %v", err)
	}
	return path
}

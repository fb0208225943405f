package product

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

// Install puts the command `headgate` into a folder, for scripts that call it hundreds of times. The command runs the program at the path
// Binary(). To build that program, the package's TestMain must have called Isolate with RacedHeadgate. Under `go test -race`, the program
// has the race detector.
//
// The race detector adds more than half a second to the start of each process. So in that case, Install writes a wrapper script that uses
// the detector only for subcommands that keep running or work concurrently, such as `headgate run`. Other subcommands, such as
// `headgate status`, use a second binary without it. The tests of their own packages still check them for races.
func Install(tb testing.TB, dir string) {
	tb.Helper()
	command := filepath.Join(dir, "headgate")
	if !race {
		Must(tb, os.Symlink(Binary(), command))
		return
	}
	binaryWithoutRaceDetector := filepath.Join(PublicDir(tb), "headgate")
	Must(tb, Build(binaryWithoutRaceDetector))
	script := fmt.Sprintf(`#!/bin/sh
case "$1" in run | dev | proxy | vip | compare | check) exec '%s' "$@" ;; esac
exec '%s' "$@"
`, Binary(), binaryWithoutRaceDetector)
	Must(tb, os.WriteFile(command, []byte(script), 0o755))
}

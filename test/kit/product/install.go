package product

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

// Install puts the command `headgate` into a folder, for scripts that call it hundreds of times.
// TestMain must have passed RacedHeadgate to Isolate.
//
// Under `go test -race`, only the commands that keep running or work concurrently get the race detector. It adds more than half a second
// to the start of each process, and the packages behind the other commands are tested with it on their own.
func Install(tb testing.TB, dir string) {
	tb.Helper()
	command := filepath.Join(dir, "headgate")
	if !race {
		Must(tb, os.Symlink(Binary(), command))
		return
	}
	plain := filepath.Join(PublicDir(tb), "headgate")
	Must(tb, Build(plain))
	script := fmt.Sprintf(`#!/bin/sh
case "$1" in run | dev | proxy | vip | compare | check) exec '%s' "$@" ;; esac
exec '%s' "$@"
`, Binary(), plain)
	Must(tb, os.WriteFile(command, []byte(script), 0o755))
}

package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/spf13/cobra"

	"headgate/test/kit/needs"
)

// A daemon that is started as root switches to the user who owns both its runtime directory and its state directory. In the other
// cases below it stays root, because no single unprivileged user could write to both directories.
func TestWhose(t *testing.T) {
	needs.OrSkip(t, needs.Root()) // only root can change the owner of a directory
	const somebody = 4711
	folder := func(uid int) string {
		dir := t.TempDir()
		if err := os.Chown(dir, uid, uid); err != nil {
			t.Fatal(err)
		}
		return dir
	}
	// The name of each case says who owns the two directories, or that a directory does not exist yet.
	for name, c := range map[string]struct {
		run, state string
		want       int
	}{
		"root's":                  {folder(0), folder(0), 0},
		"to be made":              {filepath.Join(folder(0), "run"), filepath.Join(folder(0), "state"), 0},
		"another user's":          {folder(somebody), folder(somebody), somebody},
		"one is another user's":   {folder(0), folder(somebody), 0},
		"one of each":             {folder(somebody), folder(somebody + 1), 0},
		"one, the other not made": {filepath.Join(folder(0), "run"), folder(somebody), 0},
	} {
		t.Run(name, func(t *testing.T) {
			cmd := &cobra.Command{}
			configFlags(cmd, "runtime-dir", "state-dir")
			file := filepath.Join(t.TempDir(), "headgate.yaml")
			if err := os.WriteFile(file, nil, 0o600); err != nil {
				t.Fatal(err)
			}
			if err := cmd.ParseFlags([]string{"--config", file, "--runtime-dir", c.run, "--state-dir", c.state}); err != nil {
				t.Fatal(err)
			}
			a, other, err := daemonUnit().account(cmd)
			if err != nil || other != (c.want != 0) || other && a.UID != c.want {
				t.Errorf("user %d, %v, %v; want %d", a.UID, other, err, c.want)
			}
		})
	}
}

package quickstart

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"headgate/test/kit/needs"
	"headgate/test/kit/product"
)

func TestWithoutAptOnlyAMissingProgramStopsTheSetup(t *testing.T) {
	product.DependOnSources(t, "scripts")
	bin := t.TempDir()
	provide := func(programs ...string) {
		needs.OrSkip(t, needs.Programs(programs...))
		for _, name := range programs {
			path, _ := exec.LookPath(name)
			product.Must(t, os.Symlink(path, filepath.Join(bin, name)))
		}
	}
	setUp := func() (string, error) {
		cmd := exec.CommandContext(t.Context(), filepath.Join(root, "scripts/install-deps.sh"), "run")
		cmd.Env = []string{"PATH=" + bin}
		out, err := cmd.CombinedOutput()
		return string(out), err
	}

	provide("bash", "dirname", "grep", "pgrep", "ss", "openssl")
	if needs.Programs("/usr/sbin/curl") != nil { // The script also searches there, and some systems have merged it with /usr/bin.
		if out, err := setUp(); err == nil || !strings.Contains(out, "are missing: curl.") {
			t.Errorf("without curl, the script says %q (%v)", out, err)
		}
	}
	provide("curl")
	if out, err := setUp(); err != nil {
		t.Errorf("with all programs, the script says %q (%v)", out, err)
	}
}

package product

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

// WrapProxy returns a script that runs an nginx binary with more environment variables. The daemon passes none of its own to nginx.
func WrapProxy(tb testing.TB, binary string, variables map[string]string) string {
	tb.Helper()
	script := "#!/bin/bash\n"
	for name, value := range variables {
		script += fmt.Sprintf("export %s='%s'\n", name, value)
	}
	// The master keeps the script's name, because headgate upgrades only an nginx that was started from the configured path.
	script += fmt.Sprintf(`exec -a "$0" '%s' "$@"`, binary)
	path := filepath.Join(PublicDir(tb), "nginx")
	Must(tb, os.WriteFile(path, []byte(script), 0o755))
	return path
}

package doctor

import (
	"strings"
	"testing"
)

// If nginx cannot open a log file, the suggested fix depends on the path. The default log folder is created by systemd-tmpfiles, while
// a custom path comes from the setting accessLog.path.
func TestFixIsSuggestedForUnwritableLogFile(t *testing.T) {
	emptyHostRoot := writeFileTree(t, nil)
	checker := newTestChecker(t, emptyHostRoot)
	checker.Config.AccessLog.Path = "/srv/logs/access.log"
	for path, want := range map[string]string{"/var/log/headgate/access.log": "systemd-tmpfiles", "/srv/logs/access.log": "accessLog.path"} {
		if advice := checker.fixForNginxError(`open() "` + path + `" failed (13: Permission denied)`); !strings.Contains(advice, want) {
			t.Errorf("the advice for %s is %q, want one with %s", path, advice, want)
		}
	}
}

package doctor

import (
	"strings"
	"testing"
)

func TestALogThatNginxCannotOpenHasARemedy(t *testing.T) {
	r := subject(t, host(t, nil))
	r.Config.AccessLog.Path = "/srv/logs/access.log"
	for path, want := range map[string]string{"/var/log/headgate/access.log": "systemd-tmpfiles", "/srv/logs/access.log": "accessLog.path"} {
		if advice := r.adviceOn(`open() "` + path + `" failed (13: Permission denied)`); !strings.Contains(advice, want) {
			t.Errorf("the advice for %s is %q, want one with %s", path, advice, want)
		}
	}
}

package daemon

import (
	"fmt"
	"strings"
)

// pendingRestart returns the status message for changed settings that only take effect after a systemd unit is restarted.
// It returns nil if there are no such settings.
func pendingRestart(unit string, keys []string) []string {
	if len(keys) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("run `systemctl restart %s` to apply %s", unit, strings.Join(keys, ", "))}
}

package daemon

import (
	"fmt"
	"strings"
)

// pendingRestart is the entry of Status.PendingRestart for the keys that wait for a restart of a unit. It is empty without keys.
func pendingRestart(unit string, keys []string) []string {
	if len(keys) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("run `systemctl restart %s` to apply %s", unit, strings.Join(keys, ", "))}
}

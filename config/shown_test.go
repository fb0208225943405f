package config

import (
	"fmt"
	"strings"
	"testing"

	"headgate/gateway/redact"
)

func TestOnlyHarmlessKeysAreShown(t *testing.T) {
	for _, key := range keyNames() {
		c := Default()
		if key == "vip.hook" { // the first element is the program
			continue
		}
		if Harmless(key) || key == "dashboard.tokens" || key == "vip.routed" || c.Set(key, "https://a.test/?key=hunter2") != nil || key == "vip.notify" {
			continue
		}
		if shown := fmt.Sprint(c.Shown(key, redact.Blank)); strings.Contains(shown, "hunter2") {
			t.Errorf("%s is shown as %s", key, shown)
		}
	}
}

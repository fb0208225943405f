package vipd

import (
	"slices"
	"testing"

	"headgate/config"
)

// keysForRestart returns the changed keys that take effect only after a restart of the VIP process. The log level is not such a key.
func TestAnAddedAddressNeedsARestart(t *testing.T) {
	running := config.Default()
	running.VIP.Addresses = []string{"192.0.2.10"}
	next := running
	next.Log.Level = config.Debug
	if keys := keysForRestart(running, next); len(keys) > 0 {
		t.Errorf("a key that a reload applies needs a restart: %q", keys)
	}
	next.VIP.Addresses = []string{"192.0.2.10", "192.0.2.20"}
	if keys := keysForRestart(running, next); !slices.Equal(keys, []string{"vip.addresses"}) {
		t.Errorf("got %q, want vip.addresses", keys)
	}
}

package daemon

import (
	"slices"
	"testing"

	"headgate/sync/api/admin"
)

func TestRefusedBGPKeysAreNotCalledInForce(t *testing.T) {
	r := admin.Reconfiguration{Reload: []string{"bgp.advertisements", "bgp.peers", "log.level"}}
	for range 2 { // once for the configuration, and once for the answer of the VIP process
		bgpAwaitsRestart(&r)
	}
	if !slices.Equal(r.Reload, []string{"log.level"}) || !slices.Equal(r.RestartVIP, []string{"bgp.advertisements", "bgp.peers"}) {
		t.Errorf("in force: %v; after a restart: %v", r.Reload, r.RestartVIP)
	}
}

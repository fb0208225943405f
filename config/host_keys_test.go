package config

import (
	"maps"
	"slices"
	"testing"
)

// The edge hosts of a group compare the settings that must be the same on all of them. That comparison must leave out default values,
// and keys that may differ per host.
func TestGroupWideValuesOmitDefaultsAndPerHostKeys(t *testing.T) {
	c := Default()
	// These keys may differ per host.
	c.Gossip.Host, c.VIP.Priority, c.Proxy.WorkerProcesses, c.StateDir, c.Tracing.CAFile = "edge2", 7, 3, "/srv/state", "/etc/ca.pem"
	// These keys are group-wide, but an empty list of namespaces equals the default.
	c.SSLRedirect, c.VIP.Addresses, c.Namespaces = false, []string{"192.0.2.10"}, []string{}
	if got := slices.Sorted(maps.Keys(c.GroupWideValues())); !slices.Equal(got, []string{"sslRedirect", "vip.addresses"}) {
		t.Errorf("the keys are %q", got)
	}
}

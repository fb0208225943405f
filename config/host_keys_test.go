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
	c.Gossip.Host = "edge2"
	c.VIP.Priority = 7
	c.Proxy.WorkerProcesses = 3
	c.StateDir = "/srv/state"
	c.Tracing.CAFile = "/etc/ca.pem"
	// These three keys are group-wide. The last one must still be left out, because an empty list of namespaces equals the default.
	c.SSLRedirect = false
	c.VIP.Addresses = []string{"192.0.2.10"}
	c.Namespaces = []string{}
	if got := slices.Sorted(maps.Keys(c.GroupWideValues())); !slices.Equal(got, []string{"sslRedirect", "vip.addresses"}) {
		t.Errorf("the keys are %q", got)
	}
}

// "guardLoosePaths: false" turns a guard off that is on without the key, so a host with that line differs from one without it.
func TestGroupWideValuesIncludeADefaultThatHasAnEffectIfWritten(t *testing.T) {
	for _, key := range keysWithExceptions() {
		c := Default()
		c.MarkExplicit(key)
		if got := slices.Sorted(maps.Keys(c.GroupWideValues())); !slices.Equal(got, []string{key}) {
			t.Errorf("with %s written, the keys are %q", key, got)
		}
	}
}

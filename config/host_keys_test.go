package config

import (
	"maps"
	"slices"
	"testing"
)

func TestCommonLeavesOutDefaultsAndKeysOfTheHost(t *testing.T) {
	c := Default()
	c.Gossip.Host, c.VIP.Priority, c.Proxy.WorkerProcesses, c.StateDir, c.Tracing.CAFile = "edge2", 7, 3, "/srv/state", "/etc/ca.pem"
	c.SSLRedirect, c.VIP.Addresses, c.Namespaces = false, []string{"192.0.2.10"}, []string{}
	if got := slices.Sorted(maps.Keys(c.Common())); !slices.Equal(got, []string{"sslRedirect", "vip.addresses"}) {
		t.Errorf("the keys are %q", got)
	}
}

package config

import (
	"maps"
	"slices"
	"strings"
	"testing"
)

func TestCommonLeavesOutDefaultsAndKeysOfTheHost(t *testing.T) {
	c := Default()
	c.Gossip.Host, c.VIP.Priority, c.Proxy.WorkerProcesses, c.StateDir, c.Tracing.CAFile = "edge2", 7, 3, "/srv/state", "/etc/ca.pem"
	c.SSLRedirect, c.VIP.Addresses, c.Namespaces = false, []string{"192.0.2.10"}, []string{}
	if got := slices.Sorted(maps.Keys(c.Common())); !slices.Equal(got, []string{"sslRedirect", "vip.addresses"}) {
		t.Errorf("the keys are %q", got)
	}
	for name := range strings.FieldsSeq(hostKeys) {
		if !strings.HasSuffix(name, ".") && !slices.Contains(keyNames(), name) {
			t.Errorf("%s is not a key", name)
		}
	}
}

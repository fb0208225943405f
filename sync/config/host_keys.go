package config

import (
	"encoding/json"
	"slices"
	"strings"
)

// hostKeys may rightly differ between the hosts of a group: they describe the machine, its place in the network, or its part in an election.
// A name that ends in a dot stands for all keys below it. So may all keys that name a file.
const hostKeys = `kubeconfig manifests pluginDir stateDir runtimeDir geoipDatabase listeners.http listeners.https proxy. log. reconcile. dns. reach.
	healthChecks. accessLog.path metrics.listen metrics.remote.listen dashboard.listen dashboard.url dashboard.service dashboard.tokens webhook.listen
	webhook.clientCA acme.dns.hook publish.addresses gossip. bgp. vip.interface vip.groups vip.priority vip.nopreempt vip.preemptDelay vip.listen
	vip.realtime vip.notify vip.metricsListen`

// OfHost reports whether a key may rightly differ between the hosts of a group.
func OfHost(key string) bool {
	return strings.HasSuffix(key, "File") || slices.ContainsFunc(strings.Fields(hostKeys), func(name string) bool {
		return key == name || strings.HasSuffix(name, ".") && strings.HasPrefix(key, name)
	})
}

// Common returns the values that all hosts of a group should have alike, by key. It leaves out defaults, so that a key that only a newer
// release has makes no difference. The values may hold secrets.
func (c Config) Common() map[string]string {
	values, defaults := map[string]string{}, Default()
	for _, key := range keyNames() {
		if !OfHost(key) && c.Text(key) != defaults.Text(key) {
			text, _ := json.Marshal(c.Value(key)) // unlike Text, it follows pointers; all values can be encoded
			values[key] = string(text)
		}
	}
	return values
}

// InGroup reports whether this host shares addresses with others.
func (c Config) InGroup() bool { return c.SharesAddresses() && len(c.Gossip.Peers) > 0 }

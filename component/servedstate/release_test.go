package servedstate

import (
	"testing"

	"headgate/group"
	"headgate/test/kit/samples"
	"headgate/vip/served"
)

// Hosts of different releases compare their served states during a rolling upgrade.
func TestMessagesOfThePreviousRelease(t *testing.T) {
	samples.DecodeExchanges[group.Message[message], group.Message[message]](t, samples.Previous.Path(string(topic)+".txt"))
}

// The first sample is from a host that read manifests, and the second from one that read a cluster.
func TestMemoryOfReleases(t *testing.T) {
	samples.ForEachReleaseSince(t, "0.5", func(t *testing.T, release samples.Release) {
		for _, name := range []string{"state/served.json", "cluster-state/served.json"} {
			if memory := samples.Decode[served.Memory](t, release.HostFile(t, name)); memory.PeakRoutes == 0 {
				t.Errorf("%s: the host has never served a route: %+v", name, memory)
			}
		}
	})
}

package vipd

import (
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"headgate/api/vipclient"
	"headgate/group/gossip"
	"headgate/sync/status/programmed"
	"headgate/test/kit/samples"
	"headgate/vip/floating"
)

// During a rolling upgrade, other hosts still run the previous release. The tests in this file check that messages and files recorded
// from releases can still be read.

func TestMessagesOfThePreviousRelease(t *testing.T) {
	fileOf := func(topic gossip.Topic) string { return samples.Previous.Path(string(topic) + ".txt") }
	samples.DecodeExchanges[[]netip.AddrPort, []vipclient.Outcome](t, fileOf(gossip.TopicConnectivityTest))
	samples.DecodeExchanges[vipclient.HolderRequest, programmed.Response](t, fileOf(gossip.TopicVIPHolder))
	for _, sample := range samples.Messages(t, fileOf(gossip.TopicVIPHolder), "request") {
		// A request to the holder of a virtual IP wraps another message, which must decode too.
		envelope := samples.Decode[vipclient.HolderRequest](t, sample)
		samples.Decode[programmed.Request](t, envelope.Payload)
	}
	for _, sample := range samples.Messages(t, fileOf(gossip.TopicFloatingIPs), "response") {
		samples.Decode[[]floating.Assignment](t, sample)
	}
}

func TestMemberMetadataOfThePreviousRelease(t *testing.T) {
	sample := samples.Messages(t, samples.Previous.Path("metadata.txt"), "metadata")[0]
	got := parseMember(gossip.Member{Meta: sample}, 1) // 1 is the default port, which the metadata must override
	if port := got.heartbeatAddress.Port(); port != 7947 {
		t.Errorf("%q: the heartbeat port is %d, want 7947", sample, port)
	}
	if got.lacksHook {
		t.Errorf("%q: the host's vip.hook was not recognized", sample)
	}
	if len(got.linkAddresses) != 2 {
		t.Errorf("%q: the host's addresses are %v, want two", sample, got.linkAddresses)
	}
}

func TestMemberHistoryOfReleases(t *testing.T) {
	samples.ForEachRelease(t, func(t *testing.T, release samples.Release) {
		path := filepath.Join(t.TempDir(), "gossip-members.json") // a copy, because loading renames a file that it cannot read
		sample := release.HostFile(t, "state/gossip-members.json")
		if err := os.WriteFile(path, sample, 0o600); err != nil {
			t.Fatal(err)
		}
		history := loadMemberHistory(path, nil, slog.New(slog.DiscardHandler))
		if got := fmt.Sprint(history.addresses); got != "[192.0.2.1:7946 192.0.2.2:7946]" {
			t.Errorf("the earlier members are %s", got)
		}
	})
}

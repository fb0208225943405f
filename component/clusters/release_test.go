package clusters

import (
	"testing"

	"headgate/group"
	"headgate/test/kit/samples"
)

// During a rolling upgrade, gateway hosts with different releases exchange messages about the clusters' traffic shares and about
// draining. The samples that were recorded from release 0.4 must still decode.
func TestMessagesOfRelease04(t *testing.T) {
	samples.DecodeExchanges[group.Message[request], group.Message[response]](t, "testdata/0.4/"+string(recordTopic)+".txt")
	samples.DecodeExchanges[group.Message[string], group.Message[HostDrain]](t, "testdata/0.4/"+string(drainTopic)+".txt")
}

// After an upgrade, the files of release 0.4 must still be readable: the record of traffic shares, and each cluster's cached endpoints.
func TestFilesOfRelease04(t *testing.T) {
	const stateDir = "../../test/e2e/upgrade/testdata/0.4/cluster-state"
	samples.Decode[storedRecord](t, samples.File(t, recordFile(stateDir)))
	record, err := ReadRecord(stateDir)
	if err != nil || record.Home != "green" || record.NamespaceShares["default"]["blue"].Weight != 70 {
		t.Fatalf("the record is %+v, %v", record, err)
	}
	for _, cluster := range []string{"blue", "green"} {
		m := member{folder: memberFolder(stateDir, cluster)}
		sample := samples.File(t, m.file())
		samples.Decode[endpoints](t, sample)
		if stored, err := parseEndpoints(sample); err != nil || len(stored.Objects.Services) != 2 {
			t.Errorf("the endpoints of %s are %+v, %v", cluster, stored, err)
		}
	}
}

package clusters

import (
	"testing"

	"headgate/group"
	"headgate/test/kit/samples"
)

// During a rolling upgrade, gateway hosts with different releases exchange messages about the clusters' traffic shares (recordTopic) and
// about draining (drainTopic). The samples that were recorded from release 0.4 must still decode. Each file holds the messages of one
// topic. The type arguments of DecodeExchanges are the current types of that topic's requests and responses. The samples package fails the
// test if decoding loses any field.
func TestMessagesOfRelease04(t *testing.T) {
	samples.DecodeExchanges[group.Message[request], group.Message[response]](t, "testdata/0.4/"+string(recordTopic)+".txt")
	samples.DecodeExchanges[group.Message[string], group.Message[HostDrain]](t, "testdata/0.4/"+string(drainTopic)+".txt")
}

// After an upgrade, the files of release 0.4 must still be readable: the record of traffic shares, and each cluster's cached endpoints.
func TestFilesOfRelease04(t *testing.T) {
	// The sample has the clusters blue and green, with two Services each. green is the home cluster, whose objects define the routes.
	// Each file is read twice: by samples.Decode, which detects lost fields, and by the daemon's own code.
	const stateDir = "../../test/e2e/upgrade/testdata/0.4/cluster-state"
	samples.Decode[storedRecord](t, samples.File(t, recordFile(stateDir)))
	record, err := ReadRecord(stateDir)
	if err != nil {
		t.Fatal(err)
	}
	if record.Home != "green" {
		t.Errorf("the home is %q, want green", record.Home)
	}
	if got := record.NamespaceShares["default"]["blue"].Weight; got != 70 {
		t.Errorf("blue has the weight %d in the namespace default, want 70", got)
	}
	for _, cluster := range []string{"blue", "green"} {
		watcher := clusterWatcher{folder: watcherFolder(stateDir, cluster)}
		endpointsFile := watcher.cacheFile()
		sample := samples.File(t, endpointsFile)
		samples.Decode[endpoints](t, sample)
		stored, err := parseEndpoints(sample)
		if err != nil {
			t.Fatalf("%s: %v", cluster, err)
		}
		if got := len(stored.Objects.Services); got != 2 {
			t.Errorf("%s has %d Services, want 2", cluster, got)
		}
	}
}

package clusters

import (
	"testing"

	"headgate/group"
	"headgate/test/kit/samples"
)

// During a rolling upgrade, gateway hosts with different releases exchange messages about the clusters' traffic shares (recordTopic) and
// about draining (drainTopic). The samples that were recorded from releases must still decode.
func TestMessagesOfThePreviousRelease(t *testing.T) {
	samples.DecodeExchanges[group.Message[request], group.Message[response]](t, samples.Previous.Path(string(recordTopic)+".txt"))
	samples.DecodeExchanges[group.Message[string], group.Message[HostDrain]](t, samples.Previous.Path(string(drainTopic)+".txt"))
}

// After an upgrade, the files of a release must still be readable: the record of traffic shares, and each cluster's cached endpoints.
func TestFilesOfReleases(t *testing.T) {
	samples.ForEachRelease(t, func(t *testing.T, release samples.Release) {
		// The sample has the clusters blue and green. green is the home cluster, whose objects define the routes.
		// Each file is read twice: by samples.Decode, which detects lost fields, and by the daemon's own code.
		stateDir := release.HostPath(t, "cluster-state")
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
		wantServices := map[samples.Release]int{"0.4": 2, "0.5": 4, "0.6": 3, "0.7": 3, "1.0": 3, "1.1": 3, "1.2": 3}[release]
		for _, cluster := range []string{"blue", "green"} {
			watcher := clusterWatcher{folder: watcherFolder(stateDir, cluster)}
			endpointsFile := watcher.cacheFile()
			sample := samples.File(t, endpointsFile)
			samples.Decode[endpoints](t, sample)
			stored, err := parseEndpoints(sample)
			if err != nil {
				t.Fatalf("%s: %v", cluster, err)
			}
			if got := len(stored.Objects.Services); got != wantServices {
				t.Errorf("%s has %d Services, want %d", cluster, got, wantServices)
			}
		}
	})
}

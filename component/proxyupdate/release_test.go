package proxyupdate

import (
	"testing"

	"headgate/group"
	"headgate/test/kit/samples"
)

// Hosts of different releases must see each other's claims, or they could replace their nginx at the same moment.
func TestTurnsOfThePreviousRelease(t *testing.T) {
	samples.DecodeExchanges[group.Message[struct{}], group.Message[turnResponse]](t, samples.Previous.Path(string(turnTopic)+".txt"))
}

// The process that reports a failure and the process that reads it can run different releases.
func TestFailuresOfReleases(t *testing.T) {
	samples.DecodeMessages[upgradeResponse](t, samples.Previous.Path("upgrade.txt"), "response")
	samples.ForEachReleaseSince(t, "0.5", func(t *testing.T, release samples.Release) {
		path := release.HostPath(t, "run/proxy/upgrade-failure.json")
		want := samples.Decode[failure](t, samples.File(t, path))
		if got := failureFile(path).read(); got != want {
			t.Errorf("read %+v, want %+v", got, want)
		}
	})
}

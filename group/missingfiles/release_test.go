package missingfiles

import (
	"testing"

	"headgate/group"
	"headgate/test/kit/samples"
)

// The current code must decode the messages and the state file that a release wrote, so that hosts can be upgraded one at a time.
func TestMessagesAndFileOfReleases(t *testing.T) {
	samples.DecodeExchanges[group.Message[listRequest], group.Message[listResponse]](t, samples.Previous.Path("files.txt"))
	samples.ForEachRelease(t, func(t *testing.T, release samples.Release) {
		samples.Decode[expectation](t, release.HostFile(t, "new-host-state/expected-files.json"))
	})
}

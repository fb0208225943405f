package missingfiles

import (
	"testing"

	"headgate/group"
	"headgate/test/kit/samples"
)

// The current code must decode the messages and the state file that a release wrote, so that hosts can be upgraded one at a time.
// The messages are a host's request for the list of files that it should have, and the response. The state file holds an expectation:
// the files that the host is still waiting for. Each call decodes a recorded sample, and fails if encoding it again loses a value.
func TestMessagesAndFileOfReleases(t *testing.T) {
	samples.ForEachRelease(t, func(t *testing.T, release samples.Release) {
		samples.DecodeExchanges[group.Message[listRequest], group.Message[listResponse]](t, release.Path("files.txt"))
		samples.Decode[expectation](t, release.HostFile(t, "new-host-state/expected-files.json"))
	})
}

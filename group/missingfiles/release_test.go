package missingfiles

import (
	"testing"

	"headgate/group"
	"headgate/test/kit/samples"
)

// The current code must decode the messages and the state file that release 0.4 wrote, so that hosts can be upgraded one at a time.
// The messages are a host's request for the list of files that it should have, and the response. The state file holds an expectation:
// the files that the host is still waiting for. Each call decodes a recorded sample, and fails if encoding it again loses a value.
func TestMessagesAndFileOfRelease04(t *testing.T) {
	samples.DecodeExchanges[group.Message[listRequest], group.Message[listResponse]](t, "testdata/0.4/files.txt")
	samples.Decode[expectation](t, samples.File(t, "../../test/e2e/upgrade/testdata/0.4/new-host-state/expected-files.json"))
}

package missingfiles

import (
	"testing"

	"headgate/group"
	"headgate/test/kit/samples"
)

// The current code must decode the messages and the state file that release 0.4 wrote, so that hosts can be upgraded one at a time.
func TestMessagesAndFileOfRelease04(t *testing.T) {
	samples.DecodeExchanges[group.Message[listRequest], group.Message[listResponse]](t, "testdata/0.4/files.txt")
	samples.Decode[expectation](t, samples.File(t, "../../test/e2e/upgrade/testdata/0.4/new-host-state/expected-files.json"))
}

package drift

import (
	"testing"

	"headgate/group"
	"headgate/test/kit/samples"
)

// During a rolling upgrade, hosts of different releases exchange these messages. The messages recorded from release 0.4 must still decode.
func TestMessagesOfRelease04(t *testing.T) {
	samples.DecodeExchanges[group.Message[request], group.Message[response]](t, "testdata/0.4/summary.txt")
}

package drift

import (
	"testing"

	"headgate/group"
	"headgate/test/kit/samples"
)

// During a rolling upgrade, hosts of different releases exchange this package's requests and responses. The file has messages that were
// recorded from release 0.4. DecodeExchanges fails the test if the current types would lose any of their values.
func TestMessagesOfRelease04(t *testing.T) {
	samples.DecodeExchanges[group.Message[request], group.Message[response]](t, "testdata/0.4/summary.txt")
}

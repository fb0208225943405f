package drift

import (
	"testing"

	"headgate/group"
	"headgate/test/kit/samples"
)

// During a rolling upgrade, hosts of different releases exchange this package's requests and responses.
func TestMessagesOfThePreviousRelease(t *testing.T) {
	samples.DecodeExchanges[group.Message[request], group.Message[response]](t, samples.Previous.Path("summary.txt"))
}

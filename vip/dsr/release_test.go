package dsr

import (
	"testing"

	"headgate/test/kit/samples"
)

// During a rolling upgrade, hosts of different releases exchange their state of direct server return. The files hold requests and
// responses that a release has sent, and the current types must still decode them.
func TestDecodesMessagesOfThePreviousRelease(t *testing.T) {
	samples.DecodeExchanges[syncRequest, syncResponse](t, samples.Previous.Path("direct.txt"))
	samples.DecodeExchanges[syncRequest, syncResponse](t, samples.Previous.Path("pins.txt"))
}

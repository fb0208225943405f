package dsr

import (
	"testing"

	"headgate/test/kit/samples"
)

// During a rolling upgrade, hosts of different releases exchange their state of direct server return. The files hold requests and
// responses that release 0.4 has sent, and the current types must still decode them.
func TestDecodesMessagesOfRelease04(t *testing.T) {
	samples.DecodeExchanges[syncRequest, syncResponse](t, "testdata/0.4/direct.txt")
	samples.DecodeExchanges[syncRequest, syncResponse](t, "testdata/0.4/pins.txt")
}

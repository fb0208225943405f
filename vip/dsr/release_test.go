package dsr

import (
	"testing"

	"headgate/test/kit/samples"
)

// During a rolling upgrade, hosts of different releases exchange their state of direct server return. The files hold requests and
// responses that a release has sent, and the current types must still decode them.
func TestDecodesMessagesOfReleases(t *testing.T) {
	samples.ForEachRelease(t, func(t *testing.T, release samples.Release) {
		samples.DecodeExchanges[syncRequest, syncResponse](t, release.Path("direct.txt"))
		samples.DecodeExchanges[syncRequest, syncResponse](t, release.Path("pins.txt"))
	})
}

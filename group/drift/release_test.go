package drift

import (
	"testing"

	"headgate/group"
	"headgate/test/kit/samples"
)

// During a rolling upgrade, hosts of different releases exchange this package's requests and responses. The file has messages that were
// recorded from a release. DecodeExchanges fails the test if the current types would lose any of their values.
func TestMessagesOfReleases(t *testing.T) {
	samples.ForEachRelease(t, func(t *testing.T, release samples.Release) {
		samples.DecodeExchanges[group.Message[request], group.Message[response]](t, release.Path("summary.txt"))
	})
}

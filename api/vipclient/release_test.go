package vipclient

import (
	"testing"

	"headgate/test/kit/samples"
)

// The daemon, the VIP process and the commands of a host run different releases until an upgrade has restarted both processes.
func TestMessagesOfReleases(t *testing.T) {
	samples.ForEachReleaseSince(t, "0.5", func(t *testing.T, release samples.Release) {
		samples.DecodeExchanges[Message, RelayResponse](t, release.Path("message.txt"))
		samples.DecodeExchanges[HolderRequest, RelayResponse](t, release.Path("holder.txt"))
		samples.DecodeExchanges[Order, Done](t, release.Path("move.txt"))
		samples.DecodeMessages[ClusterCredentials](t, release.Path("credentials.txt"), "request")
		samples.DecodeMessages[Status](t, release.Path("status.txt"), "response")
		samples.DecodeMessages[BGP](t, release.Path("bgp.txt"), "response")
		samples.DecodeMessages[PortCheck](t, release.Path("trial.txt"), "response")
	})
}

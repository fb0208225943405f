package vipclient

import (
	"testing"

	"headgate/test/kit/samples"
)

// The daemon, the VIP process and the commands of a host run different releases until an upgrade has restarted both processes.
func TestMessagesOfThePreviousRelease(t *testing.T) {
	samples.DecodeExchanges[Message, RelayResponse](t, samples.Previous.Path("message.txt"))
	samples.DecodeExchanges[HolderRequest, RelayResponse](t, samples.Previous.Path("holder.txt"))
	samples.DecodeExchanges[Order, Done](t, samples.Previous.Path("move.txt"))
	samples.DecodeMessages[ClusterCredentials](t, samples.Previous.Path("credentials.txt"), "request")
	samples.DecodeMessages[Status](t, samples.Previous.Path("status.txt"), "response")
	samples.DecodeMessages[BGP](t, samples.Previous.Path("bgp.txt"), "response")
	samples.DecodeMessages[PortCheck](t, samples.Previous.Path("trial.txt"), "response")
}

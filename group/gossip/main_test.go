package gossip

import (
	"testing"

	"go.uber.org/goleak"
)

// TestMain fails if a test leaks a goroutine. It ignores the goroutines that memberlist's Shutdown does not wait for: a running probe,
// a running state sync, and the reply to an indirect ping. These goroutines end on their own timeouts.
func TestMain(m *testing.M) {
	const list = "github.com/hashicorp/memberlist.(*Memberlist)."
	goleak.VerifyTestMain(m,
		goleak.IgnoreAnyFunction(list+"triggerFunc"),
		goleak.IgnoreAnyFunction(list+"pushPullTrigger"),
		goleak.IgnoreAnyFunction(list+"sendPingAndWaitForAck"),
		goleak.IgnoreAnyFunction(list+"handleIndirectPing.func2"),
	)
}

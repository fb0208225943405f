package gossip

import (
	"testing"

	"go.uber.org/goleak"
)

// TestMain fails if a test leaks a goroutine. It ignores the goroutines that memberlist's Shutdown does not wait for: a running probe,
// a running state sync, and the reply to an indirect ping. These goroutines end on their own timeouts.
func TestMain(m *testing.M) {
	const memberlistPrefix = "github.com/hashicorp/memberlist.(*Memberlist)."
	goleak.VerifyTestMain(m,
		goleak.IgnoreAnyFunction(memberlistPrefix+"triggerFunc"),
		goleak.IgnoreAnyFunction(memberlistPrefix+"pushPullTrigger"),
		goleak.IgnoreAnyFunction(memberlistPrefix+"sendPingAndWaitForAck"),
		goleak.IgnoreAnyFunction(memberlistPrefix+"handleIndirectPing.func2"),
	)
}

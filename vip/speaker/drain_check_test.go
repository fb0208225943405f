package speaker

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"headgate/vip/grade"
)

func TestADrainNeedsASuccessorThatIsNotBehind(t *testing.T) {
	inEachMode(t, func(t *testing.T, v VIP) {
		sim := startGradedGroup(t, 3, v)
		owner := sim.serving()[0]
		second := sim.hostAfter(owner)
		third := sim.hostAfter(second)
		expect := func(step string, h *simHost, want string) {
			t.Helper()
			sim.run(time.Second)
			err := h.machine.checkSuccessors(h.clock())
			if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("%s: got %v, want %q", step, err, want)
			}
		}
		expect("a healthy group", owner, "")
		second.setFaults(grade.DaemonLost)
		expect("one successor is current", owner, "")
		third.drain()
		expect("the current successor is drained", owner, string(second.name)+" is stale: the daemon has stopped answering")
		expect("a host without a VIP", third, "")
		owner.setFaults(grade.SourceUnreadable)
		expect("both are stale", owner, "")
		owner.setFaults()
		second.drain()
		expect("there is no successor, so the VIP would stay", owner, "")
	})
}

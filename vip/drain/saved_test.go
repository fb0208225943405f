package drain_test

import (
	"testing"

	"headgate/test/kit/savedrules"
)

// A host may save its firewall at any time, also while connections drain. If it loads that file later, the copy of the table must do no
// harm, and the next move must work.
func TestASavedRulesetLoadsAtBoot(t *testing.T) {
	bothFamilies(t, func(t *testing.T, n network) {
		l := newLab(t, n)
		l.lan.Join(t, l.oldOwner.Namespace, "eth1")
		l.oldOwner.startServer()
		l.newOwner.startServer()
		l.oldOwner.addVIP(n.vip)
		l.moveVIP(l.oldOwner, l.newOwner, n.oldOwner.Addr())
		for _, e := range []*edge{l.oldOwner, l.newOwner} {
			if out, err := e.Shell("nft flush ruleset && nft -f " + savedrules.LoadAtBoot(t, e.Namespace)); err != nil {
				t.Fatal(err, out)
			}
		}

		flows := l.openFlows(5)
		if got := countAlive(flows, waitTimeout); got != len(flows) || l.newOwner.forwardedPackets() > 0 {
			t.Errorf("%d of %d new flows live, and %d packets were forwarded", got, len(flows), l.newOwner.forwardedPackets())
		}
		l.moveVIP(l.newOwner, l.oldOwner, n.newOwner.Addr())
		flows = append(flows, l.openFlows(5)...)
		l.moveVIP(l.oldOwner, l.newOwner, n.oldOwner.Addr())
		if got := countAlive(flows, waitTimeout); got != len(flows) {
			t.Errorf("%d of %d flows have survived the next moves", got, len(flows))
		}
	})
}

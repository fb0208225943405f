package served

import "testing"

func TestANewUIDIsAnotherClusterOnlyWithAnotherKubeconfig(t *testing.T) {
	with := func(kubeconfig, uid string) Observation {
		o := reads(uid, 20)
		o.Access = kubeconfig
		return o
	}
	p := newPair(t)
	outdated := with("b", "blue")
	p.expectFaults(with("a", "blue"), outdated, "", "")
	p.expectFaults(with("a", ""), outdated, "", "")
	p.expectFaults(with("a", "second"), outdated, "", "")
	p.a = NewTracker(p.now, p.a.Memory())
	p.expectFaults(with("a", "third"), outdated, "", "")
	p.expectFaults(with("a with a new token", "third"), outdated, "", "")
	p.expectFaults(with("a of the test cluster", "green"), outdated, OtherCluster, "")
	p.expectFaults(with("a of the test cluster", "second green"), outdated, OtherCluster, "")
	p.expectFaults(with("a", "third"), with("b", "third"), "", "")
	if got := p.a.Memory().GroupCluster.Identity; got != "third" {
		t.Errorf("the group's cluster is %q, want the UID that both hosts read", got)
	}
}

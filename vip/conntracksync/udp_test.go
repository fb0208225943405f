package conntracksync

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"headgate/vip/conntrack"
)

func udpFlowFrom(port uint16) conntrack.Flow {
	f := flowFrom(port)
	f.Protocol, f.TimeoutSeconds = unix.IPPROTO_UDP, 30
	return f
}

// copyTo sends a snapshot of the owner's flows to the standby.
func (l *sweepLab) copyTo(standby *sweepLab, edge fixedOwner) {
	l.link.unsent = nil
	l.now = l.now.Add(2 * snapshotInterval)
	l.sender.advanceSweep(l.now)
	standby.sender.Edge = edge
	l.deliver(standby.receiverFrom("owner"), l.link.unsent)
}

// A full table evicts only entries that are not assured.
func TestAUDPCopyIsAssuredOnlyIfItsOriginalIs(t *testing.T) {
	owner, standby := newSweepLab(t), newSweepLab(t)
	f := udpFlowFrom(1)
	owner.must(owner.sender.table.Add(f))
	for _, isLongLived := range []bool{false, true} {
		if isLongLived {
			owner.must(owner.sender.table.AssureCopy(f.Key))
		}
		owner.copyTo(standby, fixedOwner{})
		if got, found := standby.sender.table.Find(f.Key); !found || got.Assured != isLongLived {
			t.Errorf("got the copy %+v, want one with Assured = %t", got, isLongLived)
		}
	}
}

// An owner that has missed a rollout still has flows to the removed pod.
func TestAFlowToARemovedPodIsNotCopied(t *testing.T) {
	owner, standby := newSweepLab(t), newSweepLab(t)
	f := udpFlowFrom(1)
	owner.must(owner.sender.table.Add(f))
	owner.copyTo(standby, fixedOwner{removedBackend: f.Backend})
	if got, found := standby.sender.table.Find(f.Key); found {
		t.Errorf("the standby has stored %+v", got)
	}
}

func TestASnapshotRemovesTheCopyOfAWithheldFlow(t *testing.T) {
	owner, standby := newSweepLab(t), newSweepLab(t)
	withheld, ordinary := udpFlowFrom(1), udpFlowFrom(2)
	owner.withheld = withheld.Key
	owner.must(errors.Join(owner.sender.table.Add(withheld), owner.sender.table.Add(ordinary), standby.sender.table.Add(withheld)))
	owner.copyTo(standby, fixedOwner{})
	if got, found := standby.sender.table.Find(withheld.Key); found {
		t.Errorf("the standby has kept %+v", got)
	}
	if _, found := standby.sender.table.Find(ordinary.Key); !found {
		t.Error("the standby has no copy of the other flow")
	}
}

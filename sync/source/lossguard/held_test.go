package lossguard

import (
	"testing"

	"headgate/gateway/snapshot"
)

// After a mass deletion during a connection fault, the filter holds (keeps serving) the deleted objects. Nodes are an optional kind: losing
// only the Nodes must not start such a hold. But a hold must include the Nodes, because the held endpoints are reached through them.
func TestOptionalKindsAreHeldWithTheRestButCauseNoHold(t *testing.T) {
	s := newScenario(t, 40)
	withNodes := s.snapshot()
	for i := range 40 {
		withNodes.Nodes = append(withNodes.Nodes, &snapshot.Node{Key: appKey(i)})
	}
	withoutNodes := s.snapshot()
	s.injectFault()

	// First, only the Nodes disappear.
	s.filter.Pass(s.now, withNodes, s.health)
	if out := s.filter.Pass(s.now, withoutNodes, s.health); len(out.Nodes) != 0 || s.filter.Holding() {
		t.Errorf("only the nodes are gone, and %d are held", len(out.Nodes))
	}

	// The Nodes return, and then all objects disappear at once.
	s.filter.Pass(s.now, withNodes, s.health)
	if out := s.filter.Pass(s.now, &snapshot.Snapshot{}, s.health); len(out.Nodes) != 40 {
		t.Errorf("everything is gone, and %d of 40 nodes are held", len(out.Nodes))
	}
}

package lossguard

import (
	"testing"

	"headgate/gateway/snapshot"
)

// Held endpoints are of no use without the nodes that they are reached through.
func TestOptionalKindsAreHeldWithTheRestButCauseNoHold(t *testing.T) {
	s := newScene(t, 40)
	full := s.snapshot()
	for i := range 40 {
		full.Nodes = append(full.Nodes, &snapshot.Node{Meta: snapshot.Meta{Key: key(i)}})
	}
	s.trouble()
	s.filter.Pass(s.now, full, s.signs)
	if out := s.pass(); len(out.Nodes) != 0 || s.filter.Holding() {
		t.Errorf("only the nodes are gone, and %d are held", len(out.Nodes))
	}
	s.filter.Pass(s.now, full, s.signs)
	if out := s.filter.Pass(s.now, &snapshot.Snapshot{}, s.signs); len(out.Nodes) != 40 {
		t.Errorf("everything is gone, and %d of 40 nodes are held", len(out.Nodes))
	}
}

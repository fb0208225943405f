package planning

import "testing"

// The planner must create one IP route per node. Replacing pods or marking nodes as not ready must not change these routes.
func TestEachNodeKeepsItsRoute(t *testing.T) {
	f := Measure(1)
	t.Logf("%+v", f)
	if f.Routes != Nodes || f.Churn != 0 {
		t.Errorf("got %d routes and %d route changes, want %d routes and no changes", f.Routes, f.Churn, Nodes)
	}
}

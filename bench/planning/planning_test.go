package planning

import "testing"

// The planner must create one IP route per node. Replacing pods or marking nodes as not ready must not change these routes.
func TestEachNodeKeepsItsRoute(t *testing.T) {
	results := Measure(1)
	t.Logf("%+v", results)
	if results.Routes != Nodes || results.Churn != 0 {
		t.Errorf("got %d routes and %d route changes, want %d routes and no changes", results.Routes, results.Churn, Nodes)
	}
}

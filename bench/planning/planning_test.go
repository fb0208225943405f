package planning

import "testing"

// The planner must create one IP route per node. Replacing pods or marking nodes as not ready must not change these routes.
func TestEachNodeKeepsItsRoute(t *testing.T) {
	// A run plans the routes to the pods of a simulated cluster, and then applies those changes. Churn counts the changed routes.
	const runs = 1
	results := Measure(runs)
	t.Logf("%+v", results)
	if results.Routes != Nodes || results.Churn != 0 {
		t.Errorf("got %d routes and %d route changes, want %d routes and no changes", results.Routes, results.Churn, Nodes)
	}
}

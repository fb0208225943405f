package planning

import "testing"

// The planner must create one IP route per node. Replacing pods or marking nodes as not ready must not change these routes.
func TestEachNodeKeepsItsRoute(t *testing.T) {
	// Each run plans the routes for a simulated cluster of 1000 nodes (Nodes), and then replaces pods and marks nodes as not ready.
	// results.Churn counts the routes that change as a result.
	const runs = 1
	results := Measure(runs)
	t.Logf("%+v", results)
	if results.Routes != Nodes || results.Churn != 0 {
		t.Errorf("got %d routes and %d route changes, want %d routes and no changes", results.Routes, results.Churn, Nodes)
	}
}

package planning

import "testing"

func TestEachNodeKeepsItsRoute(t *testing.T) {
	f := Measure(1)
	t.Logf("%+v", f)
	if f.Routes != Nodes || f.Churn != 0 {
		t.Fail()
	}
}

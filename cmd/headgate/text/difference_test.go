package text

import (
	"testing"

	"headgate/api/admin"
	"headgate/api/diffreport"
	"headgate/gateway/plan"
)

// The test prints an empty report of `headgate diff`, and then a report with every kind of entry. Reloads are changes that need a
// reload of nginx, and pushes are changes that do not.
func TestDifference(t *testing.T) {
	r := diffreport.Report{Revision: 7}
	if got := printed(t, Difference, r); got != "nothing would change at revision 7\n" {
		t.Errorf("without changes: %q", got)
	}
	r.Reloads = []diffreport.Reload{{Reason: plan.FirstStart}, {Reason: plan.Listener, Detail: "+ http 127.0.0.1:81"}}
	r.Pushes = []diffreport.Change{
		{Action: diffreport.Add, Kind: "host", Name: "store.test"},
		{Action: diffreport.Remove, Kind: "host", Name: "shop.test"},
		{Action: diffreport.Edit, Kind: "upstream", Name: "shop/web/80", Details: []string{"+ endpoint 192.0.2.11:8080", "- endpoint 192.0.2.10:8080"}},
	}
	r.Problems.New = []admin.Problem{{Origin: "site.yaml:1", Reason: "Unreadable", Message: "not YAML"}}
	r.Problems.Gone = []admin.Problem{{Kind: "Ingress", Namespace: "shop", Name: "web", Reason: "BackendNotFound", Message: "no Service"}}
	r.Notes = []string{"regular expressions were not checked"}
	golden(t, "difference.txt", printed(t, Difference, r))
}

package check

import (
	"strings"
	"testing"

	"headgate/sync/gossip"
)

func TestHostsThatAreTooOldForPoliciesAreNamed(t *testing.T) {
	r := &run{}
	r.members(t.Context(), gossip.Status{Host: "new", Members: []gossip.Member{
		{Name: "new", Meta: []byte("vip=7947 policies 192.0.2.1")}, {Name: "old", Meta: []byte("vip=7947 192.0.2.2")}, {Name: "starting"},
	}})
	var warnings []string
	for _, l := range r.lines {
		if l.Verdict != OK {
			warnings = append(warnings, l.Message)
		}
	}
	if len(warnings) != 1 || !strings.HasPrefix(warnings[0], "old runs a release that is too old for EdgePolicies") {
		t.Errorf("%q", warnings)
	}
}

package compose

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"headgate/gateway/compose/internal/attach"
	"headgate/gateway/snapshot"
)

// The policies of a namespace share a memory quota, which here fits a single IP range. Older policies are served first, and equal lists
// count once. So n/b and n/c fit together, and n/a fits only after both are deleted. The namespace n-2 has its own quota.
func TestPolicyMemoryIsLimitedPerNamespace(t *testing.T) {
	policy := func(namespace, name string, ageHours, lastOctet int) *snapshot.EdgePolicy {
		return &snapshot.EdgePolicy{
			Namespace: namespace, Name: name, Created: testNow.Add(-time.Duration(ageHours) * time.Hour),
			Spec: fmt.Appendf(nil, `{"clients": {"allow": ["192.0.2.%d"]}}`, lastOctet),
		}
	}
	b := New(Options{})
	b.state.PolicyBytes = attach.RangeBytes
	all := []*snapshot.EdgePolicy{
		policy("n", "a", 1, 1),
		policy("n", "b", 2, 2),
		policy("n", "c", 3, 2), // the same list as n/b
		policy("n-2", "a", 1, 3),
	}
	for _, c := range []struct {
		policies []*snapshot.EdgePolicy
		served   []bool
	}{
		{policies: all, served: []bool{false, true, true, true}},
		{policies: all[:1], served: []bool{true}},
	} {
		r := b.Build(&snapshot.Snapshot{EdgePolicies: c.policies}, testNow)
		var served []bool
		for _, status := range r.Policies {
			served = append(served, status.Served != nil)
		}
		if !slices.Equal(served, c.served) {
			t.Errorf("served: %v, want %v", served, c.served)
		}
		hasProblems := len(r.Problems) > 0
		wantProblems := slices.Contains(c.served, false)
		if hasProblems != wantProblems {
			t.Errorf("got the problems %v, want some only if a policy is not served", r.Problems)
		}
	}
}

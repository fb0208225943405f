package compose

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"headgate/gateway/compose/internal/attach"
	"headgate/gateway/snapshot"
)

// The policies of a namespace share a memory quota, which here fits a single IP range. Older policies are served first, and equal
// lists count once. So n/b and n/c fit, n/a fits only after they are deleted, and the namespace n-2 is not affected.
func TestPolicyMemoryIsLimitedPerNamespace(t *testing.T) {
	policy := func(namespace, name string, ageHours, lastOctet int) *snapshot.EdgePolicy {
		return &snapshot.EdgePolicy{
			Meta: snapshot.Meta{Key: snapshot.Key{Namespace: namespace, Name: name}, Created: testNow.Add(-time.Duration(ageHours) * time.Hour)},
			Spec: fmt.Appendf(nil, `{"clients": {"allow": ["192.0.2.%d"]}}`, lastOctet),
		}
	}
	b := New(Options{})
	b.state.PolicyBytes = attach.RangeBytes
	all := []*snapshot.EdgePolicy{policy("n", "a", 1, 1), policy("n", "b", 2, 2), policy("n", "c", 3, 2), policy("n-2", "a", 1, 3)}
	for _, c := range []struct {
		policies []*snapshot.EdgePolicy
		served   []bool
	}{{all, []bool{false, true, true, true}}, {all[:1], []bool{true}}} {
		r := b.Build(&snapshot.Snapshot{EdgePolicies: c.policies}, testNow)
		var served []bool
		for _, status := range r.Policies {
			served = append(served, status.Served != nil)
		}
		if !slices.Equal(served, c.served) || (len(r.Problems) > 0) != slices.Contains(served, false) {
			t.Errorf("served: %v, want %v; problems: %v", served, c.served, r.Problems)
		}
	}
}

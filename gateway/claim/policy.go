package claim

import (
	"slices"

	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// PolicyRef names an EdgePolicy. In a list, the nearest one comes last.
type PolicyRef struct {
	snapshot.Key
	// By is the object that names it, and Field the place in that object. By is the zero value for the configuration.
	By    Key
	Field string
	// Invalid says why the name cannot be read. The reference then closes like that to a missing policy.
	Invalid string
	// Replaces are the foreign objects in whose place the configuration attaches the policy. The reference closes if they have changed.
	// Key is the zero value if they are left out without a replacement.
	Replaces Fingerprints
	// Unfollowed is set in a reference without a policy, which only closes. It names an edit of the old gateway's objects that headgate
	// cannot follow. If that edit has deleted an object, By is that object.
	Unfollowed string
}

// Attached is what the policies of a path come to. Paths with the same policies share it.
type Attached struct {
	// Policies are in the order in which they were combined.
	Policies []snapshot.Key
	// Names are the same as model.Route.Policies has them.
	Names []string
	// Mentions are like Names, but have a policy wherever it is named.
	Mentions []string
	// Filters has at most one of each kind.
	Filters []model.Filter
	// Guards identifies the policies that keep clients out, or may do so. It is "" if none does.
	Guards string
	// Closed says why the path cannot be served.
	Closed string
}

// OfPolicies returns Attached, or the zero value for a path without policies.
func (f *Filters) OfPolicies() Attached {
	if f.Attached == nil {
		return Attached{}
	}
	return *f.Attached
}

// NamesPolicies reports whether the object, one of its rules or one of its Gateways names a policy.
func (c *Claim) NamesPolicies() bool {
	for i := range c.Hosts {
		host := &c.Hosts[i]
		if len(host.Policies) > 0 {
			return true
		}
		// Only rules name their own, and the hosts of a route share them.
		for k := 0; c.Derived && k < len(host.Paths) && (i == 0 || len(c.Hosts[i-1].Paths) == 0 || &host.Paths[0] != &c.Hosts[i-1].Paths[0]); k++ {
			if len(host.Paths[k].Filters.Policies) > 0 {
				return true
			}
		}
	}
	return len(c.Policies) > 0 || slices.ContainsFunc(c.Streams, func(s Stream) bool { return len(s.Policies) > 0 })
}

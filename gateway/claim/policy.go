package claim

import (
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
}

// Attached is what the policies of a path come to. Paths with the same policies share it.
type Attached struct {
	// Policies are in the order in which they were combined.
	Policies []string
	// Filters has at most one of each kind.
	Filters []model.Filter
	// Guards identifies the policies that keep clients out, or may do so. It is "" if none does.
	Guards string
	// Closed says why the path cannot be served.
	Closed string
}

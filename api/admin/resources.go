package admin

import (
	"fmt"
	"strconv"
	"strings"
)

// ResourceState says how close a resource is to its limit.
type ResourceState string

const (
	// ResourceOK means that there is enough room.
	ResourceOK ResourceState = "ok"
	// ResourceLow is an early warning. It does not make the host degraded.
	ResourceLow ResourceState = "low"
	// ResourceExhausted means that the host is rejecting traffic for lack of the resource. The host is degraded.
	ResourceExhausted ResourceState = "exhausted"
)

// ResourceMemory is the Resource.Kind of the memory that old nginx workers keep after reloads.
const ResourceMemory = "memory"

// ResourceConntrack is the Resource.Kind of the kernel's connection tracking table.
const ResourceConntrack = "conntrack"

// UnitBytes is the Resource.Unit of memory and disk space.
const UnitBytes = "bytes"

// Resource is the usage of one finite resource of the host, such as disk space or connections.
type Resource struct {
	// Kind is the type of resource, such as "disk". It is also the metrics label "resource".
	// Name distinguishes resources of the same kind, such as "stateDir".
	Kind string `json:"kind"`
	Name string `json:"name"`
	// Unit is "bytes", or empty for a count.
	Unit  string         `json:"unit,omitempty"`
	Used  int64          `json:"used"`
	Limit int64          `json:"limit"`
	State ResourceState  `json:"state"`
	Users []ResourceUser `json:"users,omitempty"`
	// Remedy is empty while State is ResourceOK.
	Remedy string `json:"remedy,omitempty"`
}

// ResourceUser is one consumer of a resource, such as "Service shop/web" or "client 192.0.2.7".
type ResourceUser struct {
	Name string `json:"name"`
	// Used is 0 if the amount is unknown.
	Used int64 `json:"used"`
}

func (r Resource) Percent() int64 { return 100 * r.Used / max(1, r.Limit) }

func (r Resource) String() string {
	text := fmt.Sprintf("%s (%s): %s of %s (%d%%)", r.Kind, r.Name, r.formatAmount(r.Used), r.formatAmount(r.Limit), r.Percent())
	var users []string
	for _, user := range r.Users {
		if user.Used > 0 && user.Used != r.Used {
			user.Name += " (" + r.formatAmount(user.Used) + ")"
		}
		users = append(users, user.Name)
	}
	if len(users) > 0 {
		text += ", used by " + strings.Join(users, ", ")
	}
	if r.Remedy != "" {
		text += "; " + r.Remedy
	}
	return OneLine(text)
}

func (r Resource) formatAmount(n int64) string {
	switch {
	case r.Unit != UnitBytes:
		return strconv.FormatInt(n, 10)
	case n >= 1<<30:
		return fmt.Sprintf("%.1f GiB", float64(n)/(1<<30))
	}
	return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20))
}

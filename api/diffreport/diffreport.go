// Package diffreport defines the response that says what a set of objects would change in the proxy. Package ops/diff computes the
// report. `headgate diff`, `headgate apply` and `headgate clusters home` print it.
package diffreport

import (
	"headgate/api/admin"
	"headgate/gateway/plan"
)

// Report is what would change.
type Report struct {
	Revision uint64   `json:"revision"` // that the proxy has now
	Pushes   []Change `json:"pushes"`
	Reloads  []Reload `json:"reloads"`
	Problems Problems `json:"problems"`
	// Notes say what could not be compared.
	Notes []string `json:"notes"`
}

// Change is one object.
type Change struct {
	Action Action `json:"action"`
	Kind   string `json:"kind"` // "host", "upstream", "certificate", "certificate of", "setting", "port", "listener"
	Name   string `json:"name"`
	// Details say what changes within it, a line each.
	Details []string `json:"details"`
}

// Action is what happens to an object.
type Action string

// The actions.
const (
	Add    Action = "add"
	Edit   Action = "change"
	Remove Action = "remove"
)

// Reload is one reason to reload.
type Reload struct {
	Reason plan.Reason `json:"reason"`
	Detail string      `json:"detail,omitempty"`
}

// Problems of objects that come and go.
type Problems struct {
	New  []admin.Problem `json:"new"`
	Gone []admin.Problem `json:"gone"`
}

// Empty reports that nothing would change.
func (r Report) Empty() bool {
	return len(r.Pushes) == 0 && len(r.Reloads) == 0 && len(r.Problems.New) == 0 && len(r.Problems.Gone) == 0
}

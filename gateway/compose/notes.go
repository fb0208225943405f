package compose

import (
	"cmp"
	"slices"

	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// With gives the result with more problems. r is not changed.
func (r *Result) With(problems []problem.Problem) *Result {
	next := *r
	next.Problems = slices.Concat(r.Problems, problems)
	slices.SortFunc(next.Problems, problem.Compare)
	next.Problems = slices.Compact(next.Problems)
	return &next
}

// notes keeps problems by what they were found in, such as one host, so that a part can be replaced.
type notes struct {
	by      map[noteKey][]problem.Problem
	changed bool
	sorted  []problem.Problem
}

// noteKey names what problems were found in.
type noteKey struct {
	room string // "claim", "host", "upstream", "certificates", "faults"
	name string
}

func newNotes() notes { return notes{by: map[noteKey][]problem.Problem{}} }

// set replaces the problems of one part.
func (n *notes) set(room, name string, problems []problem.Problem) {
	key := noteKey{room, name}
	if slices.Equal(n.by[key], problems) {
		return
	}
	n.changed = true
	if len(problems) == 0 {
		delete(n.by, key)
		return
	}
	n.by[key] = problems
}

// list gives all problems, sorted, none twice. The slice is not changed later.
func (n *notes) list() []problem.Problem {
	if n.changed {
		var all []problem.Problem
		for _, problems := range n.by {
			all = append(all, problems...)
		}
		slices.SortFunc(all, problem.Compare)
		n.sorted = slices.Compact(all)
		n.changed = false
	}
	return n.sorted
}

func faultProblems(faults []snapshot.Fault) []problem.Problem {
	var problems []problem.Problem
	for _, f := range faults {
		reason := problem.UnreadableInput
		if f.Warning {
			reason = problem.DoubtfulInput
		}
		problems = append(problems, problem.Problem{
			Object:  problem.Object{Kind: cmp.Or(f.Kind, "File"), Namespace: f.Key.Namespace, Name: f.Key.Name, Origin: f.Origin},
			Reason:  reason,
			Message: f.Message,
			Warning: f.Warning,
		})
	}
	return problems
}

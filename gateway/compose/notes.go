package compose

import (
	"cmp"
	"maps"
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
	parts   map[problem.Problem]int // how many have each
	changes map[problem.Problem]struct{}
	sorted  []problem.Problem
}

// noteKey names what problems were found in.
type noteKey struct {
	room string // "claim", "host", "upstream", "certificates", "faults"
	name string
}

func newNotes() notes {
	return notes{by: map[noteKey][]problem.Problem{}, parts: map[problem.Problem]int{}}
}

func (n *notes) count(problems []problem.Problem, sign int) {
	for _, p := range problems {
		store(&n.changes, p, struct{}{})
		if n.parts[p] += sign; n.parts[p] == 0 {
			delete(n.parts, p)
		}
	}
}

// set replaces the problems of one part.
func (n *notes) set(room, name string, problems []problem.Problem) {
	key := noteKey{room, name}
	if slices.Equal(n.by[key], problems) {
		return
	}
	n.count(n.by[key], -1)
	n.count(problems, 1)
	if len(problems) == 0 {
		delete(n.by, key)
		return
	}
	n.by[key] = slices.Clone(problems)
}

// list gives all problems, sorted, none twice. The slice is not changed later.
func (n *notes) list() []problem.Problem {
	if len(n.changes) > 0 {
		keys := slices.SortedFunc(maps.Keys(n.changes), errorsFirst)
		n.sorted = mergeSorted(n.sorted, keys, errorsFirst, func(p problem.Problem) (problem.Problem, bool) { return p, n.parts[p] > 0 })
		n.changes = nil
		if len(n.sorted) == 0 {
			n.sorted = nil
		}
	}
	return n.sorted
}

// errorsFirst is problem.Compare, but tells an error from a warning with the same text.
func errorsFirst(a, b problem.Problem) int {
	switch order := problem.Compare(a, b); {
	case order != 0 || a.Warning == b.Warning:
		return order
	case a.Warning:
		return 1
	}
	return -1
}

func faultProblems(faults []snapshot.Fault) []problem.Problem {
	var problems []problem.Problem
	for _, f := range faults {
		reason := problem.UnreadableInput
		if f.Warning {
			reason = problem.DoubtfulInput
		} else if f.Kind == "Plugin" {
			reason = problem.InvalidPlugin
		}
		problems = append(problems, problem.Problem{
			Object:      problem.Object{Kind: cmp.Or(f.Kind, "File"), Namespace: f.Key.Namespace, Name: f.Key.Name, Origin: f.Origin},
			Reason:      reason,
			Message:     f.Message,
			Warning:     f.Warning,
			Effect:      effectOfFault(f),
			Consequence: f.Consequence,
		})
	}
	return problems
}

// effectOfFault is about the unreadable input itself. The routes that close because of it have problems of their own.
func effectOfFault(f snapshot.Fault) problem.Effect {
	switch {
	case f.Warning:
		return problem.Served
	case f.LastGood:
		return problem.LastGood
	}
	return problem.LeftOut
}

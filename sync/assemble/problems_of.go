package assemble

import (
	"cmp"
	"sort"

	"headgate/api/admin"
	"headgate/gateway/problem"
)

// ProblemsOf returns up to 20 problems (errors and warnings) of one Kubernetes object. The list must be sorted by problem.Compare.
func ProblemsOf(sorted []problem.Problem, kind, namespace, name string) []admin.Problem {
	const maxProblems = 20
	// Lists call this for each route, so the search compares only the object, and copies no problem.
	start := sort.Search(len(sorted), func(i int) bool {
		o := &sorted[i].Object
		return cmp.Or(cmp.Compare(o.Kind, kind), cmp.Compare(o.Namespace, namespace), cmp.Compare(o.Name, name)) >= 0
	})
	end := min(len(sorted), start+maxProblems)
	var found []admin.Problem
	for _, p := range sorted[start:end] {
		if o := p.Object; o.Kind != kind || o.Namespace != namespace || o.Name != name {
			break
		}
		found = append(found, Problem(p))
	}
	return found
}

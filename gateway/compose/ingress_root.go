package compose

import (
	"fmt"
	"reflect"
	"slices"

	"headgate/gateway/problem"
)

// withRoot puts the Claim.Root of the oldest object that has one in front of the arranged candidates.
func (h *ingressBuild) withRoot(candidates []candidate) []candidate {
	var winner *entry
	for _, e := range h.entries {
		if e.served.Root == nil || e.closed != "" {
			continue
		}
		rival := winner
		if rival == nil {
			rival = elderOfRoot(candidates, e)
		}
		if rival == nil {
			winner = e
		} else if winner == nil || !reflect.DeepEqual(winner.served.Root.Filters, e.served.Root.Filters) {
			setting := e.served.Object.Setting("app-root")
			h.problems = append(h.problems, e.served.Warning(setting.Field, problem.PathConflict, fmt.Sprintf(
				"%s is ignored: \"/\" of host %q belongs to the older %s; set it there", setting.Title, h.name, rival.served.Key())))
		}
	}
	if winner == nil {
		return candidates
	}
	candidates = slices.DeleteFunc(candidates, func(c candidate) bool { return c.matching == byElement && c.path.Exact && c.value == "/" })
	return slices.Insert(candidates, 0, h.candidate(winner, winner.served.Root))
}

// elderOfRoot returns an older object of another namespace that may serve "/", or nil.
func elderOfRoot(candidates []candidate, e *entry) *entry {
	var asking influence
	asking.add(e)
	for i := range candidates {
		c := &candidates[i]
		if !asking.reaches(c.entry) && (c.value == "/" || c.path.Regex && literalBeginning(c.value) == "/") {
			return c.entry
		}
	}
	return nil
}

package ingresshost

import (
	"fmt"
	"reflect"
	"slices"

	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/problem"
)

// withRoot puts the Claim.Root of the oldest object that has one in front of the arranged candidates.
func (h *ingressBuild) withRoot(candidates []candidate) []candidate {
	var winner *core.Entry
	for _, e := range h.entries {
		if e.Served.Root == nil || e.Closed != "" {
			continue
		}
		rival := winner
		if rival == nil {
			rival = elderOfRoot(candidates, e)
		}
		if rival == nil {
			winner = e
		} else if winner == nil || !reflect.DeepEqual(winner.Served.Root.Filters, e.Served.Root.Filters) {
			setting := e.Served.Object.Setting("app-root")
			h.Problems = append(h.Problems, e.Served.Warning(setting.Field, problem.PathConflict, fmt.Sprintf(
				"%s is ignored: \"/\" of host %q belongs to the older %s; set it there", setting.Title, h.Name, rival.Served.Key())))
		}
	}
	if winner == nil {
		return candidates
	}
	candidates = slices.DeleteFunc(candidates, func(c candidate) bool { return c.matching == byElement && c.Path.Exact && c.Value == "/" })
	return slices.Insert(candidates, 0, h.candidate(winner, winner.Served.Root))
}

// elderOfRoot returns an older object of another namespace that may serve "/", or nil.
func elderOfRoot(candidates []candidate, e *core.Entry) *core.Entry {
	var asking hostWideSetting
	asking.add(e)
	for i := range candidates {
		c := &candidates[i]
		if !asking.reaches(c.Entry) && (c.Value == "/" || c.Path.Regex && urlmatch.LiteralPrefix(c.Value) == "/") {
			return c.Entry
		}
	}
	return nil
}

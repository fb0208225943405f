package conflict

import (
	"cmp"
	"slices"

	"headgate/gateway/compose/internal/protection"
	"headgate/gateway/model"
)

// withBlocks inserts a placeholder for each block into routes, which are sorted by precedence. A placeholder overrides only the routes of
// its own namespace.
func (st *Stage) withBlocks(routes []*model.Route, blocks []protection.Block) []*model.Route {
	if len(blocks) == 0 {
		return routes
	}
	placeholders := make([]*model.Route, 0, len(blocks))
	for _, block := range blocks {
		protected := block.Protected
		placeholders = append(placeholders, &model.Route{
			Match: model.Match{Path: protected.Match.Path, When: protected.Match.When, Vague: true, Tier: block.Tier},
			Rule:  protected.Rule, Specificity: protected.Specificity, Checks: protected.Checks, Profile: st.DefaultProfile,
			Source:      protected.Source,
			Unavailable: "a route with a more specific hostname would serve its requests without its check",
		})
	}
	precedence := func(a, b *model.Route) int {
		return cmp.Or(cmp.Compare(a.Match.Tier, b.Match.Tier), cmp.Compare(b.Specificity, a.Specificity))
	}
	slices.SortStableFunc(placeholders, precedence)
	merged := make([]*model.Route, 0, len(routes)+len(placeholders))
	for _, r := range routes {
		isACMESolver := r.Rule == 0 && !r.Match.Vague // These go first, whatever their specificity.
		for !isACMESolver && len(placeholders) > 0 && precedence(placeholders[0], r) < 0 {
			merged = append(merged, placeholders[0])
			placeholders = placeholders[1:]
		}
		merged = append(merged, r)
	}
	return append(merged, placeholders...)
}

package compress

import (
	"slices"
	"testing"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/filter/blocktest"
	"headgate/gateway/model"
)

// profileAfterFit applies a compress block ("true" or "false") to a route, and returns the route's resulting nginx settings.
// fromSnippet holds the settings that a snippet annotation has made before.
func profileAfterFit(t *testing.T, text string, fromSnippet model.Tuning) model.Profile {
	t.Helper()
	env := &filter.Env{Path: &claim.Path{}, Route: &model.Route{Profile: model.Profile{Tuning: fromSnippet}}}
	if pushed, err := blocktest.Read(t, Kind(), text).Filters[0].(Filter).Fit(env); pushed != nil || err != nil {
		t.Errorf("Fit gives %v, %v", pushed, err)
	}
	return env.Route.Profile
}

func TestFitSetsGzipUnlessASnippetHas(t *testing.T) {
	on := profileAfterFit(t, "true", model.Tuning{GzipMinBytes: 9}).Tuning
	types := on.GzipTypes.Of(model.GzipTypeWords())
	if on.Gzip != model.ToggleOn || on.GzipMinBytes != 9 || !slices.Contains(types, "application/json") || slices.Contains(types, "*") {
		t.Errorf("true gives %+v for %v", on, types)
	}
	if off := profileAfterFit(t, "false", model.Tuning{}); off.Tuning.Gzip != model.ToggleOff || !off.NoBrotli {
		t.Errorf("false gives %+v", off)
	}
	if snippet := (model.Tuning{Gzip: model.ToggleOff}); profileAfterFit(t, "true", snippet).Tuning != snippet {
		t.Error("the policy has changed what a snippet has set")
	}
}

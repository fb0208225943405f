package routes

import (
	"testing"

	"headgate/gateway/model"
)

func TestShadowedRulesAreMarked(t *testing.T) {
	match := func(kind model.PathType, path string, when *model.Conditions) model.Match {
		return model.Match{Path: model.PathMatch{Type: kind, Value: path}, When: when}
	}
	prefix := func(path string) model.Match { return match(model.PathPrefix, path, nil) }
	get := &model.Conditions{Method: "GET"}
	for _, c := range []struct {
		first, second model.Match
		shadowed      bool
	}{
		{prefix("/"), prefix("/api"), true},
		{prefix("/api"), prefix("/api"), true},
		{prefix("/api"), match(model.PathExact, "/api", get), true},
		{prefix("/Api"), match(model.PathRegex, "/Api/v[0-9]+", nil), true},
		{match(model.PathPrefix, "/", get), match(model.PathPrefix, "/api", get), true},
		{match(model.PathPrefix, "/", get), prefix("/api"), false},
		{prefix("/api"), prefix("/"), false},
		{prefix("/api"), prefix("/apis"), false},
		{prefix("/api"), match(model.PathRegex, "/api/a|/b", nil), false},
		{match(model.PathExact, "/api", nil), prefix("/api"), false},
		{model.Match{Path: prefix("/").Path, Vague: true}, prefix("/api"), false},
	} {
		table := shopTable()
		table.Model.Hosts = []*model.Host{{Name: "a.test", Listener: "shop/edge/http", Routes: []*model.Route{
			{Match: c.first, Source: model.Source{Kind: "HTTPRoute", Namespace: "shop", Name: "first"}},
			{Match: c.second, Source: model.Source{Kind: "HTTPRoute", Namespace: "shop", Name: "second"}},
		}}}
		hits, _, err := table.Search(Query{}, 2)
		if err != nil {
			t.Fatal(err)
		}
		want := ""
		if c.shadowed {
			want = "HTTPRoute shop/first"
		}
		if first, second := table.Describe(hits[0]).ShadowedBy, table.Describe(hits[1]).ShadowedBy; first != "" || second != want {
			t.Errorf("%v before %v: they are shadowed by %q and %q, want only the second by %q", c.first, c.second, first, second, want)
		}
	}
}

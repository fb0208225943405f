package routes

import (
	"fmt"
	"runtime"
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
		{forTenant(1), forTenant(1), true},
		{forTenant(1), forTenant(2), false},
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
		hits, _, err := table.Search(Query{}, 0, 2)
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
		if alone, _, _ := table.Search(Query{}, 1, 2); table.Describe(alone[0]).ShadowedBy != want {
			t.Errorf("%v before %v: the result differs if the second is on its own page", c.first, c.second)
		}
	}
}

func forTenant(tenant int) model.Match {
	return model.Match{
		Path: model.PathMatch{Type: model.PathPrefix, Value: "/"},
		When: &model.Conditions{Headers: []model.ValueMatch{{Name: "tenant", Value: fmt.Sprint(tenant)}}},
	}
}

func TestAPageOfALargeHostAllocatesOnlyForItsOwnRoutes(t *testing.T) {
	const size, pageSize, maxBytes = 20_000, 10, 64 << 10
	for name, matchOf := range map[string]func(int) model.Match{
		"headers": forTenant,
		"paths": func(i int) model.Match {
			return model.Match{Path: model.PathMatch{Type: model.PathPrefix, Value: fmt.Sprint("/", i)}}
		},
	} {
		host := &model.Host{Name: "a.test", Listener: "shop/edge/http"}
		for i := range size {
			host.Routes = append(host.Routes, &model.Route{Match: matchOf(i % (size - 1))}) // The last route repeats the first.
		}
		table := Table{Model: &model.Model{Hosts: []*model.Host{host}}}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		hits, _, _ := table.Search(Query{}, size-pageSize, size)
		runtime.ReadMemStats(&after)
		if used := after.TotalAlloc - before.TotalAlloc; used > maxBytes {
			t.Errorf("%s: the last page has allocated %d bytes, want at most %d", name, used, maxBytes)
		}
		if hits[0].shadow != nil || hits[pageSize-1].shadow != host.Routes[0] {
			t.Errorf("%s: only the last route must be shadowed, by the first", name)
		}
	}
}

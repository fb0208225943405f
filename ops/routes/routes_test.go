package routes

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"headgate/gateway/failure"
	"headgate/gateway/filter/canary"
	"headgate/gateway/filter/cors"
	"headgate/gateway/filter/redirect"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/internal/sorted"
	"headgate/sync/telemetry/traffic"
)

func ingressRoute(kind model.PathType, path, name string, filters ...model.Filter) *model.Route {
	return &model.Route{
		Match: model.Match{Path: model.PathMatch{Type: kind, Value: path}}, Filters: filters,
		Profile:  model.Profile{Steps: len(filters) > 0},
		Source:   model.Source{Kind: "Ingress", Namespace: "shop", Name: name, Service: name, Port: "80"},
		Backends: []model.Backend{{Upstream: model.UpstreamID("shop/" + name + "/80"), Weight: 1}},
	}
}

// shopTable returns a routing table with three routes:
//   - a.test/Cart has a CORS filter and no traffic, and its Service has a problem.
//   - a.test/ is healthy and has the most traffic. The problem of its Ingress concerns another path.
//   - b.test/x+ has no endpoints, and all its requests fail.
func shopTable() Table {
	return Table{
		Model: &model.Model{
			Hosts: []*model.Host{
				{
					Name:   "a.test",
					Routes: []*model.Route{ingressRoute(model.PathExact, "/Cart", "cart", cors.Filter{}), ingressRoute(model.PathPrefix, "/", "web")},
				},
				{Name: "b.test", Regex: true, Routes: []*model.Route{ingressRoute(model.PathRegex, "/x+", "empty")}},
			},
			Upstreams: sorted.Of(
				&model.Upstream{ID: "shop/cart/80", Peers: make([]model.Peer, 1)},
				&model.Upstream{ID: "shop/empty/80"},
				&model.Upstream{ID: "shop/web/80", Peers: make([]model.Peer, 2)},
			),
		},
		Problems: []problem.Problem{
			{Object: problem.Object{Kind: "Ingress", Namespace: "shop", Name: "web"}, Reason: problem.BackendNotFound, Field: "spec.rules[1]"},
			{Object: problem.Object{Kind: "Service", Namespace: "shop", Name: "cart", UID: "1"}},
		},
		Traffic: func(_ model.HostName, sources ...model.Source) traffic.Figures {
			byIngress := map[string]traffic.Figures{"web": {Rate: 9}, "empty": {Rate: 1, ErrorShare: 1}}
			return byIngress[sources[0].Name]
		},
	}
}

// Here the route of /Cart has an invalid allow-list, and so is closed. The catch-all route "/" must reject /Cart too, instead of serving it
// without the allow-list.
func TestClosedExplainsRejectedPaths(t *testing.T) {
	table := shopTable()
	cart, web := table.Model.Hosts[0].Routes[0], table.Model.Hosts[0].Routes[1]
	cart.Unavailable = "its allow-list is invalid"
	web.Closings = []model.Closing{{Match: cart.Match, For: cart.Source}}
	for label, want := range map[string]string{
		"a.test\nshop/cart\ncart\n80":   "/Cart fails closed: its allow-list is invalid",
		"a.test\nshop/web\nweb\n80":     "/Cart fails closed: Ingress shop/cart restricts access to it",
		"b.test\nshop/cart\ncart\n80":   "",
		"b.test\nshop/empty\nempty\n80": "", // a lack of endpoints does not count as closed
	} {
		if got, _ := table.ClosedReason(traffic.ParseLabel(label)); got != want {
			t.Errorf("%q: got %q, want %q", label, got, want)
		}
	}
}

func TestOnlyAServedRouteCanFail(t *testing.T) {
	table := shopTable()
	next := canary.Canary{From: [5]string{"Ingress", "shop", "next", "next", "80"}}
	table.Model.Hosts[0].Routes[1].Filters = []model.Filter{canary.Filter{List: []canary.Canary{next}}}
	for label, want := range map[string]bool{
		"a.test\nshop/next\nnext\n80":   true,
		"a.test\nshop/web\nweb\n80":     true,
		"a.test\nshop/web\nearlier\n80": false,
		"b.test\nshop/web\nweb\n80":     false,
	} {
		if got := table.CanFail(traffic.ParseLabel(label), failure.ConnectionRefused); got != want {
			t.Errorf("%q: got %v, want %v", label, got, want)
		}
	}
}

// A redirect is no answer, so without this rule a dead site that is redirected to a status page would keep its alert.
func TestPodsCannotFailARouteThatOnlyRedirects(t *testing.T) {
	table := shopTable()
	host, key := table.Model.Hosts[0], traffic.ParseLabel("a.test\nshop/web\nweb\n80")
	host.Routes[1].Filters = []model.Filter{redirect.Filter{Status: 302, Host: "status.test"}}
	for reason, want := range map[failure.Reason]bool{
		failure.ConnectionRefused: false, failure.NoEndpoints: false, failure.ClientGaveUp: false, failure.RouteClosed: true,
	} {
		if got := table.CanFail(key, reason); got != want {
			t.Errorf("%s: got %v, want %v", reason, got, want)
		}
	}
	host.Routes = append(host.Routes, ingressRoute(model.PathPrefix, "/api", "web"))
	if !table.CanFail(key, failure.ConnectionRefused) {
		t.Error("another path with the same statistics still leads to the pods, but cannot fail")
	}
}

func TestOnlyAnEmptyServiceCanFailForLackOfEndpoints(t *testing.T) {
	const web, next = "a.test\nshop/web\nweb\n80", "a.test\nshop/next\nnext\n80"
	split := func(weight uint32) func(*model.Route) {
		return func(r *model.Route) {
			r.Backends = append(r.Backends, model.Backend{Upstream: "shop/empty/80", Weight: weight})
		}
	}
	withCanary := func(upstream model.UpstreamID) func(*model.Route) {
		c := canary.Canary{Upstream: upstream, From: [5]string{"Ingress", "shop", "next", "next", "80"}}
		return func(r *model.Route) { r.Filters = []model.Filter{canary.Filter{List: []canary.Canary{c}}} }
	}
	for name, c := range map[string]struct {
		label  string
		change func(*model.Route)
		want   bool
	}{
		"scaled up":                      {web, func(*model.Route) {}, false},
		"scaled to zero":                 {web, func(r *model.Route) { r.Backends[0].Upstream = "shop/empty/80" }, true},
		"one of two Services is empty":   {web, split(1), true},
		"the empty Service gets nothing": {web, split(0), false},
		"an empty canary":                {next, withCanary("shop/empty/80"), true},
		"beside an empty canary":         {web, withCanary("shop/empty/80"), false},
		"a canary that is scaled up":     {next, withCanary("shop/cart/80"), false},
	} {
		table, key := shopTable(), traffic.ParseLabel(c.label)
		c.change(table.Model.Hosts[0].Routes[1])
		if got := table.CanFail(key, failure.NoEndpoints); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
		if !table.CanFail(key, failure.ConnectionRefused) {
			t.Errorf("%s: the pods cannot refuse connections", name)
		}
	}
}

func TestAURLOfAnIngressHostDoesNotFallToAWildcard(t *testing.T) {
	table := shopTable()
	table.Model.Hosts = append(table.Model.Hosts,
		&model.Host{Name: "*.c.test", Routes: []*model.Route{ingressRoute(model.PathPrefix, "/", "web")}},
		&model.Host{Name: "only.c.test", Routes: []*model.Route{ingressRoute(model.PathPrefix, "/api", "web")}})
	for words, want := range map[string]int{"https://only.c.test/other": 0, "https://any.c.test/other": 1} {
		if _, got, err := table.Search(Query{Words: words}, 0, 2); got != want || err != nil {
			t.Errorf("%s: got %d routes and the error %v, want %d", words, got, err, want)
		}
	}
}

func TestSearch(t *testing.T) {
	// Troubled selects the routes with a problem or without endpoints. Search gets a limit of two hits, so each expected text has the total
	// number of matches, followed by the paths of the first two.
	for q, want := range map[Query]string{
		{}:                                   "3: /Cart /",
		{Words: "https://A.test/Cart"}:       "1: /Cart",
		{Words: "https://A.test/cAR"}:        "2: / /Cart",
		{Words: "b.test/xx", Troubled: true}: "1: /x+",
		{Words: "shop/web/80 test"}:          "1: /",
		{Words: "cors"}:                      "1: /Cart",
		{Words: "cors b.test"}:               "0: ",
		{Hostname: "A.test."}:                "2: /Cart /",
		{Troubled: true}:                     "2: /Cart /x+",
		{Sort: "rate"}:                       "3: / /x+",
		{Sort: "errors"}:                     "3: /x+ /Cart",
	} {
		hits, total, err := shopTable().Search(q, 0, 2)
		var paths []string
		for _, hit := range hits {
			paths = append(paths, shopTable().Describe(hit).Path)
		}
		if got := fmt.Sprintf("%d: %s", total, strings.Join(paths, " ")); got != want || err != nil {
			t.Errorf("%+v: %q, %v; want %q", q, got, err, want)
		}
	}
	if _, _, err := shopTable().Search(Query{Sort: "size"}, 0, 1); err == nil {
		t.Error("an unknown order is accepted")
	}
}

func TestPagesAddUpToTheWholeList(t *testing.T) {
	table := shopTable()
	for _, q := range []Query{{}, {Troubled: true}, {Sort: "rate"}, {Sort: "errors"}} {
		all, wantTotal, _ := table.Search(q, 0, math.MaxInt)
		for _, start := range []int{0, 1, 2, 3, 4, math.MaxInt} {
			for _, end := range []int{1, 2, 3, 9} {
				want := all[:min(end, len(all))]
				want = want[min(start, len(want)):]
				got, total, _ := table.Search(q, start, end)
				if total != wantTotal || !slices.EqualFunc(got, want, func(a, b Hit) bool { return a.route == b.route }) {
					t.Errorf("%+v from %d to %d: got %d of %d hits, want %d of %d", q, start, end, len(got), total, len(want), wantTotal)
				}
			}
		}
	}
}

func TestSettingsAreNamedAfterAnnotations(t *testing.T) {
	table := shopTable()
	hit, _ := table.Find(Route{Host: "a.test", Type: model.PathExact, Path: "/Cart"})
	hit.route.Timeouts.Read = 7 * time.Second
	hit.route.Profile.Buffering = true
	const defaultMaxBodyBytes = 0
	got := table.Settings(hit, defaultMaxBodyBytes)
	for _, want := range []Setting{{"proxy-read-timeout", "7s"}, {"enable-cors", "true"}, {"proxy-buffering", "on"}} {
		if !slices.Contains(got, want) {
			t.Errorf("%v lacks %v", got, want)
		}
	}
}

// An outline is a partial model that is decoded from the objects that were pushed to nginx. It must yield the same route list as the full
// model.
func TestAnOutlineListsTheSameRoutes(t *testing.T) {
	list := func(table Table) (all []Route) {
		hits, _, _ := table.Search(Query{}, 0, 10)
		for _, hit := range hits {
			all = append(all, table.Describe(hit))
		}
		return all
	}
	table := shopTable()
	pointers := map[string]string{}
	bodies := map[string][]byte{}
	for _, o := range luastate.NewEncoder().Encode(table.Model).Objects() {
		pointers[o.Key] = o.Hash
		bodies[o.Hash] = o.Body
	}
	table.Model = luastate.Outline(pointers, func(hash string) ([]byte, error) { return bodies[hash], nil })
	if d := cmp.Diff(list(shopTable()), list(table)); d != "" {
		t.Error(d)
	}
}

func largeTable() Table {
	table := shopTable()
	for i := range 10_000 {
		name := fmt.Sprint("site-", i)
		table.Model.Hosts = append(table.Model.Hosts, &model.Host{
			Name: model.HostName(name + ".example.com"), Routes: slices.Repeat([]*model.Route{ingressRoute(model.PathPrefix, "/api/v1", name)}, 5),
		})
	}
	return table
}

func TestASearchAllocatesNothingPerRoute(t *testing.T) {
	table := largeTable()
	for _, host := range table.Model.Hosts[5000:] {
		host.Listener = "shop/edge/http"
	}
	allocations := testing.AllocsPerRun(1, func() { _, _, _ = table.Search(Query{Words: "site api"}, 0, 50) })
	if allocations > 500 {
		t.Errorf("%.0f allocations for 50,000 routes, want at most 500", allocations)
	}
}

func BenchmarkSearch(b *testing.B) {
	table := largeTable()
	for b.Loop() {
		_, _, _ = table.Search(Query{Words: "site-77 api"}, 0, 50)
	}
}

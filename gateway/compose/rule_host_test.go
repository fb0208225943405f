package compose_test

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"sigs.k8s.io/yaml"

	"headgate/gateway/compose"
	"headgate/gateway/compose/composetest"
	"headgate/gateway/filter/basicauth"
	"headgate/gateway/filter/snippet"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/gatewayapi"
	"headgate/gateway/translate/ingress"
)

type routeFixture struct {
	tb       testing.TB
	snapshot snapshot.Snapshot
	options  compose.Options
}

func newRouteFixture(tb testing.TB) *routeFixture {
	fixture := &routeFixture{tb: tb, options: composetest.Defaults()}
	fixture.options.Sources = append(fixture.options.Sources[:1], gatewayapi.Source{ControllerNames: []string{"test"}})
	fixture.options.Listeners = []model.Listener{{Address: netip.MustParseAddrPort("0.0.0.0:80"), Scheme: model.HTTP}}
	class := &snapshot.GatewayClass{Meta: routeMeta("", "headgate")}
	gateway := &snapshot.Gateway{Meta: routeMeta("shop", "edge")}
	fixture.decode(`controllerName: test`, &class.Spec)
	fixture.decode(`gatewayClassName: headgate, listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: `+
		`{from: All}}}]`, &gateway.Spec)
	fixture.snapshot.GatewayClasses = []*snapshot.GatewayClass{class}
	fixture.snapshot.Gateways = []*snapshot.Gateway{gateway}
	for _, meta := range []snapshot.Meta{routeMeta("blog", "a"), routeMeta("blog", "b"), routeMeta("shop", "a"), routeMeta("shop", "b")} {
		fixture.snapshot.Services = append(fixture.snapshot.Services, &snapshot.Service{
			Meta: meta, Ports: []snapshot.ServicePort{{Number: 80, Protocol: "TCP"}},
		})
	}
	return fixture
}

func routeMeta(namespace, name string) snapshot.Meta {
	return snapshot.Meta{Namespace: namespace, Name: name}
}

func (f *routeFixture) decode(fields string, into any) {
	if err := yaml.UnmarshalStrict([]byte("{"+fields+"}"), into); err != nil {
		f.tb.Fatal(err)
	}
}

func (f *routeFixture) newRoute(namespace, name, fields string) *snapshot.HTTPRoute {
	r := &snapshot.HTTPRoute{Meta: routeMeta(namespace, name)}
	f.decode(`parentRefs: [{name: edge, namespace: shop}], `+fields, &r.Spec)
	return r
}

// put copies the sorted list, because the Builder still holds the old one.
func (f *routeFixture) put(r *snapshot.HTTPRoute) {
	all := f.snapshot.HTTPRoutes
	at, found := slices.BinarySearchFunc(all, r, func(x, y *snapshot.HTTPRoute) int { return x.Compare(y.Key) })
	rest := all[at:]
	if found {
		rest = rest[1:]
	}
	f.snapshot.HTTPRoutes = slices.Concat(all[:at], []*snapshot.HTTPRoute{r}, rest)
}

// build builds the model, and treats every regex as valid. The daemon would ask nginx about each new regex, and then build again.
func (f *routeFixture) build(builder *compose.Builder) *compose.Result {
	s := f.snapshot
	r := builder.Build(&s, composetest.Now())
	if len(r.UnvalidatedRegexes) == 0 {
		return r
	}
	verdicts := map[string]string{}
	for _, pattern := range r.UnvalidatedRegexes {
		verdicts[pattern] = ""
	}
	builder.StoreRegexVerdicts(verdicts)
	return builder.Build(&s, composetest.Now())
}

// The rules of a large virtual host are sent to nginx in chunks, called pages. This test puts about 200 HTTPRoutes on one host, and then
// changes them step by step. Each step must re-encode only a few pages, and its result must equal a build from scratch.
func TestRulesChangeOnePageAndEqualThoseFromScratch(t *testing.T) {
	fixture := newRouteFixture(t)
	random := rand.New(rand.NewPCG(1, 2))
	putRandomRoute := func() {
		backends := []string{
			"{name: a, port: 80}", "{name: gone, port: 80}", "{name: a, port: 80}, {name: b, port: 80, weight: 3}",
		}[random.IntN(3)]
		name := fmt.Sprint("r", random.IntN(300))
		pathType := []string{"Exact", "PathPrefix", "RegularExpression"}[random.IntN(3)]
		rules := fmt.Sprintf(`rules: [{matches: [{path: {type: %s, value: /p%d}}], backendRefs: [%s]}]`, pathType, random.IntN(150), backends)
		fixture.put(fixture.newRoute("shop", name, rules))
	}
	for range 400 {
		putRandomRoute()
	}
	builder := compose.New(fixture.options)
	encoder := luastate.NewEncoder()
	previousState := encoder.Encode(fixture.build(builder).Model)
	for step := range 20 {
		switch {
		case step == 19:
			fixture.snapshot.HTTPRoutes = nil
		case step%4 == 0:
			fixture.snapshot.HTTPRoutes = fixture.snapshot.HTTPRoutes[1:]
		default:
			putRandomRoute()
		}
		got := fixture.build(builder)
		want := fixture.build(compose.New(fixture.options))
		state := encoder.Encode(got.Model)
		wantState := luastate.NewEncoder().Encode(want.Model)
		same := func(x, y *luastate.Object) bool { return x.Key == y.Key && x.Hash == y.Hash }
		if !slices.EqualFunc(state.Objects(), wantState.Objects(), same) || !slices.Equal(got.Problems, want.Problems) {
			t.Fatalf("step %d differs from a build from scratch:\n%s", step, cmp.Diff(string(composetest.Dump(want)), string(composetest.Dump(got))))
		}
		// At most five objects may be encoded again:
		//   - the global settings, and the host
		//   - the page that had the changed rule
		//   - the page that gets the rule, which may split into two pages
		const maxNewObjects = 5
		// The encoder returns the same pointer again for an unchanged object.
		isUnchanged := func(o *luastate.Object) bool { return slices.Contains(previousState.Objects(), o) }
		reencoded := slices.DeleteFunc(slices.Clone(state.Objects()), isUnchanged)
		if len(reencoded) > maxNewObjects {
			t.Errorf("step %d: %d objects were encoded again, want at most %d", step, len(reencoded), maxNewObjects)
		}
		if step == 0 {
			checkHostDecodes(t, state, 0, got.Model.Hosts[0])
		}
		previousState = state
	}
}

func checkHostDecodes(t *testing.T, state luastate.State, hostIndex int, want *model.Host) {
	t.Helper()
	hashByPointer := map[string]string{}
	bodyByHash := map[string][]byte{}
	for _, o := range state.Objects() {
		hashByPointer[o.Key] = o.Hash
		bodyByHash[o.Hash] = o.Body
	}
	readByHash := func(hash string) ([]byte, error) { return bodyByHash[hash], nil }
	got := luastate.Outline(hashByPointer, readByHash).Hosts[hostIndex]
	sameRoute := func(x, y *model.Route) bool {
		sameOrigin := x.Source == y.Source && x.Variant == y.Variant
		return sameOrigin && x.Match.Equal(y.Match) && x.Invalid == y.Invalid
	}
	if !slices.EqualFunc(got.Routes, want.Routes, sameRoute) {
		t.Error("the decoded routes differ from the routes of the host")
	}
	readByPointer := func(pointer string) []byte { return bodyByHash[hashByPointer[pointer]] }
	hostPointer := luastate.HostPointer(want)
	parts := luastate.Describe(hostPointer, readByPointer(hostPointer), luastate.References{LookUpObject: readByPointer})
	if len(parts) != len(want.Routes) {
		t.Errorf("%d of %d routes are described", len(parts), len(want.Routes))
	}
}

// One host has room for only about 900 regexes in match conditions, which all namespaces share. Here the namespace blog asks for 1,280: it
// has the 20 routes r00 to r19, with 64 regexes each. The youngest of these routes is over the limit, and must reject its requests. The
// oldest one must still be served, and so must the route of the namespace shop.
//
// The routes have no creation time, so r19 counts as the youngest because its name sorts last.
func TestANamespaceGetsItsShareOfTheRulesOfAHost(t *testing.T) {
	fixture := newRouteFixture(t)
	for i := range 20 {
		match := fmt.Sprintf(`{path: {value: /r%02d}, headers: [{name: a, type: RegularExpression, value: x+}]},`, i)
		fixture.put(fixture.newRoute("blog", fmt.Sprintf("r%02d", i),
			`rules: [{matches: [`+strings.Repeat(match, 64)+`], backendRefs: [{name: a, port: 80}]}]`))
	}
	fixture.put(fixture.newRoute("shop", "modest", `rules: [{backendRefs: [{name: a, port: 80}]}]`))
	r := fixture.build(compose.New(fixture.options))
	routeByName := map[string]*model.Route{}
	for _, route := range r.Model.Hosts[0].Routes {
		routeByName[route.Source.Name] = route
	}
	if routeByName["modest"].Unavailable != "" || routeByName["r00"].Unavailable != "" {
		t.Error("a route within its share rejects its requests")
	}
	youngest := routeByName["r19"]
	if youngest.Unavailable == "" {
		t.Errorf("the youngest route is still served: %+v", youngest)
	}
	// Its 64 matches are replaced by one placeholder, which is marked as Vague. It covers every path that begins with /r19.
	isPlaceholder := youngest.Match.Vague
	if !isPlaceholder || youngest.Match.String() != "beginning /r19" {
		t.Errorf("the youngest route matches %+v, want a placeholder for /r19", youngest.Match)
	}
	if !slices.ContainsFunc(r.Problems, func(p problem.Problem) bool { return p.Object.Name == "r19" && p.Reason == problem.TooManyPaths }) {
		t.Errorf("no problem reports the route r19: %v", r.Problems)
	}
}

// Global restrictions for Ingresses (authentication, IP allow-list, firewall, snippet) also apply to HTTPRoutes. The global HTTPS
// redirect does not.
func TestGlobalRestrictionsApplyToHTTPRoutes(t *testing.T) {
	fixture := newRouteFixture(t)
	source := fixture.options.Sources[0].(ingress.Source)
	source.GlobalAuth = map[string]string{"auth-url": "http://192.0.2.7/check"}
	source.AnnotationDefaults.Allow = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
	source.AnnotationDefaults.Values = map[string]string{"force-ssl-redirect": "true", "enable-modsecurity": "true"}
	source.GlobalSnippets.Location = "deny 10.1.0.0/16;"
	fixture.options.Sources[0] = source
	fixture.options.HTTPRouteMaxBodyBytes = 5 << 20
	fixture.options.Firewall.HasModule = true
	fixture.put(fixture.newRoute("shop", "web", `rules: [{backendRefs: [{name: a, port: 80}]}]`))
	m := fixture.build(compose.New(fixture.options)).Model
	r := m.Hosts[0].Routes[0]
	// The global auth-url must appear as a basicauth.Filter, which holds both basic and external authentication.
	if _, found := model.FilterOf[basicauth.Filter](r.Filters); !found {
		t.Errorf("the route has no authentication: %+v", r)
	}
	if _, found := model.FilterOf[snippet.Filter](r.Filters); !found {
		t.Errorf("the route lacks the global snippet: %+v", r)
	}
	if !r.Profile.Firewall.Enabled {
		t.Error("the route has no firewall")
	}
	if len(m.Clients) != 1 || r.Clients != m.Clients[0].ID {
		t.Errorf("the route does not use the global IP allow-list: %+v", r)
	}
	if r.MaxBodyBytes != 5<<20 {
		t.Errorf("the body limit is %d, want 5 MiB", r.MaxBodyBytes)
	}
	if len(r.Inline) > 0 {
		t.Errorf("the route has the inline filters %+v, want no redirect to HTTPS", r.Inline)
	}
}

// BenchmarkOneOf5000HTTPRoutes changes one route, and measures building, encoding and computing the update for nginx.
func BenchmarkOneOf5000HTTPRoutes(b *testing.B) {
	// With "own hosts", route 7 has the hostname h7.test. With "one host", no route has a hostname, so all share one virtual host.
	for name, hasOwnHostname := range map[string]bool{"own hosts": true, "one host": false} {
		b.Run(name, func(b *testing.B) {
			fixture := newRouteFixture(b)
			route := func(i int, service string) *snapshot.HTTPRoute {
				spec := fmt.Sprintf(`rules: [{matches: [{path: {value: /p%d}}], backendRefs: [{name: %s, port: 80}]}]`, i, service)
				if hasOwnHostname {
					spec += fmt.Sprintf(", hostnames: [h%d.test]", i)
				}
				return fixture.newRoute("shop", fmt.Sprint("r", i), spec)
			}
			for i := range 5000 {
				fixture.put(route(i, "a"))
			}
			reconcile := fixture.newReconciler()
			reconcile()
			versions := []*snapshot.HTTPRoute{route(2500, "b"), route(2500, "a")}
			b.ReportAllocs()
			for i := 0; b.Loop(); i++ {
				fixture.put(versions[i%2])
				reconcile()
			}
		})
	}
}

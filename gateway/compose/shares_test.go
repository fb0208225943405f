package compose

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"headgate/gateway/compose/internal/core"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
)

// These tests check that the proxy's limited resources are shared fairly between namespaces. The namespace n asks for too much, and the
// namespace m must not suffer. Some tests lower a limit in the builder's state, to reach that limit with few objects.

func withHostAndPaths(in *snapshot.Ingress, host string, paths ...string) *snapshot.Ingress {
	template := in.Spec.Rules[0].HTTP.Paths[0]
	in.Spec.Rules[0].Host = host
	in.Spec.Rules[0].HTTP.Paths = nil
	for _, p := range paths {
		template.Path = p
		in.Spec.Rules[0].HTTP.Paths = append(in.Spec.Rules[0].HTTP.Paths, template)
	}
	return in
}

func longPaths(prefix string, count, length int) []string {
	var paths []string
	for i := range count {
		start := fmt.Sprintf("%s%05d/", prefix, i)
		paths = append(paths, start+strings.Repeat("x", length-len(start)))
	}
	return paths
}

func checkHostRecord(t *testing.T, r *Result, name string) string {
	t.Helper()
	for _, o := range luastate.NewEncoder().Encode(r.Model).Objects() {
		if o.Key == "host/"+name {
			if len(o.Body) > luastate.MaxValueBytes {
				t.Errorf("the record of %s has %d bytes: the proxy takes none of its changes any more", name, len(o.Body))
			}
			return string(o.Body)
		}
	}
	t.Errorf("there is no host %s", name)
	return ""
}

func objectsWithProblem(r *Result, reason problem.Reason) string {
	var names []string
	for _, p := range r.Problems {
		if p.Reason == reason {
			names = append(names, p.Object.Namespace+"/"+p.Object.Name)
		}
	}
	return strings.Join(names, " ")
}

// misroutedTo follows a request for a path that some Ingress declares. It returns "" if all is well: the request reaches the route for
// that path, or gets 503. Otherwise it returns the Ingress that wrongly gets the request, or "nothing" if no route matches.
func misroutedTo(h *model.Host, path string) string {
	// On a host with regexes, a route's path is a pattern, which may end with segmentEnd. Remove that ending to compare it with the path.
	const segmentEnd = `(?:/|\z)`
	route := matchRoute(h, path)
	switch {
	case route == nil:
		return "nothing"
	case route.Unavailable != "" || model.Lower(strings.TrimSuffix(route.Match.Path.Value, segmentEnd)) == path:
		return ""
	}
	return route.Source.Namespace + "/" + route.Source.Name
}

func countServed(h *model.Host, namespace string) int {
	count := 0
	for _, r := range h.Routes {
		if r.Source.Namespace == namespace && r.Unavailable == "" {
			count++
		}
	}
	return count
}

// However much one namespace adds to a shared host, the host's record must fit into the proxy, and other namespaces must be served as
// before. The greedy namespace keeps its oldest paths, and requests for its other paths must not reach another route.
func TestAHostNeverGrowsTooLarge(t *testing.T) {
	const host = "shared.example"
	// The Ingresses of the namespace m are the youngest, so age does not help them.
	shop := withHostAndPaths(annotatedIngress("m", "shop", 2026), host, "/shop", "/admin")
	site := withHostAndPaths(annotatedIngress("m", "site", 2027), host, "/")
	for name, c := range map[string]struct {
		greedyIngresses []*snapshot.Ingress
		paths           []string // the paths of the largest greedy Ingress, of which only the first ones fit
		minServed       int
	}{
		"long paths": {
			greedyIngresses: []*snapshot.Ingress{
				withHostAndPaths(annotatedIngress("n", "old", 2020), host, "/old"),
				withHostAndPaths(annotatedIngress("n", "young", 2021), host, longPaths("/a", 900, 1400)...),
			},
			paths: longPaths("/a", 900, 1400), minServed: 400,
		},
		"many paths": {
			greedyIngresses: []*snapshot.Ingress{
				withHostAndPaths(annotatedIngress("n", "old", 2020), host, "/old"),
				withHostAndPaths(annotatedIngress("n", "young", 2021), host, longPaths("/a", 30_000, 40)...),
			},
			paths: longPaths("/a", 30_000, 40), minServed: 10_000,
		},
		"regular expressions": {
			greedyIngresses: []*snapshot.Ingress{
				withHostAndPaths(annotatedIngress("n", "old", 2020, "use-regex", "true"), host, longPaths("/a", 900, 1800)...),
			},
			paths: longPaths("/a", 900, 1800), minServed: 100,
		},
		"long targets of rewriting": {
			greedyIngresses: []*snapshot.Ingress{
				withHostAndPaths(annotatedIngress("n", "young", 2021, "rewrite-target", "/"+strings.Repeat(`"`, 2000)), host,
					longPaths("/a", 1200, 1200)...),
			},
			paths: longPaths("/a", 1200, 1200), minServed: 200,
		},
		"paths of cookies": {
			greedyIngresses: []*snapshot.Ingress{
				withHostAndPaths(annotatedIngress("n", "young", 2021, "affinity", "cookie"), host, longPaths("/a", 400, 3000)...),
			},
			paths: longPaths("/a", 400, 3000), minServed: 50,
		},
	} {
		t.Run(name, func(t *testing.T) {
			builder := New(Options{Sources: ourIngresses()})
			build := func(shop *snapshot.Ingress) (*Result, *model.Host) {
				r := builder.Build(snapshotWithIngresses(append(slices.Clone(c.greedyIngresses), shop, site)...), testNow)
				if len(r.UnvalidatedRegexes) > 0 {
					t.Fatalf("the regex %q unexpectedly needs validation", r.UnvalidatedRegexes[0])
				}
				checkHostRecord(t, r, host)
				return r, r.Model.Hosts[0]
			}
			r, h := build(shop)
			for _, path := range []string{"/shop", "/admin/x", "/else"} {
				if route := matchRoute(h, path); route == nil || route.Unavailable != "" || route.Source.Namespace != "m" {
					t.Errorf("%s is not served: %+v", path, route)
				}
			}
			for i := 0; i < len(c.paths); i += len(c.paths) / 3 {
				if by := misroutedTo(h, c.paths[i]); by != "" {
					t.Errorf("%.20s… reaches %s", c.paths[i], by)
				}
			}
			if first := matchRoute(h, c.paths[0]); first == nil || first.Unavailable != "" {
				t.Errorf("the oldest path is not served: %+v", first)
			}
			if got := countServed(h, "n"); got < c.minServed {
				t.Errorf("%d paths of the greedy namespace are served, want %d or more", got, c.minServed)
			}
			if reported := objectsWithProblem(r, problem.TooManyPaths); !strings.HasPrefix(reported, "n/") || strings.Contains(reported, "m/") {
				t.Errorf("TooManyPaths is reported for %q, want only the namespace n", reported)
			}
			// Changes must still take effect on the full host: a missing authentication Service makes /admin fail closed.
			_, h = build(withHostAndPaths(annotatedIngress("m", "shop", 2026, "auth-url", "http://missing.a.svc/"), host, "/shop", "/admin"))
			if route := matchRoute(h, "/admin/x"); route == nil || route.Unavailable == "" {
				t.Errorf("its owner closed /admin, and it is served: %+v", route)
			}
		})
	}
}

func buildAcceptingRegexes(b *Builder, s *snapshot.Snapshot) *Result {
	return buildValidatingRegexes(b, s, func(string) string { return "" })
}

func buildValidatingRegexes(b *Builder, s *snapshot.Snapshot, validate func(pattern string) string) *Result {
	r := b.Build(s, testNow)
	if len(r.UnvalidatedRegexes) == 0 {
		return r
	}
	verdicts := map[string]string{}
	for _, pattern := range r.UnvalidatedRegexes {
		verdicts[pattern] = validate(pattern)
	}
	b.StoreRegexVerdicts(verdicts)
	return b.Build(s, testNow)
}

// When a size limit forces paths to be dropped, each request must either reach the same route as without the limit, or fail.
func TestDroppedPathsNeverReachAnotherRoute(t *testing.T) {
	plain := []string{"/a", "/b", "/ab", "/secret", "/aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"}
	plainSegment := rapid.SampledFrom(plain)
	regexSegment := rapid.SampledFrom(append(slices.Clone(plain), "/[ab]+", "/a.*", "/(a|b)", "/s[a-z]+", "/(?i:a)", "(/|$)"))
	rapid.Check(t, func(t *rapid.T) {
		randomPath := func(segments *rapid.Generator[string]) string {
			joined := strings.Join(rapid.SliceOfN(segments, 1, 4).Draw(t, "path"), "")
			return "/" + strings.TrimPrefix(joined, "/")
		}
		regexes := rapid.Bool().Draw(t, "regexes")
		var all []*snapshot.Ingress
		requestPaths := []string{"/"}
		for i := range rapid.IntRange(2, 6).Draw(t, "ingresses") {
			var annotations []string
			segmentsOfIngress := plainSegment
			if regexes && rapid.Bool().Draw(t, "regex") {
				annotations = []string{"use-regex", "true"}
				segmentsOfIngress = regexSegment
			}
			if rapid.IntRange(0, 3).Draw(t, "closed") == 0 { // some Ingresses fail closed, because their authentication Service is missing
				annotations = append(annotations, "auth-url", "http://missing.a.svc/")
			}
			ingressPaths := []string{"/"}
			for range rapid.IntRange(0, 12).Draw(t, "paths") {
				ingressPaths = append(ingressPaths, randomPath(segmentsOfIngress))
				requestPaths = append(requestPaths, randomPath(plainSegment))
			}
			all = append(all, withHostAndPaths(annotatedIngress("n", fmt.Sprint("i", i), 2001+i, annotations...), "h.example", ingressPaths...))
		}
		unlimited, limited := New(Options{Sources: ourIngresses()}), New(Options{Sources: ourIngresses()})
		// Limit the bytes of the host's routes. Sometimes also allow only two "slow" regexes, which the proxy must run one by one.
		limited.state.HostBytes = rapid.Int64Range(300, 4000).Draw(t, "room")
		limited.state.SlowRegexes = rapid.SampledFrom([]int64{limited.state.SlowRegexes, 2}).Draw(t, "slow")
		fullHost := buildAcceptingRegexes(unlimited, snapshotWithIngresses(all...)).Model.Hosts[0]
		truncatedHost := buildAcceptingRegexes(limited, snapshotWithIngresses(all...)).Model.Hosts[0]
		for range 30 {
			request := rapid.SampledFrom(requestPaths).Draw(t, "request") + rapid.SampledFrom([]string{"", "/x", "x"}).Draw(t, "rest")
			want, got := matchRoute(fullHost, request), matchRoute(truncatedHost, request)
			if got == nil || got.Unavailable != "" { // the request fails, which is allowed
				continue
			}
			isSameRoute := want.Match == got.Match && want.Source == got.Source
			if want.Unavailable != "" || !isSameRoute {
				t.Fatalf("%s reaches %+v %s, but without the limit %+v %s", request, got.Match.Path, got.Source.Name, want.Match.Path, want.Source.Name)
			}
		}
	})
}

// The proxy combines most regexes into one, but must run some separately, such as those with backreferences. Only these slow regexes
// are limited, and each namespace gets a share.
func TestSlowRegexesAreLimited(t *testing.T) {
	var slowPaths, combinablePaths []string
	for i := range 1000 {
		slowPaths = append(slowPaths, fmt.Sprintf(`/(.)\1/x%04d`, i))
		combinablePaths = append(combinablePaths, fmt.Sprintf(`/q[a-z]+/x%04d`, i))
	}
	builder := New(Options{Sources: ourIngresses()})
	world := snapshotWithIngresses(
		withHostAndPaths(annotatedIngress("n", "slow", 2001, "use-regex", "true"), "h.example", slowPaths...),
		withHostAndPaths(annotatedIngress("n", "quick", 2000, "use-regex", "true"), "h.example", combinablePaths...),
		withHostAndPaths(annotatedIngress("m", "shop", 2026, "use-regex", "true"), "h.example", `/shop/(.)\1`),
	)
	r := buildAcceptingRegexes(builder, world)
	slowCount := 0
	shopIsServed := false
	for _, route := range r.Model.Hosts[0].Routes {
		if model.CanCombineRegex(route.Match.Path.Value) {
			continue
		}
		slowCount++
		if route.Source.Namespace == "m" && route.Unavailable == "" {
			shopIsServed = true
		}
	}
	if slowCount > core.MaxSlowRegexes || slowCount < core.MaxSlowRegexes/2 {
		t.Errorf("%d slow regexes, want %d to %d", slowCount, core.MaxSlowRegexes/2, core.MaxSlowRegexes)
	}
	if !shopIsServed {
		t.Error("the slow regex of the other namespace is not served")
	}
	if objectsWithProblem(r, problem.TooManyPaths) == "" {
		t.Error("no problem reports the dropped regexes")
	}
}

// A large installation in a single namespace is served completely: 10,000 hosts with five paths, and one host with 15,000.
func TestOneNamespaceAloneGetsNearlyAll(t *testing.T) {
	var all []*snapshot.Ingress
	for i := range 10_000 {
		name := fmt.Sprintf("i%05d", i)
		all = append(all, withHostAndPaths(annotatedIngress("n", name, 2001), name+".example", "/", "/api", "/static", "/admin", "/login"))
	}
	all = append(all, withHostAndPaths(annotatedIngress("n", "large", 2001), "large.example", longPaths("/a", 15_000, 40)...))
	r := New(Options{Sources: ourIngresses()}).Build(snapshotWithIngresses(all...), testNow)
	served := 0
	for _, h := range r.Model.Hosts {
		served += countServed(h, "n")
	}
	if served != 10_000*5+15_000 || len(r.Problems) != 0 {
		t.Errorf("%d paths are served with %d problems, want all paths and no problem", served, len(r.Problems))
	}
	checkHostRecord(t, r, "large.example")
}

// If a namespace needs more memory than the proxy has, only its own youngest Ingresses are rejected.
func TestProxyMemoryIsSharedFairly(t *testing.T) {
	all := []*snapshot.Ingress{annotatedIngress("m", "shop", 2026)}
	for i := range 40 {
		all = append(all, annotatedIngress("n", fmt.Sprintf("i%02d", i), 2001+i/2))
	}
	builder := New(Options{Sources: ourIngresses()})
	builder.state.StateBytes = 60_000 // the proxy's memory for all objects: enough for 20 of these Ingresses, but not for all 41
	r := builder.Build(snapshotWithIngresses(all...), testNow)
	served, _ := servedAndRejected(r)
	reported := objectsWithProblem(r, problem.TooManyPaths)
	if !strings.Contains(served, "shop") || !strings.Contains(served, "i00") {
		t.Errorf("served %q, want the oldest Ingress of each namespace among them", served)
	}
	if strings.Contains(served, "i39") || !strings.Contains(reported, "n/i39") {
		t.Errorf("served %q, reported %q; want the youngest Ingress, i39, to be rejected", served, reported)
	}
	if len(strings.Fields(served))+len(strings.Fields(reported)) != len(all) {
		t.Errorf("served %q, reported %q; want each Ingress in exactly one list", served, reported)
	}
	r = builder.Build(snapshotWithIngresses(all[:20]...), testNow)
	if served, _ := servedAndRejected(r); len(strings.Fields(served)) != 20 || objectsWithProblem(r, problem.TooManyPaths) != "" {
		t.Errorf("there is room again: served %q, reported %q", served, objectsWithProblem(r, problem.TooManyPaths))
	}
}

// Each distinct balancing setting creates another upstream with a copy of the Service's endpoints. The total number of endpoints is
// limited, but every upstream keeps some.
func TestEndpointLimitIsSharedFairly(t *testing.T) {
	newSnapshot := func(endpoints int, hashKeys ...string) *snapshot.Snapshot {
		all := []*snapshot.Ingress{annotatedIngress("m", "shop", 2026)}
		for i, hash := range hashKeys {
			all = append(all, annotatedIngress("n", fmt.Sprintf("i%02d", i), 2001, "upstream-hash-by", hash))
		}
		s := snapshotWithIngresses(all...)
		slice := func(namespace string, count int) *snapshot.EndpointSlice {
			out := &snapshot.EndpointSlice{
				Namespace: namespace, Name: "e", Service: snapshot.Key{Namespace: namespace, Name: "s"},
				Ports: []snapshot.EndpointPort{{Number: 8080, Protocol: "TCP"}},
			}
			for i := range count {
				// Use long IPv6 addresses, which need the most space. The last three bytes number the endpoint.
				bytes := netip.MustParseAddr("fd11:2222:3333:4444:5555:6666:7777:8888").As16()
				number := 0x100000 + i // The offset avoids leading zeros, which would shorten the text of the address.
				bytes[13], bytes[14], bytes[15] = byte(number>>16), byte(number>>8), byte(number)
				out.Endpoints = append(out.Endpoints, snapshot.Endpoint{Addresses: []netip.Addr{netip.AddrFrom16(bytes)}, Ready: true, Serving: true})
			}
			return out
		}
		s.EndpointSlices = sorted.Of(slice("m", 3), slice("n", endpoints))
		return s
	}
	endpointCounts := func(r *Result) string {
		var counts []string
		for u := range r.Model.Upstreams.All() {
			counts = append(counts, fmt.Sprint(len(u.Peers)))
		}
		return strings.Join(counts, " ")
	}
	builder := New(Options{Sources: ourIngresses()})
	builder.state.TotalPeers = 106
	r := builder.Build(newSnapshot(50, "$host", "$request_uri", "$remote_addr", "$host$request_uri"), testNow)
	// The namespace m keeps its 3 endpoints, and the four upstreams of n share the rest: (106 - 3) / 4, rounded down.
	if got, want := endpointCounts(r), "3 25 25 25 25"; got != want {
		t.Errorf("endpoint counts %s, want %s", got, want)
	}
	if reported := objectsWithProblem(r, problem.TooManyEndpoints); reported != "n/s" && reported != "n/s n/s n/s n/s" {
		t.Errorf("reported %q, want the Service n/s once, or once for each upstream", reported)
	}
	r = builder.Build(newSnapshot(50, "$host", "$request_uri"), testNow)
	if endpointCounts(r) != "3 50 50" || objectsWithProblem(r, problem.TooManyEndpoints) != "" {
		t.Errorf("there is room again: counts %s, reported %q", endpointCounts(r), objectsWithProblem(r, problem.TooManyEndpoints))
	}
	// A single huge upstream is truncated so that it fits into one record, but still fills most of it.
	builder = New(Options{Sources: ourIngresses()})
	r = builder.Build(newSnapshot(40_000, "$host"), testNow)
	for _, o := range luastate.NewEncoder().Encode(r.Model).Objects() {
		if len(o.Body) > luastate.MaxValueBytes {
			t.Errorf("%s has %d bytes, which exceeds the limit of a record", o.Key, len(o.Body))
		}
		if strings.HasPrefix(o.Key, "upstream/n/") && len(o.Body) < luastate.MaxValueBytes*3/4 {
			t.Errorf("%s has %d bytes, want at least three quarters of the limit", o.Key, len(o.Body))
		}
	}
}

package compose

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	"pgregory.net/rapid"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/urlmatch"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// These tests build the proxy's routes from several Ingresses that share one host, and check which Ingress gets a request.
//
// To close a path, the tests use an auth-url whose Service does not exist, or the invalid value "2" for the annotation load-balance.
//
// The annotation use-regex or rewrite-target on one Ingress turns the paths of all Ingresses on the host into regexes. Another Ingress is
// exempt only if it is older than the annotated one, and is in another namespace.

// matchRoute imitates the proxy's router (lua/headgate/route/router.lua), and returns the route for a request path, or nil. An exact match
// wins. Otherwise the longest matching prefix wins, unless a matching regex begins with a longer literal prefix.
func matchRoute(h *model.Host, path string) *model.Route {
	var longestPrefix *model.Route
	longestPrefixLength := -1
	for _, r := range h.Routes {
		value := r.Match.Path.Value
		trimmed := strings.TrimRight(value, "/")
		switch r.Match.Path.Type {
		case model.PathExact:
			if path == value {
				return r
			}
		case model.PathPrefix:
			matches := path == trimmed || strings.HasPrefix(path, trimmed+"/")
			if matches && len(trimmed) > longestPrefixLength {
				longestPrefix = r
				longestPrefixLength = len(trimmed)
			}
		case model.PathRegex:
		}
	}
	for _, r := range h.Routes {
		if r.Match.Path.Type != model.PathRegex {
			continue
		}
		// Skip the regex if a prefix matches, unless the regex's literal prefix is longer and also covers the path.
		literalPrefix := r.Match.Path.Under
		isLonger := len(strings.TrimSuffix(literalPrefix, "/")) > longestPrefixLength
		isMoreSpecific := isLonger && strings.HasPrefix(model.Lower(path)+"/", literalPrefix)
		if longestPrefix != nil && !isMoreSpecific {
			continue
		}
		if regexp.MustCompile(`^(?i:` + r.Match.Path.Value + `)`).MatchString(path) {
			return r
		}
	}
	return longestPrefix
}

// annotations alternates between names and values.
func newIngress(name string, ageHours int, pathType networkingv1.PathType, path string, annotations ...string) *snapshot.Ingress {
	namespace, short, _ := strings.Cut(name, "/")
	in := &snapshot.Ingress{
		Meta: snapshot.Meta{
			Key: snapshot.Key{Namespace: namespace, Name: short}, Created: testNow.Add(-time.Duration(ageHours) * time.Hour),
		},
		Annotations: map[string]string{"kubernetes.io/ingress.class": "us"},
	}
	for i := 0; i+1 < len(annotations); i += 2 {
		in.Annotations["nginx.ingress.kubernetes.io/"+annotations[i]] = annotations[i+1]
	}
	in.Spec.Rules = []networkingv1.IngressRule{{Host: "h.example", IngressRuleValue: networkingv1.IngressRuleValue{
		HTTP: &networkingv1.HTTPIngressRuleValue{Paths: []networkingv1.HTTPIngressPath{{
			Path: path, PathType: &pathType,
			Backend: networkingv1.IngressBackend{Service: &networkingv1.IngressServiceBackend{
				Name: "s", Port: networkingv1.ServiceBackendPort{Number: 80},
			}},
		}}},
	}}}
	return in
}

// Go's regexp package validates regexes in place of the proxy.
func buildIngresses(b *Builder, list ...*snapshot.Ingress) *Result {
	s := &snapshot.Snapshot{Ingresses: slices.SortedFunc(slices.Values(list), func(x, y *snapshot.Ingress) int { return x.Compare(y.Key) })}
	for _, namespace := range []string{"a", "b", "c"} {
		s.Services = append(s.Services, &snapshot.Service{
			Namespace: namespace, Name: "s",
			Ports: []snapshot.ServicePort{{Number: 80, Protocol: "TCP"}},
		})
	}
	return buildValidatingRegexes(b, s, func(pattern string) string {
		if _, err := regexp.Compile(pattern); err != nil {
			return err.Error()
		}
		return ""
	})
}

func servedBy(r *Result, path string) string {
	for _, h := range r.Model.Hosts {
		if h.Name != "h.example" {
			continue
		}
		route := matchRoute(h, path)
		switch {
		case route == nil:
			return "404"
		case route.Unavailable != "":
			return "503"
		}
		return route.Source.Namespace + "/" + route.Source.Name
	}
	return "no host"
}

const (
	exactPath  = networkingv1.PathTypeExact
	prefixPath = networkingv1.PathTypePrefix
)

// Requests that match a closed path must not fall through to another route.
func TestClosedRegexStaysClosed(t *testing.T) {
	const authURL, missingService = "auth-url", "http://missing.a.svc/"
	site := newIngress("a/site", 9, prefixPath, "/")
	for name, c := range map[string]struct {
		ingresses []*snapshot.Ingress
		want      map[string]string // request path -> result of servedBy
	}{
		"access control that cannot be enforced": {
			[]*snapshot.Ingress{
				site, newIngress("a/admin", 1, prefixPath, "/(admin|internal)(/|$)(.*)", "use-regex", "true", authURL, missingService),
			},
			map[string]string{"/admin/users": "503", "/ADMIN": "503", "/internal": "503", "/other": "a/site", "/administrator": "a/site"},
		},
		"a regex by rewrite-target": {
			[]*snapshot.Ingress{site, newIngress("a/admin", 1, prefixPath, "/admin(/|$)(.*)", "rewrite-target", "/$2", authURL, missingService)},
			map[string]string{"/admin/users": "503", "/": "a/site"},
		},
		"an annotation that cannot be read": {
			[]*snapshot.Ingress{site, newIngress("a/admin", 1, prefixPath, "/admin(/|$)(.*)", "use-regex", "true", "load-balance", "2")},
			map[string]string{"/admin/users": "503", "/": "a/site"},
		},
		// As a regex, the path /admin also matches /ADMIN and /administrator.
		"use-regex on another Ingress makes all paths of the host regexes": {
			[]*snapshot.Ingress{
				site, newIngress("a/admin", 8, prefixPath, "/admin", authURL, missingService),
				newIngress("a/exact", 8, exactPath, "/secret", authURL, missingService),
				newIngress("a/api", 1, prefixPath, "/api/(.*)", "use-regex", "true"),
			},
			map[string]string{"/admin/x": "503", "/ADMIN": "503", "/administrator": "503", "/secret/x": "503", "/api/x": "a/api"},
		},
		// Only a/site has use-regex, so the other authors may have meant their special characters literally or as a regex. Both must work:
		// the paths of a/data and a/c must match literally, and those of a/admin and a/v must match as regexes.
		"special characters beside the regex of another Ingress": {
			[]*snapshot.Ingress{
				newIngress("a/site", 9, prefixPath, "/", "use-regex", "true"),
				newIngress("a/admin", 1, prefixPath, "/admin(/|$)(.*)", authURL, missingService),
				newIngress("a/data", 1, prefixPath, "/data/$batch"), newIngress("a/c", 1, prefixPath, "/c(++"),
				newIngress("a/v", 1, prefixPath, "/v[0-9]+/x"),
			},
			map[string]string{
				"/admin/users": "503", "/ADMIN": "503", "/administrator": "a/site", "/data/$batch": "a/data", "/c(++/x": "a/c",
				"/v1/x": "a/v", "/": "a/site",
			},
		},
		"an IP allow-list beside the rewrite of another Ingress": {
			[]*snapshot.Ingress{
				newIngress("a/site", 9, prefixPath, "/(.*)", "rewrite-target", "/$1"),
				newIngress("a/admin", 1, prefixPath, "/admin.*", "allowlist-source-range", "10.0.0.0/8"),
			},
			map[string]string{"/admin/users": "a/admin", "/x": "a/site"},
		},
		// An invalid regex closes the requests under its literal prefix, here /admin/.
		"a path that is too long": {
			[]*snapshot.Ingress{
				site, newIngress("a/admin", 1, prefixPath, "/admin/("+strings.Repeat("x|", 3000)+"y)", "use-regex", "true", authURL, missingService),
			},
			map[string]string{"/admin/x": "503", "/other": "a/site"},
		},
		"a path with a line feed": {
			// Both paths are invalid. Only the first has access control, so only the first is closed.
			[]*snapshot.Ingress{
				site, newIngress("a/admin", 1, prefixPath, "/admin\n", "allowlist-source-range", "10.0.0.0/8"),
				newIngress("a/open", 1, prefixPath, "/open\n"),
			},
			map[string]string{"/admin/x": "503", "/admin": "503", "/other": "a/site", "/open": "a/site"},
		},
		"an Exact path beside the closed Prefix": {
			[]*snapshot.Ingress{
				site, newIngress("a/login", 8, exactPath, "/admin"), newIngress("a/admin", 7, prefixPath, "/admin", authURL, missingService),
				newIngress("a/api", 1, prefixPath, "/api/(.*)", "use-regex", "true"),
			},
			map[string]string{"/admin": "a/login", "/admin/x": "503"},
		},
		"a pattern that does not compile": {
			[]*snapshot.Ingress{site, newIngress("a/admin", 1, prefixPath, "/admin/(x|y", "use-regex", "true", authURL, missingService)},
			map[string]string{"/admin/x": "503", "/Admin/": "503", "/": "a/site", "/adm": "a/site"},
		},
		// The invalid regexes of the namespace b must not close the older paths of the namespace a.
		"invalid regexes in another namespace": {
			[]*snapshot.Ingress{site, newIngress("a/shop", 8, prefixPath, "/shop"), newIngress("b/x", 1, prefixPath, "/(", "use-regex", "true"),
				newIngress("b/y", 1, prefixPath, "/shop/(", "use-regex", "true")},
			map[string]string{"/": "a/site", "/x": "a/site", "/shop/x": "a/shop", "/shop": "a/shop"},
		},
		"an invalid regex in another namespace, beside a valid regex": {
			[]*snapshot.Ingress{
				newIngress("a/shop", 8, prefixPath, "/shop", "use-regex", "true"), newIngress("b/y", 1, prefixPath, "/shop/(", "use-regex", "true"),
				newIngress("a/site", 0, prefixPath, "/"),
			},
			map[string]string{"/": "a/site", "/x": "a/site", "/shop/x": "a/shop", "/shop": "a/shop"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := buildIngresses(New(Options{Sources: ourIngresses()}), c.ingresses...)
			for path, want := range c.want {
				if got := servedBy(r, path); got != want {
					t.Errorf("GET %s: %s, want %s", path, got, want)
				}
			}
		})
	}
}

// The path /admin.* has an IP allow-list. Its Ingress lacks use-regex, but the path may still be meant as a regex. So its requests must get
// 503 until the proxy has validated the pattern.
func TestSpecialCharactersWaitForTheProxy(t *testing.T) {
	b := New(Options{Sources: ourIngresses()})
	b.StoreRegexVerdicts(map[string]string{"/(.*)": ""})
	r := b.Build(&snapshot.Snapshot{Ingresses: []*snapshot.Ingress{
		newIngress("a/admin", 1, prefixPath, "/admin.*", "allowlist-source-range", "10.0.0.0/8"),
		newIngress("a/site", 9, prefixPath, "/(.*)", "use-regex", "true"),
	},
		Services: []*snapshot.Service{
			{Namespace: "a", Name: "s", Ports: []snapshot.ServicePort{{Number: 80, Protocol: "TCP"}}},
		}}, testNow)
	if got := servedBy(r, "/admin/x") + " " + servedBy(r, "/x"); got != "503 a/site" {
		t.Errorf("GET /admin/x and /x: %s, want 503 a/site", got)
	}
	if !slices.Contains(r.UnvalidatedRegexes, "/admin.*") {
		t.Errorf("the proxy is asked to validate %q, want /admin.* among them", r.UnvalidatedRegexes)
	}
}

// An edit that breaks the pattern of a protected path must not expose the requests that the old pattern matched, even after a restart.
func TestProtectedRegexStaysClosedAfterInvalidEdit(t *testing.T) {
	site := newIngress("a/site", 9, prefixPath, "/")
	admin := func(path string, annotations ...string) *snapshot.Ingress {
		return newIngress("a/admin", 1, prefixPath, path, append(annotations, "use-regex", "true")...)
	}
	const good, broken = "/(admin|internal)(/|$)", "/(admin|internal(/|$)"
	for name, before := range map[string]*snapshot.Ingress{
		"closed before": admin(good, "auth-url", "http://missing.a.svc/"),
		"open before":   admin(good),
	} {
		t.Run(name, func(t *testing.T) {
			b := New(Options{Sources: ourIngresses()})
			buildIngresses(b, site, before)
			edited := admin(broken, "auth-url", "http://missing.a.svc/")
			expectAdminClosed := func(b *Builder) {
				t.Helper()
				for range 2 { // the second build must still remember the old pattern
					r := buildIngresses(b, site, edited)
					if got := servedBy(r, "/admin/x") + " " + servedBy(r, "/x"); got != "503 a/site" {
						t.Errorf("GET /admin/x and /x: %s, want 503 a/site", got)
					}
				}
			}
			expectAdminClosed(b)
			expectAdminClosed(b.WithOptions(b.state.Options))
			restarted := New(Options{Sources: ourIngresses()})
			restarted.Restore(b.PersistentState())
			expectAdminClosed(restarted)
			// A second edit repairs the pattern, but makes another mistake. The Builder still remembers the Ingress as it was before both edits,
			// but only to know which requests to reject. It must not serve that version.
			r := buildIngresses(restarted, site, admin(good, "load-balance", "2"))
			if got := servedBy(r, "/admin/x"); got != "503" {
				t.Errorf("GET /admin/x with another mistake: %s, want 503", got)
			}
		})
	}
}

// A regex in a younger Ingress of another namespace gets only the requests for which it is more specific than the older paths.
func TestRegexOfAnotherNamespaceCannotTakeOlderPaths(t *testing.T) {
	r := buildIngresses(New(Options{Sources: ourIngresses()}),
		newIngress("a/site", 9, prefixPath, "/"), newIngress("a/shop", 9, prefixPath, "/shop"), newIngress("a/about", 9, exactPath, "/about"),
		newIngress("b/api", 2, prefixPath, "/api/v[0-9]+/(.*)", "rewrite-target", "/$1"),
		newIngress("b/all", 2, prefixPath, "/.{1,1000}", "use-regex", "true"),
		newIngress("b/root", 2, prefixPath, "/(.*)", "use-regex", "true"),
		newIngress("b/about", 2, prefixPath, "/about.*", "use-regex", "true"),
		newIngress("c/api", 1, prefixPath, "/apart"),
		newIngress("a/admin", 9, prefixPath, "/admin", "auth-url", "http://missing.a.svc/"))
	for path, want := range map[string]string{
		// The paths of the namespace a do not become regexes, and the catch-all regexes of b get nothing.
		"/": "a/site", "/x": "a/site", "/SHOP": "a/site", "/shop/x": "a/shop", "/shopping": "a/site", "/about": "a/about",
		// The younger paths get the requests for which they are more specific than "/", and no others.
		"/about/us": "b/about", "/api/v1/x": "b/api", "/api/x": "a/site", "/apart/x": "c/api", "/apartment": "a/site",
		// The closed path /admin rejects its requests regardless of case, but matches only whole segments.
		"/admin/x": "503", "/ADMIN/x": "503", "/administrator": "a/site",
	} {
		if got := servedBy(r, path); got != want {
			t.Errorf("GET %s: %s, want %s", path, got, want)
		}
	}
	if !slices.ContainsFunc(r.Problems, func(p problem.Problem) bool { return p.Object.Name == "root" && p.Reason == problem.PathConflict }) {
		t.Errorf("nobody tells b/root that its path belongs to a/site: %v", r.Problems)
	}
}

// Other Ingresses must not open a closed path. This property test builds random Ingresses, each alone and then all together. A request that
// gets 503 from one Ingress alone must also fail with all of them, unless a route with higher precedence serves it.
func TestClosedIsNeverOpen(t *testing.T) {
	paths := []string{
		"/", "/a", "/a/", "/A/b", "/a/b", "/b", "/ab", "/a(/|$)(.*)", "/(a|b)(/|$)(.*)", "/a/[a-z]+", "/.*", "/(", "/a/(", "/a/b(x",
	}
	requests := []string{"/", "/a", "/A", "/a/", "/a/b", "/A/B", "/a/b/c", "/ab", "/b", "/b/c", "/x"}
	rapid.Check(t, func(t *rapid.T) {
		var list []*snapshot.Ingress
		for i := range rapid.IntRange(1, 5).Draw(t, "ingresses") {
			annotations := rapid.SampledFrom([][]string{
				nil, nil, {"use-regex", "true"}, {"use-regex", "true"}, {"auth-url", "http://missing.a.svc/"},
				{"use-regex", "true", "auth-url", "http://missing.a.svc/"}, {"use-regex", "true", "auth-url", "invalid"}, {"auth-url", "invalid"},
				{"rewrite-target", "/$1", "load-balance", "2"},
			}).Draw(t, "annotations")
			name := fmt.Sprintf("%s/i%d", pick(t, "namespace", "a", "a", "b"), i)
			age := rapid.IntRange(0, 3).Draw(t, "age")
			pathType := pick(t, "type", exactPath, prefixPath)
			list = append(list, newIngress(name, age, pathType, pick(t, "path", paths...), annotations...))
		}
		together := buildIngresses(New(Options{Sources: ourIngresses()}), list...)
		for _, closed := range list {
			lostPathToOlderIngress := slices.ContainsFunc(together.Problems, func(p problem.Problem) bool {
				return p.Object.Name == closed.Name && p.Reason == problem.PathConflict
			})
			if lostPathToOlderIngress {
				continue
			}
			alone := buildIngresses(New(Options{Sources: ourIngresses()}), closed)
			for _, path := range requests {
				if servedBy(alone, path) != "503" {
					continue
				}
				got := servedBy(together, path)
				if got == "503" || got == "404" {
					continue
				}
				if slices.ContainsFunc(list, func(in *snapshot.Ingress) bool { return ownsPathInOtherNamespace(in, closed, path) }) {
					continue
				}
				servingIndex := slices.IndexFunc(list, func(in *snapshot.Ingress) bool { return in.String() == got })
				if servingIndex < 0 || !hasPrecedence(list[servingIndex], closed, path) {
					t.Fatalf("GET %s: %s answers, and %s is closed:\n%s", path, got, closed, describeIngresses(list))
				}
			}
		}
	})
}

// hasPrecedence reports whether the Ingress `open` may serve a request that the closed Ingress also matches. Each condition below is one of
// the documented reasons why a path wins over another.
func hasPrecedence(open, closed *snapshot.Ingress, requestPath string) bool {
	openPath := open.Spec.Rules[0].HTTP.Paths[0]
	closedPath := closed.Spec.Rules[0].HTTP.Paths[0]
	if *openPath.PathType == exactPath && strings.EqualFold(openPath.Path, requestPath) {
		return true
	}
	// The longer path wins. At equal length, the path that sorts last wins.
	if len(openPath.Path) > len(closedPath.Path) {
		return true
	}
	if len(openPath.Path) == len(closedPath.Path) && openPath.Path > closedPath.Path {
		return true
	}
	// An older Ingress of another namespace wins. At equal age, the name that sorts last counts as older, as in ingress-nginx.
	byAge := open.Created.Compare(closed.Created)
	byNameDescending := closed.Compare(open.Key)
	openIsOlder := cmp.Or(byAge, byNameDescending) < 0
	if openIsOlder && open.Namespace != closed.Namespace {
		return true
	}
	// If both have the same path, the open Ingress wins if it is older, or if the closed path is Exact and differs from the request.
	if urlmatch.TrimTrailingSlashes(openPath.Path) == urlmatch.TrimTrailingSlashes(closedPath.Path) {
		missesExactPath := *closedPath.PathType == exactPath && !strings.EqualFold(closedPath.Path, requestPath)
		if openIsOlder || missesExactPath {
			return true
		}
	}
	// A regex with unbalanced parentheses counts only with the length of its literal prefix.
	isUnbalanced := strings.Count(closedPath.Path, "(") > strings.Count(closedPath.Path, ")")
	return isUnbalanced && len(openPath.Path) >= len(urlmatch.LiteralPrefix(closedPath.Path))
}

// ownsPathInOtherNamespace reports whether the candidate matches the path, is older than the closed Ingress, and is in another namespace.
// The closed Ingress then need not get the request, because a regex cannot take paths from such an Ingress.
func ownsPathInOtherNamespace(candidate, closed *snapshot.Ingress, path string) bool {
	prefix := urlmatch.TrimTrailingSlashes(candidate.Spec.Rules[0].HTTP.Paths[0].Path)
	isOlder := claim.CompareAge(&claim.Claim{Meta: &candidate.Meta}, &claim.Claim{Meta: &closed.Meta}) < 0
	matches := prefix == "/" || strings.HasPrefix(strings.ToLower(path)+"/", strings.ToLower(prefix)+"/")
	return candidate.Namespace != closed.Namespace && isOlder && matches
}

func describeIngresses(list []*snapshot.Ingress) string {
	var text strings.Builder
	for _, in := range list {
		p := in.Spec.Rules[0].HTTP.Paths[0]
		fmt.Fprintf(&text, "%s of %s: %s %s %v\n", in, in.Created.Format(time.TimeOnly), *p.PathType, p.Path, in.Annotations)
	}
	return text.String()
}

// With use-regex, an Exact path also matches as a prefix. If another Ingress has the same path as a Prefix, the older Ingress gets the
// requests below that path.
func TestClosedRegexBesideThePrefix(t *testing.T) {
	admin := func(age int) *snapshot.Ingress {
		return newIngress("a/admin", age, exactPath, "/", "use-regex", "true", "auth-url", "http://missing.a.svc/")
	}
	site := newIngress("a/site", 5, prefixPath, "/")
	const olderThanSite, youngerThanSite = 9, 1 // ages of "admin" in hours
	// want has the results for GET / and GET /b. "admin" is closed, so the requests that it gets return 503.
	for age, want := range map[int]string{olderThanSite: "503 503", youngerThanSite: "503 a/site"} {
		r := buildIngresses(New(Options{Sources: ourIngresses()}), admin(age), site)
		if got := servedBy(r, "/") + " " + servedBy(r, "/b"); got != want {
			t.Errorf("admin of age %d: GET / and /b: %s, want %s", age, got, want)
		}
	}
}

func TestRegexIsServedAfterAConfigurationChange(t *testing.T) {
	api := newIngress("a/api", 1, prefixPath, "/v[0-9]+", "use-regex", "true")
	b := New(Options{Sources: ourIngresses()})
	buildIngresses(b, api)
	if got := servedBy(buildIngresses(b.WithOptions(b.state.Options), api), "/v2"); got != "a/api" {
		t.Errorf("GET /v2: %s, want a/api", got)
	}
}

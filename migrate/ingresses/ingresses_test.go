package ingresses_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/yaml"

	"headgate/gateway/annotations"
	"headgate/gateway/filter/all"
	"headgate/gateway/snapshot"
	"headgate/migrate/ingresses"
	"headgate/migrate/report"
)

// annotationPairs alternates annotation names and values. A name without a slash gets the prefix of ingress-nginx.
func newIngress(t *testing.T, name, host, path string, annotationPairs ...string) *snapshot.Ingress {
	t.Helper()
	in := &snapshot.Ingress{Namespace: "shop", Name: name, Annotations: map[string]string{}}
	for i := 0; i < len(annotationPairs); i += 2 {
		annotation, value := annotationPairs[i], annotationPairs[i+1]
		if !strings.Contains(annotation, "/") {
			annotation = annotations.DefaultPrefix + "/" + annotation
		}
		in.Annotations[annotation] = value
	}
	spec := fmt.Appendf(nil,
		`{tls: [{secretName: %s}], rules: [{host: %q, http: {paths: [{path: %q, backend: {service: {name: web, port: {number: 80}}}}]}}]}`,
		name, host, path)
	if err := yaml.Unmarshal(spec, &in.Spec); err != nil {
		t.Fatal(err)
	}
	return in
}

func translate(t *testing.T, input ...*snapshot.Ingress) *ingresses.Migration {
	t.Helper()
	m, err := ingresses.Translate(&snapshot.Snapshot{Ingresses: input},
		ingresses.Options{Gateway: snapshot.Key{Namespace: "edge", Name: "public"}})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func specOf[T any](t *testing.T, o ingresses.Object) (spec T) {
	t.Helper()
	if err := json.Unmarshal([]byte(report.CompactJSON(o.Spec)), &spec); err != nil {
		t.Fatal(err)
	}
	return spec
}

func TestTheRedirectLoopBehindAProxyIsListed(t *testing.T) {
	for _, c := range []struct{ redirects, trustsProxy, wantLost, wantNote bool }{
		{redirects: true, trustsProxy: true, wantLost: true},
		{redirects: true, wantNote: true},
		{trustsProxy: true},
	} {
		in := newIngress(t, "web", "a.test", "/", "ssl-redirect", strconv.FormatBool(c.redirects))
		m, err := ingresses.Translate(&snapshot.Snapshot{Ingresses: []*snapshot.Ingress{in}},
			ingresses.Options{Gateway: snapshot.Key{Namespace: "edge", Name: "public"}, TrustsForwardedHeaders: c.trustsProxy})
		if err != nil {
			t.Fatal(err)
		}
		namesCure := func(list []string) bool {
			return strings.Contains(fmt.Sprint(list), "make that proxy connect to port 443")
		}
		if namesCure(m.Lost) != c.wantLost || namesCure(m.Notes) != c.wantNote {
			t.Errorf("%+v: got the losses %q and the notes %q", c, m.Lost, m.Notes)
		}
	}
}

func TestAnnotationsBecomePolicies(t *testing.T) {
	for want, annotationPairs := range map[string][]string{
		`{"clients":{"allow":["192.0.2.0/24"]}}`: {"whitelist-source-range", "192.0.2.0/24"},
		// With both lists, the policy allows the allow-list minus the deny-list.
		`{"clients":{"allow":["192.0.2.0/25"]}}`: {"allowlist-source-range", "192.0.2.0/24", "denylist-source-range", "192.0.2.128/25"},
		`{"clients":{"deny":["10.0.0.0/8"]}}`:    {"denylist-source-range", "10.0.0.0/8"},
		// Nothing is left of the allow-list here, so the policy denies all clients.
		`{"clients":{"deny":["0.0.0.0/0","::/0"]}}`:   {"allowlist-source-range", "192.0.2.0/24", "denylist-source-range", "192.0.2.0/24"},
		`{"basic":{"realm":"Shop","secret":"users"}}`: {"auth-type", "basic", "auth-secret", "users", "auth-realm", "Shop"},
		`"headgate.io/policies":"login, edge/sso"`:    {"headgate.io/policies", "login, edge/sso"},

		`{"except":[{"clients":["10.0.0.0/8"]}],"limits":[{"per":"second","requests":5}]}`: {
			"limit-rps", "5", "limit-allowlist", "10.0.0.0/8",
		},
	} {
		m := translate(t, newIngress(t, "web", "a.test", "/", annotationPairs...))
		got := report.CompactJSON(m)
		if !strings.Contains(got, want) {
			t.Errorf("%q should give %s, but gives %s", annotationPairs, want, got)
		}
		if !strings.Contains(got, snapshot.PoliciesAnnotation) {
			t.Errorf("%q: the route should reference a policy: %s", annotationPairs, got)
		}
		if len(m.Closed) > 0 || len(m.Lost) > 0 {
			t.Errorf("%q should be converted completely; closed: %q, lost: %q", annotationPairs, m.Closed, m.Lost)
		}
	}
}

// Each Ingress has an IP allow-list, which can become a policy, and a second access restriction, which cannot be converted. The route
// must fail closed, because the allow-list alone would admit too many requests.
func TestAPolicyDoesNotHideOtherAccessControl(t *testing.T) {
	for _, unconvertible := range [][]string{
		{"auth-url", "http://auth.shop.svc/check"}, {"auth-tls-secret", "shop/ca"}, {"configuration-snippet", "deny all;"},
		{"auth-type", "digest", "auth-secret", "users"}, {"auth-type", "basic", "auth-secret", "users", "satisfy", "any"},
		{"auth-type", "basic", "auth-secret", "users", "auth-url", "http://auth.shop.svc/check"}, {"enable-modsecurity", "true"},
	} {
		m := translate(t, newIngress(t, "web", "a.test", "/", append(unconvertible, "allowlist-source-range", "10.0.0.0/8")...))
		// A rule fails closed by referencing the policy "not-converted", which does not exist.
		if got := report.CompactJSON(m.Objects); len(m.Closed) != 1 || !strings.Contains(got, `"name":"not-converted"`) {
			t.Errorf("%q should fail closed, but gives %q and %s", unconvertible, m.Closed, got)
		}
	}
}

// An Ingress that restricts access must never become an unprotected route. Each restricted Ingress is converted alone, and together with
// unrestricted Ingresses for the same host. Every resulting rule must reference a policy, by annotation or by filter. There must be no
// TLSRoute, because a policy can check only HTTP requests.
func TestRestrictedIngressNeverBecomesUnprotectedRoute(t *testing.T) {
	for _, annotationPairs := range [][]string{
		{"whitelist-source-range", "10.0.0.0/8"}, {"denylist-source-range", "10.0.0.0/8"}, {"whitelist-source-range", "wrong"},
		{"auth-type", "basic", "auth-secret", "users"}, {"auth-url", "http://auth.shop.svc/check"}, {"auth-tls-secret", "shop/ca"},
		{"configuration-snippet", "deny all;"}, {"configuration-snippet", "access_by_lua_block { ngx.exit(403) }"},
		{"server-snippet", "location /admin { return 403; }"}, {"enable-modsecurity", "true"}, {"headgate.io/policies", "login"},
		{"ssl-passthrough", "true", "whitelist-source-range", "10.0.0.0/8"}, {"rewrite-target", "/public/$1/a"},
	} {
		restricted := newIngress(t, "guarded", "a.test", "/", annotationPairs...)
		inputs := [][]*snapshot.Ingress{
			{restricted}, {restricted, newIngress(t, "canary", "a.test", "/", "canary", "true", "canary-by-header", "A")},
		}
		// Also add a public Ingress for the same path, and one whose regex overlaps. Their routes must not bypass the restriction. The case
		// rewrite-target is exempt: it fails closed only because it cannot be converted, and restricts no client.
		if annotationPairs[0] != "rewrite-target" {
			inputs = append(inputs, []*snapshot.Ingress{restricted, newIngress(t, "twin", "a.test", "/")},
				[]*snapshot.Ingress{restricted, newIngress(t, "regex", "a.test", "/[a-z]", "use-regex", "true")})
		}
		for i, input := range inputs {
			for _, o := range translate(t, input...).Objects {
				if o.Kind == "TLSRoute" {
					t.Errorf("%q, input %d: a TLSRoute bypasses the access control", annotationPairs, i)
				}
				routeHasPolicy := o.Metadata.Annotations[snapshot.PoliciesAnnotation] != ""
				for _, rule := range specOf[gatewayv1.HTTPRouteSpec](t, o).Rules { // Other objects, such as the Gateway, have no rules.
					ruleHasPolicy := len(rule.Filters) > 0 && rule.Filters[0].ExtensionRef != nil
					if !routeHasPolicy && !ruleHasPolicy {
						t.Errorf("%q, input %d: a route has no access control", annotationPairs, i)
					}
				}
			}
		}
	}
}

// Every known annotation must change the output, either because it is converted or because the output lists it as not converted.
func TestNoAnnotationIsDroppedSilently(t *testing.T) {
	convertToYAML := func(annotationPairs ...string) string {
		out, err := translate(t, newIngress(t, "web", "a.test", "/", annotationPairs...)).YAML()
		if err != nil {
			t.Fatal(err)
		}
		return string(out)
	}
	// Annotations whose names contain one of these fragments are exempt. They have no effect without another annotation, or their example
	// value equals the default.
	const exemptNameParts = "canary- cors- proxy-ssl- session-cookie- -redirect-code preserve-trailing-slash ssl-redirect x-forwarded-prefix"
	withoutAnnotations := convertToYAML()
	for _, a := range all.Annotations() {
		accountedFor := convertToYAML(a.Name, a.Example) != withoutAnnotations
		for part := range strings.FieldsSeq(exemptNameParts) {
			accountedFor = accountedFor || strings.Contains(a.Name, part)
		}
		if !accountedFor {
			t.Errorf("%s is neither translated nor listed", a.Name)
		}
	}
}

// A Gateway holds at most 64 listeners. One HTTP listener and 70 HTTPS listeners therefore leave 7 for a ListenerSet.
func TestManyHostsGoIntoListenerSets(t *testing.T) {
	// The names are web-100 to web-169. With three digits each, they sort in the same order as their hosts.
	var input []*snapshot.Ingress
	for i := range 70 {
		input = append(input, newIngress(t, fmt.Sprint("web-", 100+i), fmt.Sprintf("h%02d.test", i), "/"))
	}
	objects := translate(t, input...).Objects
	set := objects[slices.IndexFunc(objects, func(o ingresses.Object) bool { return o.Kind == "ListenerSet" })]
	if count := len(specOf[gatewayv1.ListenerSetSpec](t, set).Listeners); count != 7 {
		t.Errorf("the ListenerSet has %d listeners, want 7", count)
	}
	lastRoute := specOf[gatewayv1.HTTPRouteSpec](t, objects[len(objects)-1])
	httpsParent := lastRoute.ParentRefs[1]
	if string(httpsParent.Name) != set.Metadata.Name || *httpsParent.SectionName != "h69.test" {
		t.Errorf("the last route has the parent %+v, want the listener h69.test of %s", httpsParent, set.Metadata.Name)
	}
}

// An Ingress buffers request bodies and limits their size by default, and an HTTPRoute does not. The report must say so.
func TestDifferencesOfRequestBodiesAreListed(t *testing.T) {
	plain := strings.Join(translate(t, newIngress(t, "web", "a.test", "/")).Notes, "\n")
	if !strings.Contains(plain, "bufferRequests: true") || !strings.Contains(plain, "maxBodySize: 1MiB") {
		t.Errorf("the notes should name the lost buffering and size limit:\n%s", plain)
	}
	m := translate(t, newIngress(t, "web", "a.test", "/", "proxy-request-buffering", "off", "proxy-body-size", "5m"))
	if strings.Contains(fmt.Sprint(m.Notes), "attach an EdgePolicy") {
		t.Errorf("with explicit annotations, there should be no notes on the defaults: %q", m.Notes)
	}
	if !strings.Contains(fmt.Sprint(m.Lost), "proxy.maxBodySize") {
		t.Errorf("the explicit size limit should be listed as lost: %q", m.Lost)
	}
}

func TestASessionKeepsItsScope(t *testing.T) {
	sticky := func(name, path string) *snapshot.Ingress {
		return newIngress(t, name, "a.test", path, "affinity", "cookie", "session-cookie-name", "pod")
	}
	twoPaths := sticky("page", "/")
	paths := &twoPaths.Spec.Rules[0].HTTP.Paths
	*paths = append(*paths, sticky("socket", "/socket").Spec.Rules[0].HTTP.Paths...)
	for _, c := range []struct {
		name      string
		input     []*snapshot.Ingress
		wantNamed int // the rules whose cookie is still named "pod"
		wantSplit bool
	}{
		{"one Ingress", []*snapshot.Ingress{twoPaths}, 2, false},
		{"two Ingresses with one cookie", []*snapshot.Ingress{sticky("page", "/"), sticky("socket", "/socket")}, 1, true},
		{"two Ingresses whose cookies have separate paths", []*snapshot.Ingress{sticky("a", "/a"), sticky("b", "/b")}, 1, false},
	} {
		m := translate(t, c.input...)
		named := strings.Count(report.CompactJSON(m.Objects), `"name":"pod"`)
		split := strings.Contains(fmt.Sprint(m.Lost), "shared its sticky sessions")
		if named != c.wantNamed || split != c.wantSplit {
			t.Errorf("%s: %d rules keep the cookie's name, want %d; not translated: %v", c.name, named, c.wantNamed, m.Lost)
		}
	}
}

package gatewayapi_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"headgate/gateway/compose"
	"headgate/gateway/compose/composetest"
	"headgate/gateway/problem"
)

const (
	shopName     = "hostnames: [a.shop.example]"
	wildcardName = `hostnames: ["*.shop.example"]`
	openListener = "{name: web, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}"
)

func newSceneWithPolicies(t *testing.T, listeners string) scene {
	s := newScene(t)
	s.putGateway(listeners)
	s.Spec("Service a/other", "ports: [{port: 80}]")
	s.putReferenceGrant("a/b", "HTTPRoute", "b", `group: "", kind: Service`)
	s.Spec("EdgePolicy a/office", "clients: {allow: [192.0.2.0/24]}")
	s.Spec("EdgePolicy a/staff", "clients: {allow: [198.51.100.0/24]}")
	s.Spec("EdgePolicy a/slow", "limits: [{requests: 5, per: second}]")
	s.Spec("EdgePolicy a/small", "compress: true")
	return s
}

// rulesOf expands rules such as "/admin GET app +office" into the field of an HTTPRoute. A path that begins with "~" is a regex, a word
// with "+" is a policy, "invalid" makes the rule invalid, and any other word in lower case is a Service of the namespace a.
func rulesOf(rules ...string) string {
	var texts []string
	for _, rule := range rules {
		words := strings.Fields(rule)
		match, extra := fmt.Sprintf("path: {value: %q}", words[0]), ""
		if pattern, isRegex := strings.CutPrefix(words[0], "~"); isRegex {
			match = fmt.Sprintf("path: {type: RegularExpression, value: %q}", pattern)
		}
		var filters, backends []string
		for _, word := range words[1:] {
			switch {
			case word[0] == '+':
				filters = append(filters, "{type: ExtensionRef, extensionRef: {group: headgate.io, kind: EdgePolicy, name: "+word[1:]+"}}")
			case word == "invalid":
				extra = ", timeouts: {request: soon}"
			case word == strings.ToUpper(word):
				match += ", method: " + word
			default:
				backends = append(backends, "{namespace: a, name: "+word+", port: 80}")
			}
		}
		texts = append(texts, fmt.Sprintf("{matches: [{%s}], filters: [%s], backendRefs: [%s]%s}",
			match, strings.Join(filters, ", "), strings.Join(backends, ", "), extra))
	}
	return "rules: [" + strings.Join(texts, ", ") + "]"
}

// protectionOf describes what the object named shop must reject, and which problems of access control it has.
func protectionOf(result *compose.Result) string {
	var words []string
	for _, host := range result.Model.Hosts {
		for _, r := range host.Routes {
			if r.Source.Name == "shop" && r.Unavailable != "" {
				words = append(words, "unavailable")
			}
			for _, closing := range r.Closings {
				words = append(words, r.Source.Service+" rejects "+closing.String())
			}
		}
	}
	for _, p := range result.Problems {
		if p.Object.Name == "shop" && (p.Reason == problem.ClosedForProtection || p.Reason == problem.ProtectionNotInForce) {
			words = append(words, string(p.Reason))
		}
	}
	return strings.Join(slices.Compact(words), "; ")
}

func TestACheckBehindALowerTier(t *testing.T) {
	const closed, warned = "app rejects prefix /admin; ClosedForProtection", "ProtectionNotInForce"
	for name, c := range map[string]struct{ shop, admin, want string }{
		"the same Service":               {"/ app", "/admin app +office", closed},
		"another check":                  {"/ app +staff", "/admin app +office", closed},
		"one of two backends":            {"/ other app", "/admin app +office", closed + "; " + warned},
		"a second protected backend":     {"/ app", "/admin other app +office", closed},
		"behind a rule for POST":         {"/ POST other, / app", "/admin app +office", closed + "; " + warned},
		"a missing policy":               {"/ app", "/admin app +gone", closed},
		"an invalid rule":                {"/ app", "/admin other app +office invalid", closed},
		"an exception to another one":    {"/ app", "/admin app +office, /admin/help other", closed},
		"an invalid rule for another":    {"/ app", "/admin other +office invalid", warned},
		"another Service":                {"/ other", "/admin app +office", warned},
		"an equal match":                 {"/admin app", "/admin app +office", warned},
		"a regex, which always won":      {"~/.* app", "/admin app +office", warned},
		"other methods":                  {"/ GET app", "/admin POST app +office", warned},
		"only a rate limit":              {"/ app", "/admin app +slow", warned},
		"a policy without a check":       {"/ app", "/admin app +small", warned},
		"the same check and another one": {"/ app +staff +office", "/admin app +office", warned},
		"the same check":                 {"/ app +office", "/admin app +office", ""},
		"a more specific path":           {"/admin/help app", "/admin app +office", ""},
		"behind a rule with the check":   {"/admin app +office, / app", "/admin app +office", ""},
		"a method": {
			"/admin app", "/admin POST app +office", "app rejects prefix /admin with method POST; ClosedForProtection",
		},
		"a regex": {
			"/admin/help app", "~/admin/.* app +office", `app rejects regex (?-i)/admin/.*\z; ClosedForProtection`,
		},
		"an exception": {
			"/ app", "/admin app +office, /admin/help app", "app rejects prefix /admin, except prefix /admin/help; ClosedForProtection",
		},
	} {
		s := newSceneWithPolicies(t, namedListener)
		s.Spec("HTTPRoute a/shop", toEdge, shopName, rulesOf(strings.Split(c.shop, ",")...))
		s.Spec("HTTPRoute a/admin", toEdge, rulesOf(strings.Split(c.admin, ",")...))
		if result := s.Build(); protectionOf(result) != c.want {
			t.Errorf("%s: got %q, want %q\n%s", name, protectionOf(result), c.want, composetest.Problems(result))
		}
	}
}

func TestAnotherNamespaceNeitherClosesNorOpensAPathBetweenTiers(t *testing.T) {
	s := newSceneWithPolicies(t, namedListener)
	s.Spec("HTTPRoute b/shop", toEdge, shopName, rulesOf("/ app"))
	s.Spec("HTTPRoute a/admin", toEdge, rulesOf("/admin app +office"))
	if got := protectionOf(s.Build()); got != "ProtectionNotInForce" {
		t.Errorf("a public route of another namespace: got %q", got)
	}
	s.Put("HTTPRoute b/shop", nil)
	s.Spec("HTTPRoute a/shop", toEdge, shopName, rulesOf("/ app"))
	s.Spec("HTTPRoute b/exception", toEdge, rulesOf("/admin/secrets app"))
	if got := protectionOf(s.Build()); got != "app rejects prefix /admin; ClosedForProtection" {
		t.Errorf("an exception by another namespace: got %q", got)
	}
}

func TestAPathThatAnInvalidEditProtectsIsClosedBetweenTiers(t *testing.T) {
	s := newSceneWithPolicies(t, namedListener)
	s.Spec("HTTPRoute a/shop", toEdge, shopName, rulesOf("/ app"))
	s.Spec("HTTPRoute a/admin", toEdge, rulesOf("/x app"))
	s.Build()
	s.Spec("HTTPRoute a/admin", toEdge, rulesOf("/x app invalid", "/admin app +office"))
	if got := protectionOf(s.Build()); got != "app rejects prefix /admin; ClosedForProtection" {
		t.Errorf("got %q", got)
	}
}

func TestACheckBehindANarrowerHostIsReported(t *testing.T) {
	const wildcardListener = `{name: web, port: 80, protocol: HTTP, hostname: "*.shop.example"}`
	for _, listener := range []string{openListener, wildcardListener} {
		for _, adminName := range []string{wildcardName, "hostnames: []"} {
			s := newSceneWithPolicies(t, listener)
			for _, step := range []struct{ object, name, rules, want string }{
				{"admin", adminName, "/admin app +office", ""},
				{"shop", shopName, "/ app", "ProtectionNotInForce"},
				{"admin", adminName, "/admin other +office", ""},
				{"shop", shopName, "/ other +staff", "ProtectionNotInForce"},
				{"shop", shopName, "/ other +staff +office", ""},
				{"shop", shopName, "/admin other +office, / other", ""},
				{"shop", shopName, "/admin/help other, /cart other", ""},
				{"shop", shopName, "/admin other", "ProtectionNotInForce"},
				{"admin", adminName, "/admin other +small", ""},
				{"admin", adminName, "/admin other +gone", "ProtectionNotInForce"},
				{"admin", adminName, "/admin other", ""},
			} {
				s.Spec("HTTPRoute a/"+step.object, toEdge, step.name, rulesOf(strings.Split(step.rules, ",")...))
				result := s.Build()
				if got := protectionOf(result); got != step.want {
					t.Errorf("%s, %s, after %+v: got %q", listener, adminName, step, got)
				}
				if diff := cmp.Diff(composetest.Problems(s.FromScratch()), composetest.Problems(result)); diff != "" {
					t.Errorf("after %+v, a full build differs:\n%s", step, diff)
				}
			}
		}
	}
}

func TestACheckBehindANarrowerListenerIsReported(t *testing.T) {
	s := newSceneWithPolicies(t, openListener)
	s.Spec("HTTPRoute a/shop", "parentRefs: [{name: edge, sectionName: shop}]", rulesOf("/ app"))
	s.Spec("HTTPRoute a/admin", "parentRefs: [{name: edge, sectionName: web}]", shopName, rulesOf("/admin app +office"))
	for _, c := range []struct{ port, want string }{{"80", "ProtectionNotInForce"}, {"8080", ""}, {"80", "ProtectionNotInForce"}} {
		s.putGateway(openListener + ", {name: shop, protocol: HTTP, hostname: a.shop.example, port: " + c.port + "}")
		if got := protectionOf(s.Build()); got != c.want {
			t.Errorf("with the port %s: got %q, want %q", c.port, got, c.want)
		}
	}
}

const officeAnnotation = "headgate.io/policies: office"

func (s scene) putIngressPath(name, annotations, host, path string) {
	s.Apply("Ingress a/"+name, fmt.Sprintf(`{metadata: {annotations: {%s}}, spec: {ingressClassName: headgate, rules: [{host: %q,
		http: {paths: [{path: %s, pathType: Prefix, backend: {service: {name: app, port: {number: 80}}}}]}}]}}`, annotations, host, path))
}

// expectWarning also compares the build with one from scratch, because the warning depends on objects of other hosts.
func (s scene) expectWarning(t *testing.T, after string, want bool) {
	t.Helper()
	result := s.Build()
	if got := protectionOf(result); got != map[bool]string{true: "ProtectionNotInForce"}[want] {
		t.Errorf("after %s: got %q\n%s", after, got, composetest.Problems(result))
	}
	if diff := cmp.Diff(composetest.Problems(s.FromScratch()), composetest.Problems(result)); diff != "" {
		t.Errorf("after %s, a full build differs:\n%s", after, diff)
	}
}

func TestACheckOfAWildcardIngressBehindAnExactHostIsReported(t *testing.T) {
	s := newScene(t)
	const office = "nginx.ingress.kubernetes.io/whitelist-source-range: 192.0.2.0/24"
	s.putIngressPath("admin", office, "*.shop.example", "/admin")
	for _, c := range []struct {
		annotations, host string
		want              bool
	}{{"", "a.shop.example", true}, {office, "a.shop.example", false}, {"", "a.b.shop.example", false}} {
		s.putIngressPath("shop", c.annotations, c.host, "/")
		s.expectWarning(t, fmt.Sprint(c), c.want)
	}
}

// Without a pool, Gateways share the addresses of the hosts with each other and with the Ingresses.
func newSceneWithoutPool(t *testing.T, listeners string) scene {
	s := newSceneWithPolicies(t, listeners)
	s.Options.Addresses.Pools = nil
	return s
}

func TestHostsOnDifferentAddressesTakeNoRequestsFromEachOther(t *testing.T) {
	s := newSceneWithPolicies(t, openListener)
	s.Spec("HTTPRoute a/admin", toEdge, wildcardName, rulesOf("/admin app +office"))
	s.Spec("Gateway a/second", "gatewayClassName: us", "listeners: ["+namedListener+"]")
	s.Spec("HTTPRoute a/shop", "parentRefs: [{name: second}]", rulesOf("/ app"))
	s.putIngressPath("shop", "", "b.shop.example", "/")
	s.expectWarning(t, "each Gateway has got an address", false)
}

func TestACheckBehindAnotherGatewayIsReported(t *testing.T) {
	for _, adminName := range []string{shopName, "hostnames: []"} {
		s := newSceneWithoutPool(t, `{name: web, port: 80, protocol: HTTP, hostname: "*.shop.example"}`)
		s.Spec("HTTPRoute a/admin", toEdge, adminName, rulesOf("/admin app +office"))
		s.Spec("HTTPRoute a/shop", "parentRefs: [{name: second}]", rulesOf("/ app"))
		for _, port := range []string{"80", "8080", "80"} {
			s.Spec("Gateway a/second", "gatewayClassName: us", "listeners: [{name: web, protocol: HTTP, hostname: a.shop.example, port: "+port+"}]")
			s.expectWarning(t, "a move to port "+port, port == "80")
		}
	}
}

func TestACheckOfARouteBehindAnIngressIsReported(t *testing.T) {
	s := newSceneWithoutPool(t, openListener)
	s.Spec("HTTPRoute a/older", toEdge, "hostnames: [b.shop.example]", rulesOf("/ other"))
	s.Spec("HTTPRoute a/admin", toEdge, wildcardName, rulesOf("/admin app +office"))
	s.putIngressPath("shop", "", "a.shop.example", "/")
	s.expectWarning(t, "an open Ingress", true)
	s.Spec("HTTPRoute a/older", toEdge, shopName, rulesOf("/ other"))
	s.expectWarning(t, "an older route has taken the hostname", false)
	s.Put("HTTPRoute a/older", nil)
	s.expectWarning(t, "the end of that route", true)
	s.putGateway("{name: web, port: 8080, protocol: HTTP}")
	s.expectWarning(t, "a move to a port without Ingresses", false)
	s.putGateway(openListener)
	s.putIngressPath("shop", officeAnnotation, "a.shop.example", "/")
	s.expectWarning(t, "the Ingress has got the check", false)
}

func TestACheckOfAnIngressBehindARouteIsReported(t *testing.T) {
	s := newSceneWithoutPool(t, openListener)
	s.putIngressPath("older", "", "b.shop.example", "/")
	s.Spec("HTTPRoute a/shop", toEdge, shopName, rulesOf("/ app"))
	s.putIngressPath("admin", officeAnnotation, "*.shop.example", "/admin")
	s.expectWarning(t, "a newer wildcard Ingress", true)
	s.putIngressPath("older", "", "a.shop.example", "/")
	s.expectWarning(t, "an older Ingress has taken the hostname", false)
	s.Put("Ingress a/older", nil)
	s.expectWarning(t, "the end of that Ingress", true)
	s.Put("HTTPRoute a/shop", nil)
	s.Spec("HTTPRoute a/shop", toEdge, shopName, rulesOf("/ app"))
	s.expectWarning(t, "the route has become the newer object", false)
	s.putIngressPath("admin", officeAnnotation, "", "/admin")
	s.expectWarning(t, "the Ingress has lost its hostname", true)
}

package assemble_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"headgate/config"
	"headgate/gateway/admission"
	"headgate/gateway/compose"
	"headgate/gateway/compose/composetest"
	"headgate/gateway/foreign"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/gatewayapi"
	"headgate/sync/assemble"
)

const (
	middleware            = "Middleware.traefik.io "
	securityPolicy        = "SecurityPolicy.gateway.envoyproxy.io "
	middlewaresAnnotation = "traefik.ingress.kubernetes.io/router.middlewares"
	officeOnly            = "ipAllowList: {sourceRange: [10.0.0.0/8]}"
	toWeb                 = "backendRefs: [{name: web, port: 80}]"
)

// adoptionFixture is a fake cluster during a migration, in which headgate serves ("adopts") the objects of another controller.
// That controller has the Gateways shop/public and shop/private, and headgate adopts only shop/public.
//
// headgate cannot enforce foreign access control, such as a Traefik Middleware, so it rejects requests to the protected routes: they
// are "closed". An entry under "policies" in the configuration opens them by replacing the foreign object with an EdgePolicy. The
// entry has a fingerprint of the foreign access rules, so the routes close again when those rules change.
//
// Spec and Apply create or replace an object, and Put(name, nil) deletes it.
type adoptionFixture struct {
	*composetest.World
	t *testing.T
	// settings are further lines of the configuration.
	settings string
}

func newAdoptionFixture(t *testing.T) *adoptionFixture {
	a := &adoptionFixture{World: composetest.NewWorld(), t: t}
	a.Spec("IngressClass us", "controller: headgate.io/ingress")
	a.Spec("GatewayClass them", "controllerName: example.com/other", "parametersRef: {group: example.com, kind: Proxy, name: big}")
	for _, name := range []string{"public", "private"} {
		a.Spec("Gateway shop/"+name, "gatewayClassName: them", "addresses: [{value: 198.51.100.1}]",
			"listeners: [{name: web, port: 80, protocol: HTTP}, {name: admin, port: 81, protocol: HTTP}]")
	}
	for _, name := range []string{"web", "api"} {
		a.Spec("Service shop/"+name, "ports: [{port: 80}]")
	}
	for _, name := range []string{"office", "second"} {
		a.Spec("EdgePolicy shop/"+name, "clients: {allow: [10.0.0.0/8]}")
	}
	return a
}

// restartWithPolicies simulates a restart with these entries in the "policies" list of the configuration.
func (a *adoptionFixture) restartWithPolicies(policies ...string) {
	a.t.Helper()
	file := filepath.Join(a.t.TempDir(), "headgate.yaml")
	text := "listeners: {http: ['192.0.2.1:80', '192.0.2.2:8080'], https: []}\n" +
		"gateways: [{name: shop/public, addresses: [192.0.2.2], shadow: true}]\npolicies: [" + strings.Join(policies, ", ") + "]\n"
	if err := os.WriteFile(file, []byte(text+a.settings), 0o600); err != nil {
		a.t.Fatal(err)
	}
	c, err := config.Load(file, nil, config.SourceOptional)
	if err != nil {
		a.t.Fatal(err)
	}
	a.Options = assemble.BuildOptions(c)
	a.Build()
	a.Restart()
}

// replacementEntry returns a "policies" entry that replaces a foreign object, with the object's current fingerprint.
// fields holds the entry's other YAML fields, such as "use: shop/office,".
func (a *adoptionFixture) replacementEntry(fields, object string) string {
	return fmt.Sprintf("{%s replaces: [{object: %s, fingerprint: %s}]}", fields, object, foreign.NewObjects(a.Snapshot).Fingerprint(object))
}

func (a *adoptionFixture) applyIngress(name, annotations string) {
	a.Apply("Ingress shop/"+name, fmt.Sprintf("{metadata: {annotations: {%s}}, spec: {ingressClassName: us, rules: [{host: %s.test, http: "+
		"{paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}", annotations, name))
}

func (a *adoptionFixture) applyRoute(name string, rules ...string) {
	a.Spec("HTTPRoute shop/"+name, "parentRefs: [{name: public, sectionName: web}]", "hostnames: ["+name+".test]",
		"rules: ["+strings.Join(rules, ", ")+"]")
}

// expectRoutes checks all routes, after both an incremental and a full build. For the path /admin of the object "web":
//   - "web/admin=office+second" means that the policies office and second apply.
//   - "web/admin=" means that no policy applies.
//   - "web/admin=closed" means that requests are rejected.
func (a *adoptionFixture) expectRoutes(want ...string) {
	a.t.Helper()
	slices.Sort(want)
	for _, r := range []*compose.Result{a.Build(), a.FromScratch()} {
		var got []string
		for _, host := range r.Model.Hosts {
			for _, route := range host.Routes {
				state := strings.ReplaceAll(strings.Join(route.Policies, "+"), "shop/", "")
				if route.Unavailable != "" {
					state = "closed"
				}
				got = append(got, route.Source.Name+route.Match.Path.Value+"="+state)
			}
		}
		if slices.Sort(got); !slices.Equal(slices.Compact(got), want) {
			a.t.Fatalf("got %q, want %q; problems: %v", got, want, r.Problems)
		}
	}
}

// suggestedFix extracts a suggested piece of configuration from the problem messages, using the first capture group of pattern.
// It fills in the placeholder POLICY with "office".
func (a *adoptionFixture) suggestedFix(pattern string) string {
	a.t.Helper()
	problems := a.Build().Problems
	for _, p := range problems {
		if found := regexp.MustCompile(pattern).FindStringSubmatch(p.Message); found != nil {
			return strings.Replace(found[1], "POLICY", "office", 1)
		}
	}
	a.t.Fatalf("no problem matches %s: %v", pattern, problems)
	return ""
}

const suggestedEntryPattern = `add (\{use: .*\}) to policies`

// TestReplacedMiddlewareLifecycle replaces a Middleware with a policy. Then the Middleware changes, becomes unreadable and is uninstalled.
func TestReplacedMiddlewareLifecycle(t *testing.T) {
	a := newAdoptionFixture(t)
	a.Spec(middleware+"shop/vpn", officeOnly)
	a.applyIngress("old", middlewaresAnnotation+": shop-vpn@kubernetescrd")
	a.restartWithPolicies()
	a.expectRoutes("old/=closed")

	entry := a.suggestedFix(suggestedEntryPattern)
	a.restartWithPolicies(entry)
	a.applyIngress("later", middlewaresAnnotation+": shop-vpn@kubernetescrd")
	a.applyIngress("public", "")
	a.applyRoute("route", "{filters: [{type: ExtensionRef, extensionRef: {group: traefik.io, kind: Middleware, name: vpn}}], "+toWeb+"}")
	open := []string{"old/=office", "later/=office", "public/=", "route/=office"}
	closed := []string{"old/=closed", "later/=closed", "public/=", "route/=closed"}
	a.expectRoutes(open...)

	a.Spec(middleware+"shop/vpn", "ipAllowList: {sourceRange: [10.1.0.0/16]}")
	a.expectRoutes(closed...)
	fingerprint := a.suggestedFix(`have changed; .* write (fingerprint: \S+)`)
	a.restartWithPolicies("{use: shop/office, replaces: [{object: Middleware/shop/vpn, " + fingerprint + "}]}")
	a.expectRoutes(open...)

	setReadError := func(cause snapshot.Cause) {
		a.Snapshot = new(*a.Snapshot)
		a.Snapshot.Unread = []snapshot.Unread{{Kind: strings.TrimSpace(middleware), Cause: cause, Message: "why"}}
	}
	setReadError(snapshot.Failed) // the last version that was read stays in use
	a.expectRoutes(open...)
	setReadError(snapshot.Forbidden)
	a.expectRoutes(closed...)
	a.Put(middleware+"shop/vpn", nil)
	setReadError(snapshot.Failed)
	a.expectRoutes(closed...)
	setReadError(snapshot.NotInstalled)
	a.expectRoutes(open...)
}

func TestFingerprintOfAChainCoversItsMiddlewares(t *testing.T) {
	a := newAdoptionFixture(t)
	a.Spec(middleware+"shop/all", "chain: {middlewares: [{name: zip}, {name: inner, namespace: edge}, {name: missing}]}")
	a.Spec(middleware+"shop/zip", "compress: {}")
	a.Spec(middleware+"edge/inner", "chain: {middlewares: [{name: edge-vpn@kubernetescrd}, {name: all, namespace: shop}]}")
	a.Spec(middleware+"edge/vpn", officeOnly)
	a.applyIngress("web", middlewaresAnnotation+": shop-all@kubernetescrd")
	a.restartWithPolicies(a.replacementEntry("use: shop/office,", "Middleware/shop/all"),
		a.replacementEntry("use: shop/second,", "Middleware/shop/all"))
	const open = "web/=office+second"
	a.expectRoutes(open)

	a.Spec(middleware+"shop/zip", "compress: {minResponseBodyBytes: 100}") // compression is not access control
	a.expectRoutes(open)
	for name, before := range map[string]string{"shop/zip": "compress: {}", "edge/vpn": officeOnly} {
		a.Spec(middleware+name, "basicAuth: {secret: users}")
		a.expectRoutes("web/=closed")
		a.Spec(middleware+name, before)
	}
	a.Spec(middleware+"shop/missing", officeOnly)
	a.expectRoutes("web/=closed")

	for _, name := range []string{"shop/missing", "edge/vpn", "shop/zip", "shop/all", "edge/inner"} { // Traefik is uninstalled
		a.Put(middleware+name, nil)
		a.expectRoutes(open)
	}
}

func TestEveryNameInAnAnnotationNeedsAnEntry(t *testing.T) {
	a := newAdoptionFixture(t)
	a.Spec(middleware+"shop/zip", "compress: {}")
	a.Spec(middleware+"shop/a-vpn", officeOnly)
	a.applyIngress("web", middlewaresAnnotation+": 'shop-zip@kubernetescrd, shop-a-vpn@kubernetescrd,sso@file'")
	var entries []string
	for _, entry := range [][2]string{{"", "shop/zip"}, {"use: shop/office,", "shop/a-vpn"}, {"use: shop/second,", "sso@file"}} {
		a.restartWithPolicies(entries...)
		a.expectRoutes("web/=closed")
		entries = append(entries, a.replacementEntry(entry[0], "Middleware/"+entry[1]))
	}
	a.restartWithPolicies(entries...)
	a.expectRoutes("web/=office+second")

	a.Spec(middleware+"shop-a/vpn", officeOnly) // Traefik calls both shop/a-vpn and shop-a/vpn "shop-a-vpn"
	a.expectRoutes("web/=closed")
	a.Put(middleware+"shop-a/vpn", nil)
	a.Spec(middleware+"shop/zip", officeOnly) // zip now restricts access, but its entry names no policy
	a.expectRoutes("web/=closed")
}

func TestAForeignPolicyIsReplacedOnlyOnTheTargetsOfTheEntry(t *testing.T) {
	a := newAdoptionFixture(t)
	applySecurityPolicy := func(targetRefs, extraField string) {
		a.Spec(securityPolicy+"shop/login", "targetRefs: ["+targetRefs+"]", "basicAuth: {users: {name: users}}", extraField)
	}
	const admin = "{kind: HTTPRoute, name: web, sectionName: admin}"
	applySecurityPolicy(admin, "cors: {}")
	a.applyRoute("web", "{name: admin, matches: [{path: {value: /admin}}], "+toWeb+"}", "{"+toWeb+"}")
	a.applyRoute("other", "{"+toWeb+"}")
	a.restartWithPolicies(a.replacementEntry("use: shop/office,", "SecurityPolicy/shop/login"))
	a.expectRoutes("web/admin=closed", "web/=", "other/=")

	a.restartWithPolicies(a.suggestedFix(suggestedEntryPattern))
	applySecurityPolicy(admin+", {kind: HTTPRoute, name: other}", "cors: {maxAge: 1h}")
	a.expectRoutes("web/admin=office", "web/=", "other/=closed")
	applySecurityPolicy(admin, "authorization: {defaultAction: Deny}")
	a.expectRoutes("web/admin=closed", "web/=", "other/=")

	a.Put(securityPolicy+"shop/login", nil)
	a.Put("GatewayClass them", nil)
	a.expectRoutes("web/admin=office", "web/=", "other/=")
	// If the targeted rule no longer exists, the policy protects the whole route.
	a.applyRoute("web", "{name: renamed, matches: [{path: {value: /admin}}], "+toWeb+"}", "{"+toWeb+"}")
	a.expectRoutes("web/admin=office", "web/=office", "other/=")
}

func TestChangingAReplacedAnnotationClosesTheRoute(t *testing.T) {
	a := newAdoptionFixture(t)
	a.applyIngress("web", "haproxy.org/allow-list: 10.0.0.0/8")
	a.restartWithPolicies()
	a.restartWithPolicies(a.suggestedFix(suggestedEntryPattern))
	a.expectRoutes("web/=office")
	a.applyIngress("web", "haproxy.org/allow-list: 10.1.0.0/16")
	a.expectRoutes("web/=closed")
}

func TestReplacingAKongPluginOnAService(t *testing.T) {
	a := newAdoptionFixture(t)
	const plugin = "KongClusterPlugin.configuration.konghq.com auth"
	a.Apply(plugin, "plugin: key-auth")
	a.Apply("Service shop/web", "{metadata: {annotations: {konghq.com/plugins: auth}}, spec: {ports: [{port: 80}]}}")
	a.applyIngress("ingress", "")
	a.applyRoute("route", "{"+toWeb+"}")
	a.restartWithPolicies()
	a.expectRoutes("ingress/=closed", "route/=closed")
	a.restartWithPolicies(a.suggestedFix(suggestedEntryPattern))
	a.expectRoutes("ingress/=office", "route/=office")

	const local = "KongPlugin.configuration.konghq.com shop/auth" // takes precedence over the KongClusterPlugin
	a.Apply(local, "plugin: basic-auth")
	a.expectRoutes("ingress/=closed", "route/=closed")
	a.Put(local, nil)
	a.Apply(plugin, "{plugin: key-auth, config: {key_names: [other]}}")
	a.expectRoutes("ingress/=closed", "route/=closed")
}

// TestPolicyTargets lists, for each target, the routes that the policy must protect. "#" selects a rule or a listener.
func TestPolicyTargets(t *testing.T) {
	for target, protected := range map[string]string{
		"Ingress/shop/ingress":      "ingress/",
		"HTTPRoute/shop/route":      "route/ route/api",
		"HTTPRoute/shop/route#api":  "route/api",
		"HTTPRoute/shop/route#1":    "route/",
		"Service/shop/web":          "ingress/ route/",
		"Gateway/shop/public":       "route/ route/api",
		"Gateway/shop/public#web":   "route/ route/api",
		"Gateway/shop/public#admin": "",
		"Gateway/shop/public#gone":  "route/ route/api",
		"GatewayClass/them":         "route/ route/api",
		"GatewayClass/us":           "",
	} {
		t.Run(target, func(t *testing.T) {
			a := newAdoptionFixture(t)
			a.applyIngress("ingress", "")
			a.applyRoute("route", "{name: api, matches: [{path: {value: /api}}], backendRefs: [{name: api, port: 80}]}", "{"+toWeb+"}")
			states := func(ifProtected string) (want []string) {
				for _, path := range []string{"ingress/", "route/", "route/api"} {
					if slices.Contains(strings.Fields(protected), path) {
						want = append(want, path+"="+ifProtected)
					} else {
						want = append(want, path+"=")
					}
				}
				return want
			}
			a.restartWithPolicies("{use: shop/office, targets: ['" + target + "']}")
			a.expectRoutes(states("office")...)
			a.Put("EdgePolicy shop/office", nil)
			a.expectRoutes(states("closed")...)
		})
	}
}

func TestOnlyTheNamedGatewayIsServed(t *testing.T) {
	a := newAdoptionFixture(t)
	a.applyRoute("public", "{"+toWeb+"}")
	a.Spec("HTTPRoute shop/private", "parentRefs: [{name: private}]", "rules: [{"+toWeb+"}]")
	a.restartWithPolicies()
	a.expectRoutes("public/=")
	r := a.Build()
	gateways := gatewayapi.StatusesOf(r.Report).Gateways
	if len(gateways) != 1 || len(gateways[0].Status.Addresses) != 1 || gateways[0].Status.Addresses[0].Value != "192.0.2.2" {
		t.Fatalf("the Gateways are %+v; problems: %v", gateways, r.Problems)
	}
	for _, kind := range []string{"Gateway", "HTTPRoute"} {
		if !r.IsShadowed(problem.Object{Kind: kind, Namespace: "shop", Name: "public"}) {
			t.Errorf("the %s is not among %v", kind, r.Shadowed)
		}
	}
}

// TestAnAdoptedClass adopts an Ingress class in shadow mode, in which the old controller still serves the class too.
func TestAnAdoptedClass(t *testing.T) {
	a := newAdoptionFixture(t)
	a.Spec(middleware+"edge/sso", officeOnly)
	a.settings = "ingressClasses: [{name: us, shadow: true, policies: [" + a.replacementEntry("use: shop/second,", "Middleware/edge/sso") +
		"]}]\n"
	a.applyIngress("public", "traefik.ingress.kubernetes.io/router.entrypoints: websecure")
	a.applyIngress("private", "traefik.ingress.kubernetes.io/router.entrypoints: internal")
	a.restartWithPolicies()
	a.expectRoutes("public/=second", "private/=closed")
	a.restartWithPolicies(a.suggestedFix(suggestedEntryPattern))
	a.expectRoutes("public/=second", "private/=second+office")
	a.Spec(middleware+"edge/sso", "basicAuth: {secret: users}")
	a.expectRoutes("public/=closed", "private/=closed")

	webhook := admission.New(admission.Config{Options: a.Options})
	state := admission.State{Objects: a.Snapshot, Served: a.Build()}
	webhook.Sync(t.Context(), state, composetest.Now())
	a.applyIngress("new", "haproxy.org/allow-list: 10.0.0.0/8")
	kind, _ := snapshot.KindNamed("Ingress")
	change := admission.Change{Kind: kind, New: kind.Find(a.Snapshot, snapshot.Key{Namespace: "shop", Name: "new"})}
	problems := webhook.Review(t.Context(), state, change, composetest.Now()).Problems
	if len(problems) == 0 || slices.ContainsFunc(problems, func(p problem.Problem) bool { return !p.Warning }) {
		t.Errorf("the webhook must only warn about a shadowed Ingress: %v", problems)
	}
}

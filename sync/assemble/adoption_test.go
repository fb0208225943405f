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
	middleware     = "Middleware.traefik.io "
	securityPolicy = "SecurityPolicy.gateway.envoyproxy.io "
	middlewares    = "traefik.ingress.kubernetes.io/router.middlewares"
	officeOnly     = "ipAllowList: {sourceRange: [10.0.0.0/8]}"
	toWeb          = "backendRefs: [{name: web, port: 80}]"
)

// adoptionFixture is a fake cluster during a migration, in which headgate serves ("adopts") the objects of another controller.
// That controller has the Gateways shop/public and shop/private, and headgate adopts only shop/public.
//
// headgate cannot enforce foreign access control, such as a Traefik Middleware, so it rejects requests to the protected routes: they
// are "closed". An entry under "policies" in the configuration opens them by replacing the foreign object with an EdgePolicy. The
// entry has a fingerprint of the foreign access rules, so the routes close again when those rules change.
//
// Spec and Apply create or replace an object, and Put(name, nil) deletes it.
type adoption struct {
	*composetest.World
	t *testing.T
	// settings are further lines of the configuration.
	settings string
}

func newAdoption(t *testing.T) *adoption {
	a := &adoption{World: composetest.NewWorld(), t: t}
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
func (a *adoption) configure(policies ...string) {
	a.t.Helper()
	file := filepath.Join(a.t.TempDir(), "headgate.yaml")
	text := "listeners: {http: ['192.0.2.1:80', '192.0.2.2:8080'], https: []}\n" +
		"gateways: [{name: shop/public, addresses: [192.0.2.2], shadow: true}]\npolicies: [" + strings.Join(policies, ", ") + "]\n"
	if err := os.WriteFile(file, []byte(text+a.settings), 0o600); err != nil {
		a.t.Fatal(err)
	}
	c, err := config.Load(file, nil, config.NoSource)
	if err != nil {
		a.t.Fatal(err)
	}
	a.Options = assemble.Build(c)
	a.Build()
	a.Restart()
}

// replacementEntry returns a "policies" entry that replaces a foreign object, with the object's current fingerprint.
// fields holds the entry's other YAML fields, such as "use: shop/office,".
func (a *adoption) replacing(fields, object string) string {
	return fmt.Sprintf("{%s replaces: [{object: %s, fingerprint: %s}]}", fields, object, foreign.NewObjects(a.Snapshot).Fingerprint(object))
}

func (a *adoption) ingress(name, annotations string) {
	a.Apply("Ingress shop/"+name, fmt.Sprintf("{metadata: {annotations: {%s}}, spec: {ingressClassName: us, rules: [{host: %s.test, http: "+
		"{paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}", annotations, name))
}

func (a *adoption) route(name string, rules ...string) {
	a.Spec("HTTPRoute shop/"+name, "parentRefs: [{name: public, sectionName: web}]", "hostnames: ["+name+".test]",
		"rules: ["+strings.Join(rules, ", ")+"]")
}

// expectRoutes checks all routes, after both an incremental and a full build. For the path /admin of the object "web":
//   - "web/admin=office+second" means that the policies office and second apply.
//   - "web/admin=" means that no policy applies.
//   - "web/admin=closed" means that requests are rejected.
func (a *adoption) expect(want ...string) {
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
func (a *adoption) advice(pattern string) string {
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

const advisedEntry = `add (\{use: .*\}) to policies`

// TestReplacedMiddlewareLifecycle replaces a Middleware with a policy. Then the Middleware changes, becomes unreadable and is uninstalled.
func TestTheLifeOfAMappedMiddleware(t *testing.T) {
	a := newAdoption(t)
	a.Spec(middleware+"shop/vpn", officeOnly)
	a.ingress("old", middlewares+": shop-vpn@kubernetescrd")
	a.configure()
	a.expect("old/=closed")

	entry := a.advice(advisedEntry)
	a.configure(entry)
	a.ingress("later", middlewares+": shop-vpn@kubernetescrd")
	a.ingress("public", "")
	a.route("route", "{filters: [{type: ExtensionRef, extensionRef: {group: traefik.io, kind: Middleware, name: vpn}}], "+toWeb+"}")
	open := []string{"old/=office", "later/=office", "public/=", "route/=office"}
	closed := []string{"old/=closed", "later/=closed", "public/=", "route/=closed"}
	a.expect(open...)

	a.Spec(middleware+"shop/vpn", "ipAllowList: {sourceRange: [10.1.0.0/16]}")
	a.expect(closed...)
	fingerprint := a.advice(`have changed; .* write (fingerprint: \S+)`)
	a.configure("{use: shop/office, replaces: [{object: Middleware/shop/vpn, " + fingerprint + "}]}")
	a.expect(open...)

	setUnread := func(cause snapshot.Cause) {
		a.Snapshot = new(*a.Snapshot)
		a.Snapshot.Unread = []snapshot.Unread{{Kind: strings.TrimSpace(middleware), Cause: cause, Message: "why"}}
	}
	setUnread(snapshot.Failed) // the last version that was read stays in use
	a.expect(open...)
	setUnread(snapshot.Forbidden)
	a.expect(closed...)
	a.Put(middleware+"shop/vpn", nil)
	setUnread(snapshot.Failed)
	a.expect(closed...)
	setUnread(snapshot.NotInstalled)
	a.expect(open...)
}

func TestAChainIsCheckedWithItsMembers(t *testing.T) {
	a := newAdoption(t)
	a.Spec(middleware+"shop/all", "chain: {middlewares: [{name: zip}, {name: inner, namespace: edge}, {name: missing}]}")
	a.Spec(middleware+"shop/zip", "compress: {}")
	a.Spec(middleware+"edge/inner", "chain: {middlewares: [{name: edge-vpn@kubernetescrd}, {name: all, namespace: shop}]}")
	a.Spec(middleware+"edge/vpn", officeOnly)
	a.ingress("web", middlewares+": shop-all@kubernetescrd")
	a.configure(a.replacing("use: shop/office,", "Middleware/shop/all"), a.replacing("use: shop/second,", "Middleware/shop/all"))
	const open = "web/=office+second"
	a.expect(open)

	a.Spec(middleware+"shop/zip", "compress: {minResponseBodyBytes: 100}") // compression is not access control
	a.expect(open)
	for name, before := range map[string]string{"shop/zip": "compress: {}", "edge/vpn": officeOnly} {
		a.Spec(middleware+name, "basicAuth: {secret: users}")
		a.expect("web/=closed")
		a.Spec(middleware+name, before)
	}
	a.Spec(middleware+"shop/missing", officeOnly)
	a.expect("web/=closed")

	for _, name := range []string{"shop/missing", "edge/vpn", "shop/zip", "shop/all", "edge/inner"} { // Traefik is uninstalled
		a.Put(middleware+name, nil)
		a.expect(open)
	}
}

func TestEveryNameInAnAnnotationNeedsAnEntry(t *testing.T) {
	a := newAdoption(t)
	a.Spec(middleware+"shop/zip", "compress: {}")
	a.Spec(middleware+"shop/a-vpn", officeOnly)
	a.ingress("web", middlewares+": 'shop-zip@kubernetescrd, shop-a-vpn@kubernetescrd,sso@file'")
	var entries []string
	for _, entry := range [][2]string{{"", "shop/zip"}, {"use: shop/office,", "shop/a-vpn"}, {"use: shop/second,", "sso@file"}} {
		a.configure(entries...)
		a.expect("web/=closed")
		entries = append(entries, a.replacing(entry[0], "Middleware/"+entry[1]))
	}
	a.configure(entries...)
	a.expect("web/=office+second")

	a.Spec(middleware+"shop-a/vpn", officeOnly) // Traefik calls both shop/a-vpn and shop-a/vpn "shop-a-vpn"
	a.expect("web/=closed")
	a.Put(middleware+"shop-a/vpn", nil)
	a.Spec(middleware+"shop/zip", officeOnly) // zip now restricts access, but its entry names no policy
	a.expect("web/=closed")
}

func TestAForeignPolicyIsReplacedOnlyOnTheTargetsOfTheEntry(t *testing.T) {
	a := newAdoption(t)
	policy := func(routes, more string) {
		a.Spec(securityPolicy+"shop/login", "targetRefs: ["+routes+"]", "basicAuth: {users: {name: users}}", more)
	}
	const admin = "{kind: HTTPRoute, name: web, sectionName: admin}"
	policy(admin, "cors: {}")
	a.route("web", "{name: admin, matches: [{path: {value: /admin}}], "+toWeb+"}", "{"+toWeb+"}")
	a.route("other", "{"+toWeb+"}")
	a.configure(a.replacing("use: shop/office,", "SecurityPolicy/shop/login"))
	a.expect("web/admin=closed", "web/=", "other/=")

	a.configure(a.advice(advisedEntry))
	policy(admin+", {kind: HTTPRoute, name: other}", "cors: {maxAge: 1h}")
	a.expect("web/admin=office", "web/=", "other/=closed")
	policy(admin, "authorization: {defaultAction: Deny}")
	a.expect("web/admin=closed", "web/=", "other/=")

	a.Put(securityPolicy+"shop/login", nil)
	a.Put("GatewayClass them", nil)
	a.expect("web/admin=office", "web/=", "other/=")
	// If the targeted rule no longer exists, the policy protects the whole route.
	a.route("web", "{name: renamed, matches: [{path: {value: /admin}}], "+toWeb+"}", "{"+toWeb+"}")
	a.expect("web/admin=office", "web/=office", "other/=")
}

func TestAnAnnotationIsReplacedOnlyWithItsValue(t *testing.T) {
	a := newAdoption(t)
	a.ingress("web", "haproxy.org/allow-list: 10.0.0.0/8")
	a.configure()
	a.configure(a.advice(advisedEntry))
	a.expect("web/=office")
	a.ingress("web", "haproxy.org/allow-list: 10.1.0.0/16")
	a.expect("web/=closed")
}

func TestAPluginOnAService(t *testing.T) {
	a := newAdoption(t)
	const plugin = "KongClusterPlugin.configuration.konghq.com auth"
	a.Apply(plugin, "plugin: key-auth")
	a.Apply("Service shop/web", "{metadata: {annotations: {konghq.com/plugins: auth}}, spec: {ports: [{port: 80}]}}")
	a.ingress("ingress", "")
	a.route("route", "{"+toWeb+"}")
	a.configure()
	a.expect("ingress/=closed", "route/=closed")
	a.configure(a.advice(advisedEntry))
	a.expect("ingress/=office", "route/=office")

	const local = "KongPlugin.configuration.konghq.com shop/auth" // takes precedence over the KongClusterPlugin
	a.Apply(local, "plugin: basic-auth")
	a.expect("ingress/=closed", "route/=closed")
	a.Put(local, nil)
	a.Apply(plugin, "{plugin: key-auth, config: {key_names: [other]}}")
	a.expect("ingress/=closed", "route/=closed")
}

// TestPolicyTargets lists, for each target, the routes that the policy must protect. "#" selects a rule or a listener.
func TestTargets(t *testing.T) {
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
			a := newAdoption(t)
			a.ingress("ingress", "")
			a.route("route", "{name: api, matches: [{path: {value: /api}}], backendRefs: [{name: api, port: 80}]}", "{"+toWeb+"}")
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
			a.configure("{use: shop/office, targets: ['" + target + "']}")
			a.expect(states("office")...)
			a.Put("EdgePolicy shop/office", nil)
			a.expect(states("closed")...)
		})
	}
}

func TestOnlyTheNamedGatewayIsServed(t *testing.T) {
	a := newAdoption(t)
	a.route("public", "{"+toWeb+"}")
	a.Spec("HTTPRoute shop/private", "parentRefs: [{name: private}]", "rules: [{"+toWeb+"}]")
	a.configure()
	a.expect("public/=")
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
	a := newAdoption(t)
	a.Spec(middleware+"edge/sso", officeOnly)
	a.settings = "ingressClasses: [{name: us, shadow: true, policies: [" + a.replacing("use: shop/second,", "Middleware/edge/sso") + "]}]\n"
	a.ingress("public", "traefik.ingress.kubernetes.io/router.entrypoints: websecure")
	a.ingress("private", "traefik.ingress.kubernetes.io/router.entrypoints: internal")
	a.configure()
	a.expect("public/=second", "private/=closed")
	a.configure(a.advice(advisedEntry))
	a.expect("public/=second", "private/=second+office")
	a.Spec(middleware+"edge/sso", "basicAuth: {secret: users}")
	a.expect("public/=closed", "private/=closed")

	webhook := admission.New(admission.Config{Options: a.Options})
	state := admission.State{Objects: a.Snapshot, Served: a.Build()}
	webhook.Follow(t.Context(), state, composetest.Now())
	a.ingress("new", "haproxy.org/allow-list: 10.0.0.0/8")
	kind, _ := snapshot.KindNamed("Ingress")
	change := admission.Change{Kind: kind, New: kind.Find(a.Snapshot, snapshot.Key{Namespace: "shop", Name: "new"})}
	problems := webhook.Review(t.Context(), state, change, composetest.Now()).Problems
	if len(problems) == 0 || slices.ContainsFunc(problems, func(p problem.Problem) bool { return !p.Warning }) {
		t.Errorf("the webhook must only warn about a shadowed Ingress: %v", problems)
	}
}

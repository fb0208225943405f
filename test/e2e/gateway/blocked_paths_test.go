package gateway_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// ruleWithStatus returns a rule that responds with a fixed status. addFixedResponses adds its policy.
func ruleWithStatus(status int, match string) string {
	return fmt.Sprintf(`{matches: [%s], filters: [{type: ExtensionRef, extensionRef: {group: headgate.io, kind: EdgePolicy, name: s%d}}]}`,
		match, status)
}

func serverSnippet(text string) string {
	return "nginx.ingress.kubernetes.io/server-snippet: '" + text + "'"
}

func (f *pathFixture) addFixedResponses() (lines []string) {
	for _, status := range []int{200, 401, 403, 404, 410} {
		f.manifests = append(f.manifests,
			fmt.Sprintf(`{apiVersion: headgate.io/v1alpha1, kind: EdgePolicy, metadata: {name: s%d}, spec: {respond: {status: %[1]d}}}`, status))
	}
	f.addHTTPRoute("fixed.gw", "-> web", ruleWithStatus(403, "{path: {value: /actuator}}"), ruleWithStatus(401, "{path: {value: /staff}}"),
		ruleWithStatus(404, "{path: {type: Exact, value: /metrics}}"), ruleWithStatus(410, "{path: {value: /old}}"),
		ruleWithStatus(200, "{path: {value: /robots.txt}}"))
	f.addHTTPRoute("rest.gw", ruleWithStatus(404, "{path: {value: /}}"), ruleWithStatus(404, "{path: {value: /Docs}}"),
		"{path: {value: /API}}, {path: {value: /docs}} -> web")
	// An Ingress must name a Service even for a fixed response, and this one names another than the site's.
	f.addIngress("fixed.test", "/")
	f.addIngress("fixed.test", "/actuator", "headgate.io/policies: s403", "example.com/uses-the-service-of-the-canary: 'true'")
	return []string{
		"fixed.gw /actuator -> 403", "fixed.gw /actuator;x -> 400", "fixed.gw /x/..;/actuator -> 400", "fixed.gw /Actuator -> 400",
		"fixed.gw /STAFF/x -> 400", "fixed.gw /metrics/ -> 400", "fixed.gw /Metrics -> 400", "fixed.gw /metrics/x -> 200",
		"fixed.test /actuator -> 403", "fixed.test /actuator;x -> 400", "fixed.test /Actuator -> 400", "fixed.test /Other/ -> 200",
		// Other statuses block nothing.
		"fixed.gw /Old -> 200", "fixed.gw /old;x -> 200", "fixed.gw /ROBOTS.TXT -> 200",
		// A fixed 404 for all other paths, or for a retired one, closes no public path.
		"rest.gw /API/ -> 200", "rest.gw /API/a%2Fb -> 200", "rest.gw /API/x;jsessionid=1 -> 200", "rest.gw /docs/start -> 200",
		"rest.gw /Docs -> 404",
	}
}

func (f *pathFixture) addNamedSpellings() (lines []string) {
	const (
		protectedStatus = "{path: {type: Exact, value: /status}}"
		publicStatus    = "{path: {type: Exact, value: /status/}}"
	)
	f.addIngress("named.test", "/")
	f.addIngress("named.test", "/docs")
	f.addIngress("named.test", "/Docs", "nginx.ingress.kubernetes.io/configuration-snippet: 'return 410;'")
	f.addIngress("named.test", "/admin", withPassword)
	f.addIngress("named.test", "/Admin")
	f.addIngress("named.test", "/admin/keys", denyTestClient)
	f.addIngress("named.test", "=/users", withPassword)
	f.addIngress("named.test", "/users/")
	f.addIngress("named.test", "=/Key", withPassword)
	f.addIngress("named.test", "/key")
	f.addHTTPRoute("named.gw", "-> web", ruleWithAuth("{path: {value: /admin}}"), ruleWithAuth(protectedStatus), publicStatus+" -> web",
		"{path: {value: /Admin}, method: POST}, {path: {value: /Admin}} -> web",
		"{path: {value: /ADMIN}, headers: [{name: X-Beta, value: b}]} -> web")
	// This is what the converters write for an open folder beneath a protected root.
	f.addHTTPRoute("folder.gw", ruleWithAuth("{path: {value: /}}, {path: {type: Exact, value: /public}}"),
		"{path: {value: /public/}}, {path: {type: Exact, value: /public/}} -> web")
	f.addHTTPRoute("other.gw", "-> web", ruleWithAuth(protectedStatus), publicStatus+" -> next")
	return []string{
		"named.test /docs/start -> 200", "named.test /Docs -> 410", "named.test /Admin/x -> 200", "named.test /key -> 200",
		"named.gw /Admin/x -> 200", "named.gw /status/ -> 200", "named.gw /status -> 401",
		"folder.gw /public/ -> 200", "folder.gw /public/a -> 200", "folder.gw /public -> 401",
		// No rule names these spellings, or not all of them. A prefix does not name its trailing slash.
		"named.test /ADMIN -> 400", "named.test /Admin/keys -> 400", "named.test /users/ -> 400", "named.test /users/7 -> 200",
		"named.test /key/ -> 400", "named.gw /ADMIN -> 400", "named.gw /Status/ -> 400",
		// The rule that names "/status/" does not get this request, and the Service that does may read it as its protected "/status".
		"other.gw /status/;x -> 400", "other.gw /status/ -> 200",
	}
}

func (f *pathFixture) addBlockingLocations() (lines []string) {
	const toBackend = "proxy_pass http://upstream_balancer;"
	long := "/" + strings.Repeat("ab", 70)
	f.addIngress("location.test", "/", serverSnippet(`set $closed 1; if ($arg_a) { break; } location /admin { deny all; } `+
		`location = /metrics { return 403; } location ^~ /Private/ { return 404; } location /drop { return 444; } `+
		`location /login { return 401 "no"; } location ~ \.php$ { deny all; } location /if { if ($closed) { return 403; } } `+
		`location /office { allow 0.0.0.0/0; deny all; `+toBackend+` } location /old { return 410; } location /inside { internal; } `+
		`location /moved { return 302 /new; } location ~ ^/Caps { deny all; } location `+long+` { deny all; }`))
	f.addIngress("nested.test", "/")
	f.addIngress("nested.test", "/api", "nginx.ingress.kubernetes.io/configuration-snippet: 'location /api/keys { deny all; }'")
	f.addIngress("only404.test", "/", serverSnippet("location /hidden { return 404; }"))
	f.addIngress("capitals.test", "/", serverSnippet("location ~ [A-Z] { return 404; }"))
	f.addIngress("listed.test", "/", serverSnippet("location ~ ^/(?!API/|static/) { return 403; }"))
	f.addIngress("condition.test", "/",
		"nginx.ingress.kubernetes.io/configuration-snippet: 'if ($uri !~ ^/(Account/|static/)) { return 403; }'")
	f.addIngress("twin.test", "/", serverSnippet("location /Docs { return 404; } location /docs { "+toBackend+" }"))
	f.addIngress("route.test", "/Docs", serverSnippet("location /docs { return 404; } location ~ ^/docs { return 404; } "+
		"location /docs/keys { deny all; }"))
	return []string{
		"location.test /admin -> 403", "location.test /Admin -> 400", "location.test /ADMIN/x;a -> 400", "location.test /Admin?a=1 -> 400",
		"location.test /metrics/ -> 400", "location.test /Metrics -> 400", "location.test /private/x -> 400", "location.test /Drop -> 400",
		"location.test /Login -> 400", "location.test /a.PHP -> 400", "location.test /a.php/ -> 400", "location.test /If -> 400",
		"location.test " + strings.ToUpper(long) + " -> 400", "only404.test /Hidden -> 400",
		"nested.test /api/Keys -> 400", "nested.test /API/Keys -> 400", "nested.test /API/Other -> 200",
		// These paths are public, or their location admits the client.
		"location.test / -> 200", "location.test /Shop/ -> 200", "location.test /metrics/x -> 200", "location.test /Private -> 200",
		"location.test /Office -> 200", "location.test /Moved -> 200",
		"capitals.test /page -> 200", "capitals.test /page/ -> 200", "listed.test /API/x -> 200", "listed.test /static/ -> 200",
		"condition.test /Account/Login -> 200", "condition.test /static/ -> 200",
		// A location or a route that names the spelling wins, as far as it names it.
		"twin.test /docs/a -> 200", "route.test /Docs/a -> 200", "route.test /Docs/keys -> 400",
		// docs/security.md lists these limits.
		"location.test /Old -> 200", "location.test /Inside -> 200", "location.test /caps -> 200",
	}
}

func TestABlockedPathIsBlockedInEverySpelling(t *testing.T) {
	f := newPathFixture(t, 8450, "")
	f.applyAndExpect(slices.Concat(f.addFixedResponses(), f.addNamedSpellings(), f.addBlockingLocations())...)
	f.expectExplainToAgree("fixed.gw /Actuator -> 400", "fixed.test /Actuator -> 400", "location.test /Admin -> 400",
		"named.test /Admin/x -> 200", "named.test /users/ -> 400", "folder.gw /public/ -> 200", "other.gw /status/;x -> 400")
}

func TestBlockedPathsWithGuardLoosePaths(t *testing.T) {
	f := newPathFixture(t, 8460, "guardLoosePaths: true")
	f.addBlockingLocations()
	closedByThisGuard := []string{"location.test /Old -> 400", "location.test /Inside -> 400", "location.test /caps -> 400"}
	f.applyAndExpect(slices.Concat(f.addFixedResponses(), f.addNamedSpellings(), closedByThisGuard)...)
}

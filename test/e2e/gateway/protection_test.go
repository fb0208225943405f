package gateway_test

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"headgate/test/kit/testcert"
)

// This file checks that access control fails closed: a typo, an invalid edit or a conflict must not expose a protected path. A path
// that fails closed returns 503 or 500, and a path with working authentication returns 401.
//
// When an edit makes an object invalid, the gateway normally keeps serving its last good version. So in many cases, an invalid edit adds
// a password or an allow-list, and the old, public version must then not be served.

// In these annotations, "$/" stands for "nginx.ingress.kubernetes.io/".
const (
	basicAuth       = "$/auth-type: basic\n    $/auth-secret: staff"
	unquotedBoolean = "$/ssl-redirect: false" // makes the manifest invalid, because annotation values must be strings
	invalidRewrite  = "$/rewrite-target: \"a b\\n\""
	asEve           = " | Authorization: Basic ZXZlOnB3" // a request header with the login eve:pw
)

// protectionCase is a manifest file, an optional edit of that file, and the expected responses. In all texts, CASE stands for the
// case's name, HOST for its hostname and PORT for the gateway's port.
type protectionCase struct {
	name    string
	objects []string
	edit    []string // if set, replaces objects
	// wantBefore and want apply before and after the edit. Each has the form "URL -> status or name of the backend". A URL that begins with
	// "/" is relative to HOST. A method may precede the URL, and " | Header: value" may follow it.
	wantBefore, want []string
	problems         []string
}

// ingressYAML returns an Ingress that was created in the given year, which matters because the older object wins a conflict. Each path
// has the form "[host]/path[ service]". The defaults are HOST and the Service web.
func ingressYAML(name string, year int, annotations string, paths ...string) string {
	text := fmt.Sprintf("apiVersion: networking.k8s.io/v1\nkind: Ingress\nmetadata:\n  name: CASE-%s\n"+
		"  creationTimestamp: %d-01-01T00:00:00Z\n  annotations:\n    %s\n"+
		"spec:\n  ingressClassName: headgate\n  rules:\n", name, year, strings.ReplaceAll(annotations, "$/", "nginx.ingress.kubernetes.io/"))
	for _, path := range paths {
		path, service, _ := strings.Cut(path, " ")
		host, path, _ := strings.Cut(path, "/")
		text += fmt.Sprintf("  - host: %q\n    http:\n      paths:\n      - path: %q\n        pathType: ImplementationSpecific\n"+
			"        backend: {service: {name: %s, port: {number: 80}}}\n", cmp.Or(host, "HOST"), "/"+path, cmp.Or(service, "web"))
	}
	return text
}

// httpRouteYAML returns an HTTPRoute that was created in the given year. Each rule is a path prefix or the YAML of a match. A leading
// "!" adds an ExternalAuth filter, whose server always responds with 401.
func httpRouteYAML(name string, year int, rules ...string) string {
	text := fmt.Sprintf(
		"apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata:\n  name: CASE-%s\n  creationTimestamp: %d-01-01T00:00:00Z\n"+
			"spec:\n  parentRefs: [{name: edge, namespace: default}]\n  hostnames: [HOST]\n  rules:\n", name, year)
	for _, rule := range rules {
		match, guarded := strings.CutPrefix(rule, "!")
		if match[0] == '/' {
			match = "path: {value: " + match + "}"
		}
		text += "  - matches: [{" + match + "}]\n    backendRefs: [{name: web, port: 80}]\n"
		if guarded {
			text += "    filters: [" + externalAuthFilter("auth", "protocol: HTTP") + "]\n"
		}
	}
	return text
}

func replace(text string, oldAndNew ...string) string {
	return strings.NewReplacer(oldAndNew...).Replace(text)
}

func inOtherNamespace(text string) string {
	return replace(text, "metadata:\n", "metadata:\n  namespace: other\n")
}

// manifestMistakeCases covers mistakes that only manifest files can contain, because no API server validates them.
func manifestMistakeCases() []protectionCase {
	// public serves the whole host, and admin protects its path /admin with a password.
	public := ingressYAML("site", 2020, "", "/")
	admin := ingressYAML("admin", 2021, basicAuth, "/admin")
	// These are three versions of one HTTPRoute. All have a public rule for "/".
	rootRoute := httpRouteYAML("r", 2020, "/")
	routeWithPublicAdmin := httpRouteYAML("r", 2020, "/", "/admin")
	routeWithProtectedAdmin := httpRouteYAML("r", 2020, "/", "!/admin")
	// users is a Secret with the logins of ann and eve.
	users := "apiVersion: v1\nkind: Secret\nmetadata: {name: CASE}\nstringData: {auth: \"ann:{PLAIN}pw\\neve:{PLAIN}pw\"}\n"
	usersWithoutEve := replace(users, `\neve:{PLAIN}pw`, "")
	adminWithOwnUsers := replace(admin, "secret: staff", "secret: CASE") // uses that Secret instead of the shared Secret "staff"
	// The ReferenceGrant lets crossNamespaceRoute use the Service web in the namespace "other".
	grant := "apiVersion: gateway.networking.k8s.io/v1\nkind: ReferenceGrant\nmetadata: {name: CASE, namespace: other}\n" +
		"spec: {from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: default}], to: [{group: '', kind: Service}]}\n"
	crossNamespaceRoute := replace(rootRoute, "name: web", "name: web, namespace: other")
	cases := []protectionCase{{
		// An invalid edit adds authentication, so the public version must not stay in service.
		name: "edit", objects: []string{public}, edit: []string{ingressYAML("site", 2020, basicAuth+"\n    "+unquotedBoolean, "/")},
		wantBefore: []string{"/ -> web"}, want: []string{"/ -> 503"}, problems: []string{"Ingress default/CASE-site", "ClosedForProtection"},
	}, {
		// The allow-list is written as a YAML list instead of a string. It must still keep the client out.
		name: "ranges", objects: []string{public}, edit: []string{ingressYAML("site", 2020, "$/allowlist-source-range: [192.0.2.0/24]", "/")},
		wantBefore: []string{"/ -> web"}, want: []string{"/ -> 403"},
	}, {
		// These invalid edits do not change any access control, so the last good versions stay in service.
		name: "harmless", objects: []string{public, admin},
		edit: []string{ingressYAML("site", 2020, unquotedBoolean, "/"), replace(admin, "pathType", "pathtype")},
		want: []string{"/ -> web", "/admin -> 401"},
	}, {
		// An invalid new Ingress without access control is ignored. So /new goes to the public Ingress, and not to the Service next.
		name: "unprotected", objects: []string{public, ingressYAML("new", 2021, unquotedBoolean, "/new next")}, want: []string{"/new -> web"},
	}, {
		// The next two edits remove the user eve from the Secret, but are invalid. The first has plain text under "data", which requires base64.
		// The second has a syntax error elsewhere in the file. The last good version of the Secret must not let her in.
		name: "user", objects: []string{users, adminWithOwnUsers},
		edit:       []string{replace(usersWithoutEve, "stringData", "data"), adminWithOwnUsers},
		wantBefore: []string{"/admin" + asEve + " -> web"}, want: []string{"/admin" + asEve + " -> 503"},
	}, {
		name: "user-syntax", objects: []string{users, adminWithOwnUsers},
		edit:       []string{usersWithoutEve, adminWithOwnUsers + "\tx"},
		wantBefore: []string{"/admin" + asEve + " -> web"}, want: []string{"/admin" + asEve + " -> 503"},
	}, {
		// A syntax error elsewhere in the file does not lock eve out, because the Secret is unchanged.
		name: "user-kept", objects: []string{users, adminWithOwnUsers}, edit: []string{users, adminWithOwnUsers, "a: [\n"},
		want: []string{"/admin" + asEve + " -> web"},
	}, {
		// The next six cases define the same object more than once. The first definition is served. But where a later definition is stricter, the
		// affected paths fail closed. In "twice", all definitions are equally strict.
		name: "twice", objects: []string{public, ingressYAML("site", 2020, "", "/"), users, users, adminWithOwnUsers},
		want: []string{"/ -> web", "/admin" + asEve + " -> web"},
	}, {
		// The second definition adds a password.
		name: "second", objects: []string{public, ingressYAML("site", 2020, basicAuth, "/")}, want: []string{"/ -> 503"},
	}, {
		// The first definition has the password, so it can be served.
		name: "first", objects: []string{ingressYAML("site", 2020, basicAuth, "/"), public}, want: []string{"/ -> 401"},
	}, {
		// The second and the third definition of admin each protect another path.
		name: "third", objects: []string{public, admin, replace(admin, "/admin", "/billing"), replace(admin, "/admin", "/metrics")},
		want: []string{"/ -> web", "/admin -> 401", "/billing -> 503", "/metrics -> 503"},
	}, {
		// Only the third definition adds a password.
		name: "only-third", objects: []string{public, ingressYAML("site", 2020, "", "/", "/news"), ingressYAML("site", 2020, basicAuth, "/")},
		want: []string{"/ -> 503"},
	}, {
		// The second definition of the Secret lacks eve.
		name: "second-users", objects: []string{users, usersWithoutEve, adminWithOwnUsers},
		want: []string{"/admin" + asEve + " -> 503"},
	}, {
		// The edit tries to limit the ReferenceGrant to another Service, but misspells "name". The old grant must no longer apply.
		name: "grant", objects: []string{grant, crossNamespaceRoute},
		edit:       []string{replace(grant, "kind: Service", "kind: Service, nam: next"), crossNamespaceRoute},
		wantBefore: []string{"/ -> web"}, want: []string{"/ -> 500"},
	}}
	// In each of these cases, an edit adds the protected Ingress `admin` with a mistake in its manifest. The public Ingress must not serve
	// /admin then. A mistake is a list of pairs of an old and a new string.
	for i, mistake := range [][]string{
		// An unquoted boolean, a misspelled key, and wrong indentation.
		{"annotations:\n", "annotations:\n    nginx.ingress.kubernetes.io/ssl-redirect: false\n"},
		{"annotations:", "annotation:"},
		{"  annotations:", "annotations:"},
		{"\n    nginx", "\n  nginx"},
		// Invalid values, and missing or misspelled keys.
		{"pathType: ImplementationSpecific", "pathType: prefix"},
		{`"/admin"`, "admin"},
		{"    http:\n      paths", "    paths"},
		{"number: 80", `number: "80"`},
		{"ingressClassName", "ingressClassname"},
		{"k8s.io/v1", "k8s.io/v2"},
		{"kind: Ingress", "kind: Ingres"},
		{"- host:", "- hosts:"},
		// Invalid YAML: a tab as indentation, an undefined alias, and a duplicate key.
		{"    nginx.ingress.kubernetes.io/auth-type", "\tnginx.ingress.kubernetes.io/auth-type"},
		{"secret: staff", "secret: *staff"},
		{"spec:\n", "spec: {}\nspec:\n"},
		// An invalid name, no space after a colon, and non-breaking spaces (\u00a0) as indentation.
		{"CASE-admin", "CASE_Admin"},
		{"type: basic", "type:basic", "secret: staff", "secret:staff"},
		{"    nginx", "\u00a0\u00a0nginx"},
		// A misspelled kind or API group.
		{"kind: Ingress", "kind: Ingerss"},
		{"networking.k8s", "network.k8s"},
		// Invalid hostnames.
		{`"HOST"`, "https://HOST:80"},
		{`"HOST"`, "HOST."},
		{"metadata:\n", "metadata:\n  namespace: ${NS}\n"},
		{"spec:\n", ""},
		// The annotations have a wrong prefix or none.
		{"kubernetes.io", "kubernets.io"},
		{"nginx.ingress", "ingress.nginx"},
		{"nginx.ingress.kubernetes.io/", ""},
		{"nginx.ingress.kubernetes.io", "headgate.io"},
		// The only protection is a misspelled headgate.io/deny-paths. auth-secret becomes the meaningless annotation "a".
		{"nginx.ingress.kubernetes.io/auth-type: basic", "headgate.io/deny-path: /admin", "nginx.ingress.kubernetes.io/auth-secret", "a"},
		{"networking.k8s.io", "apps"},
		{"  ", "\u00a0\u00a0"},
		{"80}}}\n", "80}}}\n:wq\n"},         // a vi command at the end of the file
		{"apiVersion", "\x1b[0mapiVersion"}, // a terminal's color code at the start
		{"spec:\n", strings.Repeat("a: b: c\n", 40) + "spec:\n"},
		// More typos in the names of the annotations.
		{"kubernetes.io/", "kubernetes.io."},
		{"nginx.ingress.", "nginx."},
		{"auth-", "auht-"},
		{"auth-type:", "auth-type\u00a0:", "auth-secret:", "auth-secret\u00a0:"},
		{`"/admin"`, "/admin\u00a0"},
		{"  rules:", "  {{- if .x }}\n  rules:"}, // a leftover of a Helm template
		{"- path:", "- prefix:"},
		{"auth-type", "Auth_Type", "auth-secret", "auth_secret"},
		// The last three make the manifest an item of a list. The pair "\n", "\n  " indents all its lines.
		{"apiVersion", "kind: List\napiVersion: v1\nitems:\n- apiVersion", "\n", "\n  ", "basic", `"basic`}, // with an unclosed quote
		{"apiVersion", "kind: List\napiVersion: v1\nitem:\n- apiVersion", "\n", "\n  "},
		{"apiVersion", "- apiVersion", "\n", "\n  "}, // a bare YAML list
	} {
		cases = append(cases, protectionCase{
			name: fmt.Sprint("ingress-", i), objects: []string{public}, edit: []string{public, replace(admin, mistake...)},
			want: []string{"/admin -> 503", "/ -> web"},
		})
	}
	// These mistakes corrupt an HTTPRoute that protects /admin. Each is tested twice: in an edit that adds the protection to an existing
	// route, and in a new route.
	for i, mistake := range [][]string{
		{"port: 80}]", `port: "80"}]`},
		{"filters", "filter"},
		{"externalAuth:", "externalauth:"},
		{"hostnames: [HOST]", "hostnames: HOST"},
		{"protocol: HTTP", "protocol: HTTP, timeout: 1s"},
		{"{value: /admin}", "/admin"},
		{"  rules:", "  rules: []\n  rules:"},
		// The key hostnames is in the rules instead of the spec.
		{"  hostnames: [HOST]\n", "", "    backendRefs", "    hostnames: [HOST]\n    backendRefs"},
		{"[HOST]", "[HOST"},
		{"namespace: default}", "namespace: default, port: http}"},
	} {
		want := []string{"/admin -> 500", "/ -> web"}
		edited := replace(routeWithProtectedAdmin, mistake...)
		added := replace(httpRouteYAML("new", 2021, "!/admin"), mistake...)
		cases = append(cases,
			protectionCase{name: fmt.Sprint("route-", i), objects: []string{routeWithPublicAdmin}, edit: []string{edited}, want: want},
			protectionCase{name: fmt.Sprint("new-route-", i), objects: []string{rootRoute}, edit: []string{rootRoute, added}, want: want})
	}
	return cases
}

// lastGoodVersionCases covers invalid objects. The gateway normally keeps serving the last good version of such an object, but must
// not do so for paths that the new version would have protected.
func lastGoodVersionCases() []protectionCase {
	public := ingressYAML("site", 2020, "", "/")
	authWithRegex := basicAuth + "\n    $/use-regex: 'true'"
	lockedSite := ingressYAML("site", 2020, basicAuth, "/")
	authWithInvalidRewrite := basicAuth + "\n    " + invalidRewrite
	return []protectionCase{{
		// The edit protects /billing too, but also adds the invalid regex "/v(1".
		name: "path", objects: []string{public, ingressYAML("admin", 2021, authWithRegex, "/admin")},
		edit:       []string{public, ingressYAML("admin", 2021, authWithRegex, "/admin", "/billing", "/v(1")},
		wantBefore: []string{"/billing -> web"}, want: []string{"/billing -> 503", "/admin -> 401", "/ -> web"},
	}, {
		// The invalid edit adds the host b and the alias c. Neither may fall through to the public wildcard: b is closed, and c asks for the
		// password.
		name:    "host",
		objects: []string{ingressYAML("site", 2020, "", "*.HOST/"), ingressYAML("admin", 2021, basicAuth, "a.HOST/")},
		edit: []string{
			ingressYAML("site", 2020, "", "*.HOST/"),
			ingressYAML("admin", 2021, authWithInvalidRewrite+"\n    $/server-alias: c.HOST", "a.HOST/", "b.HOST/"),
		},
		want: []string{"a.HOST:PORT/ -> 401", "b.HOST:PORT/ -> 503", "c.HOST:PORT/ -> 401", "d.HOST:PORT/ -> web"},
	}, {
		// The invalid edit removes /news from the public paths of a protected site. The last good version must not keep /news public.
		name: "exception", objects: []string{lockedSite, ingressYAML("open", 2021, "", "/help", "/news")},
		edit:       []string{lockedSite, ingressYAML("open", 2021, invalidRewrite, "/help")},
		wantBefore: []string{"/news -> web"}, want: []string{"/news -> 503", "/help -> web", "/ -> 401"},
		problems: []string{"by a rule of its last good version"},
	}, {
		// The invalid edit moves a public Ingress away from a.HOST. Had the edit been valid, the wildcard Ingress would protect a.HOST/admin. So
		// the last good version must not serve that path.
		name:    "left-host",
		objects: []string{ingressYAML("site", 2020, basicAuth, "*.HOST/admin"), ingressYAML("open", 2021, "", "a.HOST/")},
		edit:    []string{ingressYAML("site", 2020, basicAuth, "*.HOST/admin"), ingressYAML("open", 2021, invalidRewrite, "b.HOST/")},
		want:    []string{"a.HOST:PORT/admin -> 503", "a.HOST:PORT/ -> web"},
	}, {
		// This case and the next repeat "exception" and "left-host" with HTTPRoutes. Here the edit replaces /news with an invalid regex.
		// An invalid HTTPRoute rule normally returns 500, but a request that would bypass another rule's access control always gets 503.
		name:    "route-exception",
		objects: []string{httpRouteYAML("site", 2020, "!/"), httpRouteYAML("open", 2021, "/help", "/news")},
		edit: []string{
			httpRouteYAML("site", 2020, "!/"), httpRouteYAML("open", 2021, "/help", "path: {type: RegularExpression, value: '/v(1'}"),
		},
		wantBefore: []string{"/news -> web"}, want: []string{"/news -> 503", "/help -> web", "/ -> 401"},
	}, {
		// The edit removes the public route's hostname, and is invalid because of the unknown field x.
		name: "route-left-host",
		objects: []string{
			replace(httpRouteYAML("site", 2020, "!/admin"), "[HOST]", "['*.HOST']"), replace(httpRouteYAML("open", 2021, "/"), "[HOST]", "[a.HOST]"),
		},
		edit: []string{
			replace(httpRouteYAML("site", 2020, "!/admin"), "[HOST]", "['*.HOST']"),
			replace(httpRouteYAML("open", 2021, "/"), "  hostnames: [HOST]", "  x: y"),
		},
		want: []string{"a.HOST:PORT/admin -> 503", "a.HOST:PORT/ -> web"},
	}, {
		// The redirect is invalid, because it lacks a scheme. A valid one would have kept clients from the backend, so the path fails closed.
		name: "redirect", objects: []string{public}, edit: []string{ingressYAML("site", 2020, "$/permanent-redirect: new.example.test", "/")},
		wantBefore: []string{"/ -> web"}, want: []string{"/ -> 503"},
	}, {
		// An empty value means no redirect, and is valid.
		name: "no-redirect", objects: []string{ingressYAML("site", 2020, `$/permanent-redirect: ""`, "/")}, want: []string{"/ -> web"},
	}, {
		// The last three cases have access control that cannot work. This one verifies client certificates without a CA.
		name: "no-ca", objects: []string{ingressYAML("site", 2020, `$/auth-tls-verify-client: "on"`, "/")}, want: []string{"/ -> 503"},
	}, {
		// The hostname of the protected route has a port.
		name:    "route-host",
		objects: []string{httpRouteYAML("site", 2020, "/"), replace(httpRouteYAML("admin", 2021, "!/admin"), "[HOST]", "['HOST:80']")},
		want:    []string{"/admin -> 500", "/ -> web"},
	}, {
		// auth-secret is set without auth-type.
		name: "no-type", objects: []string{public}, edit: []string{ingressYAML("site", 2020, "$/auth-secret: staff", "/")},
		want: []string{"/ -> 503"}, problems: []string{"auth-type is not set; add it, or remove this one to open the paths"},
	}}
}

// conflictCases covers a protected rule that loses a conflict with an older object, so that the older object would get its requests.
func conflictCases() []protectionCase {
	public := ingressYAML("site", 2020, "", "/", "/admin/help")
	adminRoute := httpRouteYAML("r", 2021, "!/admin", "/admin/news") // protects /admin, except for /admin/news
	// These annotations make a Service serve the error pages for 401 and 403. Each use appends the name of that Service.
	errorPagesFrom := "\n    $/custom-http-errors: '401,403'\n    $/default-backend: "
	return []protectionCase{{
		// The older Ingress keeps the host, so the requests that the HTTPRoute would have protected fail closed. Two paths below /admin stay
		// open: the HTTPRoute itself leaves /admin/news public, and the Ingress has a more specific rule for /admin/help.
		name: "route-loses", objects: []string{public, adminRoute}, problems: []string{`HTTPRoute default/CASE-r restricts access to "/admin"`},
		want: []string{
			"/admin -> 503", "/admin/x -> 503", "/admin/help -> web", "/admin/news -> web", "/administrator -> web", "/ -> web",
			"HOST:8401/admin -> web", // The route's Gateway does not listen on this port.
		},
	}, {
		// The losing route protects by method and by regex.
		name:    "conditions",
		objects: []string{public, httpRouteYAML("r", 2021, "!method: POST", "!path: {type: RegularExpression, value: '/users/[0-9]+'}")},
		want:    []string{"POST HOST:PORT/ -> 503", "/ -> web", "/users/7 -> 503", "/users/7x -> web"},
	}, {
		// Here the HTTPRoute is older, and the protected Ingress loses.
		name: "ingress-loses", objects: []string{httpRouteYAML("r", 2019, "/", "/admin/help"), ingressYAML("admin", 2020, basicAuth, "/admin")},
		want: []string{"/admin -> 503", "/admin/help -> web", "/ -> web"},
	}, {
		// An older wildcard Ingress gets the requests for the route's hostname.
		name: "wildcard", objects: []string{ingressYAML("site", 2020, "", "*.HOST/"), replace(adminRoute, "[HOST]", "[a.HOST]")},
		want: []string{"a.HOST:PORT/admin -> 503", "b.HOST:PORT/admin -> web"},
	}, {
		// The conflict ends when the route is deleted.
		name: "resolved", objects: []string{public, adminRoute}, edit: []string{public}, wantBefore: []string{"/admin -> 503"},
		want: []string{"/admin -> web"},
	}, {
		// Here the losing route is in another namespace. Closing the path would let any namespace block other teams' paths, so the conflict is
		// only reported.
		name: "stranger", objects: []string{public, inOtherNamespace(adminRoute)}, want: []string{"/admin -> web"},
		problems: []string{
			`HTTPRoute other/CASE-r restricts access to "/admin" on host "HOST", but Ingress default/CASE-site gets those requests, ` +
				`so that access control is not in force`,
		},
	}, {
		// The winner has authentication of its own, so it keeps serving.
		name: "other-check", objects: []string{ingressYAML("site", 2020, basicAuth, "/"), adminRoute}, want: []string{"/admin -> 401"},
	}, {
		// Two Ingresses have the same path, and only the newer one protects it.
		name: "same-path", objects: []string{ingressYAML("site", 2020, "", "/", "/admin"), ingressYAML("admin", 2021, basicAuth, "/admin")},
		want: []string{"/admin -> 503", "/ -> web"},
	}, {
		// Between two HTTPRoutes with the same match, the older one wins, and the conflict is only reported.
		name: "same-match", objects: []string{httpRouteYAML("old", 2020, "/admin"), httpRouteYAML("new", 2021, "!/admin")},
		want:     []string{"/admin -> web"},
		problems: []string{"but HTTPRoute default/CASE-old gets those requests, so that access control is not in force"},
	}, {
		// The protected Ingress names HOST only as an alias.
		name: "alias", objects: []string{public, ingressYAML("admin", 2021, basicAuth+"\n    $/server-alias: HOST", "a.HOST/admin")},
		want: []string{"/admin -> 503", "/ -> web"},
	}, {
		// The remaining cases cover error pages. If the backend of a protected path served the page for 401, a rejected request would reach that
		// backend after all. So such a Service is never used for error pages. Here it is the Service "next", and the client gets the plain 401.
		name: "error-page", objects: []string{ingressYAML("shop", 2020, basicAuth+errorPagesFrom+"next", "/ next", "/api")},
		want: []string{"/ -> 401", "DELETE HOST:PORT/api?id=7 -> 401"},
	}, {
		// The Service "drafted" is the backend of the protected Ingress "app". It serves no error pages, even though "app" is invalid.
		name: "drafted", want: []string{"/ -> 401"}, objects: []string{
			ingressYAML("shop", 2020, basicAuth+errorPagesFrom+"drafted", "/"),
			replace(ingressYAML("app", 2021, basicAuth, "a.HOST/ drafted"), "ImplementationSpecific", "prefix"),
		},
	}, {
		// The Service "pages" is no backend, so it serves the error page.
		name: "own-pages", objects: []string{ingressYAML("shop", 2020, basicAuth+errorPagesFrom+"pages", "/")}, want: []string{"/ -> pages"},
	}, {
		// The Service "later" serves the error page until the edit makes it the backend of a protected path.
		name: "later", objects: []string{ingressYAML("shop", 2020, basicAuth+errorPagesFrom+"later", "/")}, wantBefore: []string{"/ -> later"},
		edit: []string{ingressYAML("shop", 2020, basicAuth+errorPagesFrom+"later", "/"), ingressYAML("app", 2021, basicAuth, "a.HOST/ later")},
		want: []string{"/ -> 401"},
	}}
}

// expandPlaceholders replaces CASE, HOST and PORT in the texts. It also puts the host and port in front of a text that begins with "/".
func (p *protectionCase) expandPlaceholders(texts []string) (filled []string) {
	for _, text := range texts {
		if text[0] == '/' {
			text = "HOST:PORT" + text
		}
		filled = append(filled, replace(text, "HOST", p.name+".test", "CASE", p.name, "PORT", "8400"))
	}
	return filled
}

func TestAccessControlFailsClosed(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.namespace, s.address = "default", hostAddress // the host's own address serves both the Ingresses and the Gateway
	s.startOwnDaemon(`listeners: {http: ["0.0.0.0:8400", "0.0.0.0:8401"], https: []}`)
	s.startEchoBackends("web", "next", "pages", "later", "drafted")
	s.startBackend("auth", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) }))
	s.apply("common", `{apiVersion: v1, kind: Secret, metadata: {name: staff}, stringData: {auth: "ann:{PLAIN}pw"}}
---
{kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: headgate,
    listeners: [{name: http, port: 8400, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}]}}`)
	otherNamespace := &site{daemon: s.daemon, t: t, namespace: "other"}
	otherNamespace.startEchoBackends("web")

	// Each case has its own hostname and file, so all cases run together: first all original files, and then all edits.
	var wantBeforeEdits, wantAfterEdits, problems []string
	cases := slices.Concat(manifestMistakeCases(), lastGoodVersionCases(), conflictCases())
	for _, c := range cases {
		s.applyVerbatim(c.name, []byte(strings.Join(c.expandPlaceholders(c.objects), "---\n")))
		wantBeforeEdits = append(wantBeforeEdits, c.expandPlaceholders(c.wantBefore)...)
		wantAfterEdits = append(wantAfterEdits, c.expandPlaceholders(c.want)...)
		problems = append(problems, c.expandPlaceholders(c.problems)...)
	}
	s.awaitResults(wantBeforeEdits...)
	for _, c := range cases {
		if c.edit != nil {
			s.applyVerbatim(c.name, []byte(strings.Join(c.expandPlaceholders(c.edit), "---\n")))
		}
	}
	s.awaitResults(wantAfterEdits...)
	s.awaitVerbatimOutput("status", problems...)
	s.awaitVerbatimOutput("explain http://route-loses.test:8400/admin", "HTTPRoute", "restricts access to this request")
	s.awaitVerbatimOutput("check", "Ingress default/same-path-site", "Ingress default/no-type-site", "Ingress default/redirect-site",
		"HTTPRoute other/stranger-r")

	// All results must be the same after a restart.
	s.Stop()
	s.Start()
	s.edits.Add(1) // makes the next request wait until the restarted daemon is in sync
	s.awaitResults(wantAfterEdits...)
}

// The default IP allow-list of the host's configuration also applies to TLSRoutes and TCPRoutes.
func TestDefaultAllowListAppliesToTLSAndTCPRoutes(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.startOwnDaemon(`listeners: {http: ["0.0.0.0:8402"], https: []}
ingressDefaults: {allowlistSourceRange: [192.0.2.0/24]}`)
	s.startGreeter("plain", nil)
	s.applyTLSSecret("edge", testcert.Issue(nil, "edge", "*.sni.test"))
	s.applyGateway(`{name: db, port: 8403, protocol: TLS, tls: {mode: Terminate, certificateRefs: [{name: edge}]}}`,
		`{name: tcp, port: 8404, protocol: TCP}`)
	s.applyTLSRoute("db", "db", "db.sni.test", "{name: plain, port: 80}")
	s.apply("tcp", `{kind: TCPRoute, metadata: {name: tcp}, spec: {parentRefs: [{name: edge, sectionName: tcp}], rules: [{backendRefs: `+
		`[{name: plain, port: 80}]}]}}`)
	s.awaitSync()
	s.awaitVerbatimOutput("explain -o json --client 198.51.100.1 tcp://"+s.address+":8404", "ClientRefused")
	s.awaitVerbatimOutput("check", "TLSRoute "+s.namespace+"/db", "admits only clients that the default source ranges allow")
	if got := s.readGreeting("db.sni.test:8403"); got != "closed" {
		t.Errorf("a client outside the ranges: got %s", got)
	}
}

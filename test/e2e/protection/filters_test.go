package protection_test

import (
	"slices"
	"strings"
)

// filter is something that an author or the administrator can ask for: how it is written, and what the manual says it does.
type filter struct {
	name string
	on   []kind

	// It is written in one of these ways. $NAMESPACE, $NAME and $DOMAIN are replaced.
	annotations map[string]string // a name without a slash has the prefix of ingress-nginx
	inRule      string            // a filter of an HTTPRoute's rule
	inSpec      string            // a field of the spec
	policy      string            // another object
	setting     string            // a key of headgate.yaml

	// admits makes it a check: a request that is not admitted must not reach a backend.
	admits func(visit) bool
	// answers says which requests the gateway may answer itself although they are admitted.
	answers func(visit) bool

	secret     string   // the Secret that it reads
	except     string   // what the policy that it names may let through; "" if it names none
	unless     []string // annotations of an Ingress that replace this setting
	login      bool     // noAuthLocations turns it off
	sufficient bool     // passing it is enough with satisfy: any
	ban        bool     // it refuses some requests, and leaves the backend public otherwise
	weak       bool     // it cannot stand in for the login of an object that has lost a conflict
	often      bool     // it is drawn three times as often
	focus      bool     // focused runs give it worlds of its own
}

// visit is a request as one check sees it.
type visit struct {
	request
	path string // in one reading
	wide bool   // the check's Secret still admits the former member
}

var (
	ingresses = []kind{ingress}
	routes    = []kind{httpRoute}
)

// The oracle knows these by name, because they change routing or other checks.
var (
	hostCertificate = &filter{name: "auth-tls-secret", on: ingresses, annotations: pairs("auth-tls-secret", "$NAMESPACE/clients"), secret: "clients", focus: true,
		admits: hasCertificate}
	denyList = &filter{name: "deny-list", on: ingresses, annotations: pairs("denylist-source-range", guest+"/32"), sufficient: true, ban: true,
		admits: func(v visit) bool { return v.client != guest }, weak: true}
	redirect = &filter{name: "permanent-redirect", on: ingresses, annotations: pairs("permanent-redirect", "https://new.test"), admits: never, ban: true, focus: true}
	// missingGrant stands for a ReferenceGrant that does not name the backend.
	missingGrant = &filter{name: "ReferenceGrant", admits: never}

	satisfyAny    = &filter{name: "satisfy any", on: ingresses, annotations: pairs("satisfy", "any")}
	alias         = &filter{name: "server-alias", on: ingresses, annotations: pairs("server-alias", "c.$DOMAIN")}
	rewriteTarget = &filter{name: "rewrite-target", on: ingresses, annotations: pairs("rewrite-target", rewritten), answers: hasDots}
	appRoot       = &filter{name: "app-root", on: ingresses, annotations: pairs("app-root", "/start")}
)

// filters is all that is drawn. A new filter joins the test with one entry.
var filters = []*filter{
	hostCertificate, denyList, redirect, satisfyAny, alias, rewriteTarget, appRoot,

	{name: "password", on: ingresses, annotations: pairs("auth-type", "basic", "auth-secret", "staff"), secret: "staff", login: true, sufficient: true, often: true, focus: true,
		admits: func(v visit) bool { return v.password == right || v.password == revoked && v.wide }},
	{name: "auth-url", on: ingresses, login: true, sufficient: true, focus: true, admits: hasSession("one"),
		annotations: pairs("auth-url", "http://auth.$NAMESPACE.svc/one", "auth-signin", "https://$http_host"+signIn)},
	{name: "auth-url, cached by cookie", on: ingresses, login: true, sufficient: true, admits: hasSession("one"),
		annotations: pairs("auth-url", "http://auth.$NAMESPACE.svc/one", "auth-cache-key", "$cookie_sess")},
	{name: "auth-url, cached by cookie and path", on: ingresses, login: true, sufficient: true, admits: hasSession("two"),
		annotations: pairs("auth-url", "http://auth.$NAMESPACE.svc/two", "auth-cache-key", "$cookie_sess$request_uri", "auth-cache-duration", "200 202 1m")},
	{name: "allow-list", on: ingresses, annotations: pairs("allowlist-source-range", office+"/32"), sufficient: true, often: true, admits: inOffice},
	{name: "deny-paths", on: ingresses, annotations: pairs("headgate.io/deny-paths", "/metrics"), ban: true,
		admits: func(v visit) bool { return !below(strings.ToLower(v.path), "/metrics") }, weak: true},
	{name: "allow-methods", on: ingresses, annotations: pairs("headgate.io/allow-methods", "GET"), ban: true,
		admits: func(v visit) bool { return v.method == "GET" }, weak: true},
	{name: "snippet that bans a location", on: ingresses, annotations: pairs("server-snippet", "location /metrics { deny all; }"), ban: true,
		admits: func(v visit) bool { return !strings.HasPrefix(v.path, "/metrics") }, answers: aboutMetrics, weak: true},
	{name: "snippet that bans a header", on: ingresses, ban: true, admits: func(v visit) bool { return !v.tunnel },
		annotations: pairs("configuration-snippet", `if ($http_cf_connecting_ip != "") { return 403; }`)},
	{name: "snippet that bans hosts", on: ingresses, ban: true, admits: never,
		annotations: pairs("configuration-snippet", `if ($http_host != "`+publicHost+`") { return 403; }`)},

	{name: "ExternalAuth", on: routes, often: true, focus: true, admits: hasSession("one"), inRule: externalAuth("one")},
	{name: "another ExternalAuth", on: routes, admits: hasSession("two"), inRule: externalAuth("two")},
	{name: "client certificates of a Gateway", on: []kind{gateway}, secret: "clients",
		inSpec: `tls: {frontend: {default: {validation: {caCertificateRefs: [{group: "", kind: Secret, name: clients}]}}}}`,
		admits: func(v visit) bool { return v.port != httpsPort || hasCertificate(v) }},

	{name: "plugin of Kong", on: []kind{ingress, httpRoute}, annotations: pairs("konghq.com/plugins", "key-auth"), admits: never},
	{name: "headgate.io/policies", on: ingresses, annotations: pairs("headgate.io/policies", "login"), admits: never},
	{name: "allow-list of ingress-nginx on a route", on: routes, annotations: pairs("whitelist-source-range", office+"/32"), admits: inOffice, answers: always},
	{name: "SecurityPolicy of Envoy Gateway", on: routes, admits: never,
		policy: `{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: SecurityPolicy, metadata: {namespace: $NAMESPACE, name: $NAME},
  spec: {targetRefs: [{group: gateway.networking.k8s.io, kind: HTTPRoute, name: $NAME}], authorization: {defaultAction: Deny}}}`},

	{name: "globalAuth", on: []kind{ingress, httpRoute}, setting: "globalAuth: {url: http://auth.common.svc/global}",
		unless: []string{"auth-url", "enable-global-auth"}, login: true, sufficient: true, admits: hasSession("global")},
	{name: "default allow-list", on: []kind{ingress, httpRoute, tlsRoute}, setting: "ingressDefaults: {allowlistSourceRange: [" + office + "/32, " + guest + "/32]}",
		unless: []string{"allowlist-source-range"}, sufficient: true, admits: func(v visit) bool { return v.client != outsider }},

	{name: "opt-out of globalAuth", on: ingresses, annotations: pairs("enable-global-auth", "false"), often: true},
	{name: "error pages of their own", on: ingresses, annotations: pairs("custom-http-errors", "401,403,503", "default-backend", "pages")},
	{name: "error pages of an application", on: ingresses, annotations: pairs("custom-http-errors", "401,403,503", "default-backend", "web"), often: true},
	{name: "CORS", on: ingresses, annotations: pairs("enable-cors", "true"), answers: func(v visit) bool { return v.method == "OPTIONS" }},
	{name: "URLRewrite", on: routes, answers: hasDots, inRule: "{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: " + rewritten + "}}}"},
}

func never(visit) bool      { return false }
func always(visit) bool     { return true }
func inOffice(v visit) bool { return v.client == office }

func hasDots(v visit) bool { return strings.Contains(decode(decode(v.target)), "..") }

func aboutMetrics(v visit) bool { return strings.HasPrefix(strings.ToLower(v.path), "/metrics") }

func hasCertificate(v visit) bool {
	return v.port == httpsPort && (v.certificate == right || v.certificate == revoked && v.wide)
}

func hasSession(realm string) func(visit) bool {
	return func(v visit) bool { return slices.Contains(strings.Split(v.session, "."), realm) }
}

func externalAuth(realm string) string {
	return "{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: auth, port: 80}, " +
		"http: {path: /" + realm + ", allowedHeaders: [Cookie, X-Request-ID]}}}"
}

func pairs(namesAndValues ...string) map[string]string {
	all := map[string]string{}
	for pair := range slices.Chunk(namesAndValues, 2) {
		all[pair[0]] = pair[1]
	}
	return all
}

// clashes reports whether the two cannot be written on one object or rule.
func (f *filter) clashes(other *filter) bool {
	for name := range f.annotations {
		if other.annotations[name] != "" {
			return true
		}
	}
	typeOf := func(f *filter) string { return strings.Split(f.inRule, ",")[0] }
	return f == other || f.inRule != "" && typeOf(f) == typeOf(other)
}

// mistake turns the text of a valid object into a broken one. The oracle goes on seeing what the author meant.
type mistake struct {
	right, wrong string
	needs        string // other text that the object must have
	folderOnly   bool   // an API server refuses it
	widens       bool   // a match becomes unreadable, so more than its own requests may be closed
}

const nginxPrefix = "nginx.ingress.kubernetes.io/"

var mistakes = []*mistake{
	{right: "annotations: {", wrong: "annotations: {" + nginxPrefix + "ssl-redirect: false, ", needs: "spec:", folderOnly: true},
	{right: "spec: {", wrong: "spec: {colour: red, ", folderOnly: true},
	{right: "number: 80", wrong: `number: "80"`, folderOnly: true},
	{right: "port: 80", wrong: `port: "80"`, folderOnly: true},
	{right: "pathType: Prefix", wrong: "pathType: prefix", folderOnly: true, widens: true},
	{right: "weight: 1", wrong: "weight: heavy", folderOnly: true},
	{right: "protocol: HTTP, backendRef", wrong: "protocol: SMTP, backendRef", folderOnly: true},
	{right: "stringData:", wrong: "data:", folderOnly: true},
	{right: "type: Opaque", wrong: "type: Opaque, immutable: maybe", folderOnly: true},
	{right: "from: [", wrong: "from: [7, ", folderOnly: true},

	{right: "annotations: {", wrong: "annotations: {" + nginxPrefix + "load-balance: fastest, ", needs: "kind: Ingress"},
	{right: "paths: [", wrong: `paths: [{path: "/v(1", pathType: ImplementationSpecific, backend: {service: {name: app, port: {number: 80}}}}, `, needs: "use-regex"},
	{right: "rules: [", wrong: `rules: [{matches: [{path: {type: RegularExpression, value: "/v(1"}}], backendRefs: [{name: app, port: 80}]}, `, needs: "kind: HTTPRoute"},
	{right: `admin/.*"`, wrong: `admin/(.*"`, widens: true},
	{right: nginxPrefix + `auth-type: "basic", `, wrong: ""},
	{right: `"basic"`, wrong: `"basik"`},
	{right: `auth-secret: "staff"`, wrong: `auth-secret: "nobody"`},
	{right: `auth-url: "http://`, wrong: `auth-url: "`},
	{right: `/32"`, wrong: `/33"`},
	{right: `"https://new.test"`, wrong: `"new.test"`},
	{right: `; }"`, wrong: `;"`},
	{right: `deny-paths: "/`, wrong: `deny-paths: "`},
	{right: "backendRef: {name: auth,", wrong: "backendRef: {name: nobody,"},
	{right: "ann:{PLAIN}", wrong: "ann"},
	{right: `headgate.io/policies: "guard"`, wrong: `headgate.io/policy: "guard"`},
	{right: `policies: "guard"`, wrong: `policies: "guard;"`},
	{right: "kind: EdgePolicy, name: guard", wrong: "kind: EdgePolicy, name: guars"},
	{right: "kind: EdgePolicy, metadata", wrong: "kind: EdgePolicy, clients: {}, metadata", folderOnly: true},
	{right: "headgate.io/v1alpha1", wrong: "headgate.io/v1", folderOnly: true},
	{right: "BEGIN CERTIFICATE", wrong: "BEGIN"},
}

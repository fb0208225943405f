package protection_test

import (
	"slices"
	"strings"
)

// filter is a feature of a generated object or of the gateway's configuration, such as a password or CORS. It holds the feature's YAML for
// the gateway, and its documented behavior for the oracle. A filter that controls access is called a "check".
type filter struct {
	name      string
	appliesTo []kind

	// One of the following fields holds the YAML. $NAMESPACE, $NAME and $DOMAIN are replaced in it.
	annotations    map[string]string // a name without a slash gets the ingress-nginx prefix
	inRule         string            // a filter of an HTTPRoute's rule
	inSpec         string            // a field of the spec
	policyManifest string            // a separate policy object
	configLine     string            // a key of headgate.yaml

	// admits is set only for a check. A request for which it returns false must not reach a backend.
	admits func(checkInput) bool
	// mayRespond reports whether the gateway may respond by itself to an admitted request, as it does to a CORS preflight.
	mayRespond func(checkInput) bool

	secretName    string
	exemptPath    string   // for a filter that is an EdgePolicy: the path prefix that the policy may exempt from the check; otherwise ""
	overriddenBy  []string // Ingress annotations that override this setting
	isLogin       bool     // the filter is a login; a login from an Ingress or from headgate.yaml lets ACME challenges pass
	sufficesAlone bool     // with "satisfy: any", passing this check alone is enough
	chosenOften   bool     // it is chosen three times as often as other filters
	canBeFocus    bool     // some worlds concentrate on this filter, and give it to most of their routes

	// isBan marks a check that blocks some requests, but is not meant to make the backend private. A deny-list is an example. The oracle
	// treats the Service behind such a check as public, so other routes may lead there without any check.
	isBan bool
	// weak matters if two Ingresses of one namespace have the same path, and only the loser of that conflict has a login. If the winner has
	// only weak checks, such as a deny-list, the gateway must still refuse a request without the login.
	weak bool
}

type checkInput struct {
	request
	// path is one possible reading of target. Backends normalize a path such as /a/../b differently, so the oracle tries each reading.
	path string
	// acceptsRevoked is true if the check's Secret still lists the password or certificate that the test revokes.
	acceptsRevoked bool
}

var (
	ingresses  = []kind{ingress}
	httpRoutes = []kind{httpRoute}
)

// These filters have their own variables, because they affect routing or other checks, and the oracle must recognize them.
var (
	clientCertAuth = &filter{
		name: "auth-tls-secret", appliesTo: ingresses, annotations: pairs("auth-tls-secret", "$NAMESPACE/clients"),
		secretName: "clients", canBeFocus: true,
		admits: hasCertificate,
	}
	denyList = &filter{name: "deny-list", appliesTo: ingresses, annotations: pairs("denylist-source-range", guest+"/32"),
		sufficesAlone: true, isBan: true,
		admits: func(input checkInput) bool { return input.client != guest }, weak: true}
	// A redirect counts as a check that admits nothing, because its requests must never reach the backend.
	redirect = &filter{
		name: "permanent-redirect", appliesTo: ingresses, annotations: pairs("permanent-redirect", "https://new.test"), admits: never,
		isBan: true, canBeFocus: true,
	}
	// Like a redirect, a fixed response has no say in conflicts. But it blocks its path in every reading.
	fixedRefusal = &filter{
		name: "fixed 403", appliesTo: []kind{ingress, httpRoute}, annotations: pairs("headgate.io/policies", "$NAME-blocked"), admits: never,
		isBan: true, chosenOften: true, weak: true,
		policyManifest: "{apiVersion: headgate.io/v1alpha1, kind: EdgePolicy, metadata: {namespace: $NAMESPACE, name: $NAME-blocked}, " +
			"spec: {respond: {status: 403}}}",
	}
	// missingGrant models a backend in another namespace that no ReferenceGrant allows.
	missingGrant = &filter{name: "ReferenceGrant", admits: never}

	satisfyAny    = &filter{name: "satisfy any", appliesTo: ingresses, annotations: pairs("satisfy", "any")}
	serverAlias   = &filter{name: "server-alias", appliesTo: ingresses, annotations: pairs("server-alias", "c.$DOMAIN")}
	rewriteTarget = &filter{
		name: "rewrite-target", appliesTo: ingresses, annotations: pairs("rewrite-target", rewrittenPath), mayRespond: hasDots,
	}
	appRoot = &filter{name: "app-root", appliesTo: ingresses, annotations: pairs("app-root", "/start")}
)

// worldFilters lists all filters that a world can get at random.
var worldFilters = []*filter{
	clientCertAuth, denyList, redirect, satisfyAny, serverAlias, rewriteTarget, appRoot,

	{
		name: "password", appliesTo: ingresses, annotations: pairs("auth-type", "basic", "auth-secret", "staff"), secretName: "staff",
		isLogin: true, sufficesAlone: true, chosenOften: true, canBeFocus: true,
		admits: func(input checkInput) bool { return input.acceptsCredential(input.password) },
	},
	{name: "auth-url", appliesTo: ingresses, isLogin: true, sufficesAlone: true, canBeFocus: true, admits: hasSession("one"),
		annotations: pairs("auth-url", "http://auth.$NAMESPACE.svc/one", "auth-signin", "https://$http_host"+signInPath)},
	{name: "auth-url, cached by cookie", appliesTo: ingresses, isLogin: true, sufficesAlone: true, admits: hasSession("one"),
		annotations: pairs("auth-url", "http://auth.$NAMESPACE.svc/one", "auth-cache-key", "$cookie_sess")},
	{name: "auth-url, cached by cookie and path", appliesTo: ingresses, isLogin: true, sufficesAlone: true, admits: hasSession("two"),
		annotations: pairs("auth-url", "http://auth.$NAMESPACE.svc/two", "auth-cache-key", "$cookie_sess$request_uri",
			"auth-cache-duration", "200 202 1m")},
	{
		name: "allow-list", appliesTo: ingresses, annotations: pairs("allowlist-source-range", office+"/32"), sufficesAlone: true,
		chosenOften: true, admits: inOffice,
	},
	{name: "deny-paths", appliesTo: ingresses, annotations: pairs("headgate.io/deny-paths", "/metrics"), isBan: true,
		admits: func(input checkInput) bool { return !hasPathPrefix(strings.ToLower(input.path), "/metrics") }, weak: true},
	{name: "allow-methods", appliesTo: ingresses, annotations: pairs("headgate.io/allow-methods", "GET"), isBan: true,
		admits: func(input checkInput) bool { return input.method == "GET" }, weak: true},
	{name: "snippet that bans a location", appliesTo: ingresses,
		annotations: pairs("server-snippet", "location /metrics { deny all; }"), isBan: true,
		admits: func(input checkInput) bool { return !isMetricsPath(input) }, mayRespond: isMetricsPath, weak: true},
	{name: "snippet that bans a header", appliesTo: ingresses, isBan: true,
		admits:      func(input checkInput) bool { return !input.viaCloudflare },
		annotations: pairs("configuration-snippet", `if ($http_cf_connecting_ip != "") { return 403; }`)},
	// The snippet admits only the Host public.test (publicHost), which is not a hostname of the Ingress. So it must refuse every request that
	// is routed to the Ingress, even if the client has put that name into its Host header.
	{name: "snippet that bans hosts", appliesTo: ingresses, isBan: true, admits: never,
		annotations: pairs("configuration-snippet", `if ($http_host != "`+publicHost+`") { return 403; }`)},

	{name: "ExternalAuth", appliesTo: httpRoutes, chosenOften: true, canBeFocus: true, admits: hasSession("one"), inRule: externalAuth("one")},
	{name: "another ExternalAuth", appliesTo: httpRoutes, admits: hasSession("two"), inRule: externalAuth("two")},
	{name: "client certificates of a Gateway", appliesTo: []kind{gateway}, secretName: "clients",
		inSpec: `tls: {frontend: {default: {validation: {caCertificateRefs: [{group: "", kind: Secret, name: clients}]}}}}`,
		admits: func(input checkInput) bool { return input.port != httpsPort || hasCertificate(input) }},

	// The next four filters ask for restrictions that headgate cannot enforce, so their routes must fail closed.
	{name: "plugin of Kong", appliesTo: []kind{ingress, httpRoute}, annotations: pairs("konghq.com/plugins", "key-auth"), admits: never},
	// The policy "login" does not exist.
	{name: "headgate.io/policies", appliesTo: ingresses, annotations: pairs("headgate.io/policies", "login"), admits: never},
	// Here the oracle requires only that clients outside the office are refused. mayRespond allows the gateway to refuse the office too.
	{
		name: "allow-list of ingress-nginx on a route", appliesTo: httpRoutes, annotations: pairs("whitelist-source-range", office+"/32"),
		admits: inOffice, mayRespond: always,
	},
	{name: "SecurityPolicy of Envoy Gateway", appliesTo: httpRoutes, admits: never,
		policyManifest: `{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: SecurityPolicy, metadata: {namespace: $NAMESPACE, name: $NAME},
  spec: {targetRefs: [{group: gateway.networking.k8s.io, kind: HTTPRoute, name: $NAME}], authorization: {defaultAction: Deny}}}`},

	{name: "globalAuth", appliesTo: []kind{ingress, httpRoute}, configLine: "globalAuth: {url: http://auth.common.svc/global}",
		overriddenBy: []string{"auth-url", "enable-global-auth"}, isLogin: true, sufficesAlone: true, admits: hasSession("global")},
	{
		name: "default allow-list", appliesTo: []kind{ingress, httpRoute, tlsRoute},
		configLine:   "ingressDefaults: {allowlistSourceRange: [" + office + "/32, " + guest + "/32]}",
		overriddenBy: []string{"allowlist-source-range"}, sufficesAlone: true,
		admits: func(input checkInput) bool { return input.client != outsider },
	},

	// The remaining filters are not checks. They are included because they could interfere with a check.
	{name: "opt-out of globalAuth", appliesTo: ingresses, annotations: pairs("enable-global-auth", "false"), chosenOften: true},
	{
		name: "error pages of their own", appliesTo: ingresses,
		annotations: pairs("custom-http-errors", "401,403,503", "default-backend", "pages"),
	},
	{
		name: "error pages of an application", appliesTo: ingresses,
		annotations: pairs("custom-http-errors", "401,403,503", "default-backend", "web"),
		chosenOften: true,
	},
	{
		name: "CORS", appliesTo: ingresses, annotations: pairs("enable-cors", "true"),
		mayRespond: func(input checkInput) bool { return input.method == "OPTIONS" },
	},
	{
		name: "URLRewrite", appliesTo: httpRoutes, mayRespond: hasDots,
		inRule: "{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: " + rewrittenPath + "}}}",
	},
}

func never(checkInput) bool          { return false }
func always(checkInput) bool         { return true }
func inOffice(input checkInput) bool { return input.client == office }

// hasDots reports whether the raw path contains "..", even if it is percent-encoded once or twice. On a route with a rewrite, the gateway
// may reject such a path.
func hasDots(input checkInput) bool { return strings.Contains(decode(decode(input.target)), "..") }

func isMetricsPath(input checkInput) bool {
	return strings.HasPrefix(strings.ToLower(input.path), "/metrics")
}

func (ci checkInput) acceptsCredential(c credential) bool {
	if c == revoked {
		return ci.acceptsRevoked
	}
	return c == right
}

func hasCertificate(input checkInput) bool {
	return input.port == httpsPort && input.acceptsCredential(input.certificate)
}

func hasSession(realm string) func(checkInput) bool {
	return func(input checkInput) bool { return slices.Contains(strings.Split(input.session, "."), realm) }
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

// clashes reports whether two filters cannot be combined on one object or rule, because they use the same annotation or filter type.
func (f *filter) clashes(other *filter) bool {
	for name := range f.annotations {
		if other.annotations[name] != "" {
			return true
		}
	}
	if f == other {
		return true
	}
	typeOf := func(f *filter) string { return strings.Split(f.inRule, ",")[0] } // such as "{type: URLRewrite"
	return f.inRule != "" && typeOf(f) == typeOf(other)
}

// mistake is a text replacement that makes a valid manifest invalid. Only the gateway gets the broken manifest. The oracle keeps the valid
// object, and thus knows which protection the author intended.
type mistake struct {
	original, replacement string
	requiredText          string // the mistake applies only to manifests that also contain this text
	folderOnly            bool   // only possible in manifest files, because an API server would reject it
	mayCloseOtherPaths    bool   // it corrupts a path match, so the gateway may also reject other paths
}

const nginxPrefix = "nginx.ingress.kubernetes.io/"

var mistakes = []*mistake{
	{
		original: "annotations: {", replacement: "annotations: {" + nginxPrefix + "ssl-redirect: false, ",
		requiredText: "spec:", folderOnly: true,
	},
	{original: "spec: {", replacement: "spec: {colour: red, ", folderOnly: true},
	{original: "number: 80", replacement: `number: "80"`, folderOnly: true},
	{original: "port: 80", replacement: `port: "80"`, folderOnly: true},
	{original: "pathType: Prefix", replacement: "pathType: prefix", folderOnly: true, mayCloseOtherPaths: true},
	{original: "weight: 1", replacement: "weight: heavy", folderOnly: true},
	{original: "protocol: HTTP, backendRef", replacement: "protocol: SMTP, backendRef", folderOnly: true},
	{original: "stringData:", replacement: "data:", folderOnly: true},
	{original: "type: Opaque", replacement: "type: Opaque, immutable: maybe", folderOnly: true},
	{original: "from: [", replacement: "from: [7, ", folderOnly: true},

	{original: "annotations: {", replacement: "annotations: {" + nginxPrefix + "load-balance: fastest, ", requiredText: "kind: Ingress"},
	{
		original:     "paths: [",
		replacement:  `paths: [{path: "/v(1", pathType: ImplementationSpecific, backend: {service: {name: app, port: {number: 80}}}}, `,
		requiredText: "use-regex",
	},
	{
		original:     "rules: [",
		replacement:  `rules: [{matches: [{path: {type: RegularExpression, value: "/v(1"}}], backendRefs: [{name: app, port: 80}]}, `,
		requiredText: "kind: HTTPRoute",
	},
	{original: `admin/.*"`, replacement: `admin/(.*"`, mayCloseOtherPaths: true},
	{original: nginxPrefix + `auth-type: "basic", `, replacement: ""},
	{original: `"basic"`, replacement: `"basik"`},
	{original: `auth-secret: "staff"`, replacement: `auth-secret: "nobody"`},
	{original: `auth-url: "http://`, replacement: `auth-url: "`},
	{original: `/32"`, replacement: `/33"`},
	{original: `"https://new.test"`, replacement: `"new.test"`},
	{original: `; }"`, replacement: `;"`},
	{original: `deny-paths: "/`, replacement: `deny-paths: "`},
	{original: "backendRef: {name: auth,", replacement: "backendRef: {name: nobody,"},
	{original: "ann:{PLAIN}", replacement: "ann"},
	{original: `headgate.io/policies: "guard"`, replacement: `headgate.io/policy: "guard"`},
	{original: `policies: "guard"`, replacement: `policies: "guard;"`},
	{original: "kind: EdgePolicy, name: guard", replacement: "kind: EdgePolicy, name: guars"},
	{original: "kind: EdgePolicy, metadata", replacement: "kind: EdgePolicy, clients: {}, metadata", folderOnly: true},
	{original: "headgate.io/v1alpha1", replacement: "headgate.io/v1", folderOnly: true},
	{original: "BEGIN CERTIFICATE", replacement: "BEGIN"},
}

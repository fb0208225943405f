package protection_test

import (
	"slices"
	"strings"
)

// TestRandomTestsCoverEveryFilter fails until each of the product's filters and EdgePolicy blocks has an entry in one of the tables below.

// feature is one setting of a route or a policy, such as an IP allow-list. It holds the YAML that turns the setting on, and the documented
// behaviour, on which the oracle relies.
type feature struct {
	name string

	// The following fields hold the YAML, with these placeholders:
	//   - $NAMESPACE is the object's namespace, and $NEIGHBOUR is another namespace.
	//   - $LEVEL is a digit that says where the feature is attached, such as to the route or to the Gateway. It goes into the URL of an
	//     authentication server, so that the test can tell which check has made a call.
	//   - $DOMAIN, which only a block may use, is the site's domain.
	annotations     map[string]string // for an Ingress, written as pairs(name, value, …); a name without a slash gets the ingress-nginx prefix
	ruleFilter      string            // a filter of a route's rule
	ruleField       string            // another field of that rule
	block           string            // a block of an EdgePolicy
	pathRegexSuffix string            // a regular expression that is appended to the path of an Ingress

	// needs is set for access control. It names a credential, such as apiKey or officeAddress (an allowed client IP). A request without
	// that credential must not reach a backend.
	needs proof
	// hidesCredential is set if that credential must not be passed on to any backend.
	hidesCredential bool
	// providesUser is set if the feature replaces the client's X-User header with the authenticated user.
	providesUser bool
	// overridesUser is set if the author of the route chooses the value of X-User, so the value is not authenticated.
	overridesUser bool
	// rewrite returns the path that the backend receives, given the part of the client's path after the route's prefix.
	rewrite func(rest string) string
	// keepsExemptions is set for a rewrite that only strips the prefix. If a policy exempts a path such as /shop/healthz from its checks, the
	// path must stay exempt despite this rewrite.
	keepsExemptions bool
	// divertsTo is another path of the host to which the feature may reroute the request.
	divertsTo string
	// mayRespond is set if the gateway may respond by itself, even though the request has passed all checks.
	mayRespond bool

	needsPrefix bool // it cannot be used with the path "/"
	onlyHTTP    bool // it cannot be used with gRPC
	often       bool // it is chosen three times as often as other features
}

type features []*feature

func (all features) any(is func(*feature) bool) bool { return slices.ContainsFunc(all, is) }
func (all features) has(f *feature) bool             { return slices.Contains(all, f) }

func (f *feature) authenticates() bool { return strings.HasPrefix(f.block, "authenticate:") }
func providesUser(f *feature) bool     { return f.providesUser }

func (f *feature) clashes(other *feature) bool {
	for name := range f.annotations {
		if other.annotations[name] != "" {
			return true
		}
	}
	haveSameStart := func(separator, a, b string) bool {
		return a != "" && strings.Split(a, separator)[0] == strings.Split(b, separator)[0]
	}
	choosesTarget := func(f *feature) bool { return f.rewrite != nil || f == redirectRule }
	sameFilterType := haveSameStart(",", f.ruleFilter, other.ruleFilter) // compares a start such as "{type: URLRewrite"
	sameBlockName := haveSameStart(":", f.block, other.block)            // compares a start such as "authenticate"
	bothChooseTarget := choosesTarget(f) && choosesTarget(other)
	return f == other || sameFilterType || sameBlockName || bothChooseTarget
}

const (
	// officeRanges is an allow-list with several entries, to exercise the proxy's search. The allowed test clients are in 127.1.0.0/16.
	officeRanges = "10.0.0.0/8, 127.0.9.0/24, 127.1.0.0/16, 127.3.0.0/16, 192.0.2.0/24"
	quotaSize    = 2   // the requests per month that quotaFeature allows
	fixedStatus  = 203 // identifies a fixed response from the policy block "respond"
	movedPath    = "/moved"
	movePlugin   = `return { access = function(r) r:set_path("` + movedPath + `") end }`

	// sensitiveHeaderVariables names the headers with identities and credentials, as nginx variables. Some features copy them into other
	// headers, to test that the gateway has removed these headers before a route's own filters can read them.
	sensitiveHeaderVariables = "$http_x_user $http_remote_user $http_x_api_key $http_authorization $http_cookie"
	authURL                  = "http://auth.$NAMESPACE.svc/one/$LEVEL"
)

func toOnePath(string) string        { return rewrittenPath }
func stripPrefix(rest string) string { return "/" + strings.TrimPrefix(rest, "/") }

// stripSegment drops the prefix and one more segment, as is common for a language code: /en/admin becomes /admin.
func stripSegment(rest string) string {
	_, afterSegment, _ := strings.Cut(strings.TrimPrefix(rest, "/"), "/")
	return "/" + afterSegment
}

func snippet(text string) map[string]string { return pairs("configuration-snippet", text) }

// These features have their own variables, because the oracle must recognize them.
var (
	forwardUser       = &feature{name: "forward", block: "forward: {X-User: sub}", providesUser: true}
	quotaFeature      = &feature{name: "quota", block: "limits: [{requests: 2, per: month}]", often: true}
	cacheFeature      = &feature{name: "cache", block: "cache: {ttl: 1h}", often: true}
	setPath           = &feature{name: "plugin with set_path", block: "plugins: [{name: move}]", mayRespond: true}
	globalAuth        = &feature{name: "globalAuth", needs: globalSession}
	satisfyAnyFeature = &feature{name: "satisfy any", annotations: pairs("satisfy", "any")}
	// The next three authentication methods deliberately share a credential with the backend or with other hosts.
	forwardPassword = &feature{name: "basic with forwardPassword", needs: password,
		block: "authenticate: [{basic: {secret: staff, forwardPassword: true}}]"}
	forwardToken = &feature{name: "oidc with forwardTokens", needs: loginCookie,
		block: `authenticate: [{oidc: {issuer: "http://id.$NAMESPACE.svc", secret: sso, forwardTokens: {accessToken: X-Access-Token}}}]`}
	domainLogin = &feature{name: "oidc with cookieDomain", needs: loginCookie,
		block: `authenticate: [{oidc: {issuer: "http://id.$NAMESPACE.svc", secret: sso, cookieDomain: $DOMAIN}}]`}
	// The annotations of canaryFeature go on a second Ingress.
	canaryFeature = &feature{name: "canary", annotations: pairs("canary", "true", "canary-by-header", "X-Beta")}
	foreignAuth   = &feature{name: "auth-url of another namespace", needs: routeSession,
		annotations: pairs("auth-url", "http://auth.$NEIGHBOUR.svc/one/$LEVEL")}
	redirectRule = &feature{name: "RequestRedirect", mayRespond: true, onlyHTTP: true,
		ruleFilter: "{type: RequestRedirect, requestRedirect: {hostname: new.test}}"}
)

// policyChecks lists the policy blocks that can refuse a request. Every generated policy has at least one.
var policyChecks = features{
	quotaFeature, forwardPassword, forwardToken, domainLogin,
	{name: "clients", needs: officeAddress, block: "clients: {allow: [" + officeRanges + "]}"},
	{name: "maintenance", needs: officeAddress, block: "maintenance: {bypass: [" + officeRanges + "]}"},
	{name: "allow", needs: officeAddress, block: "allow: [{clients: [" + officeRanges + "]}]"},
	{name: "plugin", needs: passphrase, block: "plugins: [{name: pass, config: {word: right}}]"},
	{name: "apiKey", needs: apiKey, hidesCredential: true, often: true, block: "authenticate: [{apiKey: {secret: keys}}]"},
	{name: "basic", needs: password, hidesCredential: true, block: "authenticate: [{basic: {secret: staff}}]"},
	{name: "jwt", needs: webToken, block: "authenticate: [{jwt: {issuer: app, audiences: [shop], secret: issuer, from: X-Token}}]"},
	{name: "hmac", needs: signature, block: "authenticate: [{hmac: {secret: hook, style: github}}]"},
	{name: "external", needs: policySession, block: `authenticate: [{external: {url: "http://auth.$NAMESPACE.svc/two/$LEVEL"}}]`},
	{name: "oidc", needs: loginCookie, often: true, block: `authenticate: [{oidc: {issuer: "http://id.$NAMESPACE.svc", secret: sso}}]`},
}

var policyExtras = features{
	cacheFeature, setPath,
	{name: "respond", block: "respond: {status: 203, body: private}", mayRespond: true},
	{name: "breaker", block: "breaker: {minRequests: 1000}", often: true},
	{name: "concurrent limit", block: "limits: [{concurrent: 1000}]", often: true},
	{name: "compress", block: "compress: true", often: true},
	{name: "proxy", block: "proxy: {idleTimeout: 5m}", often: true},
	{name: "pages", block: "pages: {configMap: pages}", often: true},
}

var ingressFeatures = features{
	satisfyAnyFeature, canaryFeature, foreignAuth,
	{name: "allow-list", needs: officeAddress, annotations: pairs("allowlist-source-range", officeRanges)},
	{name: "password", needs: password, annotations: pairs("auth-type", "basic", "auth-secret", "staff")},
	{name: "auth-url", needs: routeSession, providesUser: true, often: true,
		annotations: pairs("auth-url", authURL, "auth-response-headers", "X-User")},
	{name: "auth-url with variables", needs: routeSession,
		annotations: pairs("auth-url", authURL+"?user=$http_x_user", "auth-snippet", `proxy_set_header X-Seen "`+sensitiveHeaderVariables+`";`)},

	{name: "rewrite-target to one path", rewrite: toOnePath, often: true, annotations: pairs("rewrite-target", rewrittenPath)},
	{name: "rewrite-target that strips the prefix", rewrite: stripPrefix, keepsExemptions: true, needsPrefix: true,
		pathRegexSuffix: "(/|$)(.*)", annotations: pairs("rewrite-target", "/$2")},
	{name: "rewrite-target that strips a segment", rewrite: stripSegment, needsPrefix: true,
		pathRegexSuffix: "/[^/]*/?(.*)", annotations: pairs("rewrite-target", "/$1")},
	{name: "rewrite in a snippet", rewrite: toOnePath, mayRespond: true, annotations: snippet("rewrite ^ " + rewrittenPath + " break;")},
	{name: "headgate.io/rewrites", rewrite: toOnePath, mayRespond: true, annotations: pairs("headgate.io/rewrites", "^/.* "+rewrittenPath)},

	{name: "variables in request-headers", often: true,
		annotations: pairs("headgate.io/request-headers", "X-Seen: "+sensitiveHeaderVariables)},
	{name: "variables in a snippet", annotations: snippet(`set $seen "` + sensitiveHeaderVariables + `"; proxy_set_header X-Saved $seen;`)},
	{name: "variables in input headers", annotations: snippet(`more_set_input_headers "X-Early: ` + sensitiveHeaderVariables + `";`)},
	{name: "X-User copied by a snippet", overridesUser: true, annotations: snippet("proxy_set_header X-User $http_x_user;")},
	{name: "X-User set by an Ingress", overridesUser: true, annotations: pairs("headgate.io/request-headers", "X-User: "+forgedByTenant)},

	{name: "error pages", annotations: pairs("custom-http-errors", "401,403,404,429,503", "default-backend", "pages")},
	{name: "error pages of the application", often: true,
		annotations: pairs("custom-http-errors", "401,403,404,429,503", "default-backend", "app")},
	{name: "error_page that tries again", often: true, annotations: snippet("error_page 401 403 429 = $uri;")},
	{name: "error_page on an exempt path", divertsTo: "/shop/healthz", annotations: snippet("error_page 401 403 429 = /shop/healthz;")},
	{name: "error_page on a checked path", divertsTo: "/shop/admin",
		annotations: snippet("proxy_intercept_errors on; error_page 404 = /shop/admin;")},

	{name: "mirror-target", often: true, annotations: pairs("mirror-target", "http://mirror.$NAMESPACE.svc")},
	{name: "enable-cors", annotations: pairs("enable-cors", "true")},
	{name: "temporal-redirect", mayRespond: true, annotations: pairs("temporal-redirect", "https://new.test")},
	{name: "limit-rps", annotations: pairs("limit-rps", "100000")},
	{name: "ModSecurity", onlyHTTP: true, annotations: pairs("enable-modsecurity", "true")},
	{name: "a new trace", annotations: pairs("opentelemetry-trust-incoming-span", "false")},
	{name: "proxy-cookie-path", annotations: pairs("proxy-cookie-path", "/ /app/")},
	{name: "connection-proxy-header", annotations: pairs("connection-proxy-header", "keep-alive")},
	{name: "custom-headers", annotations: pairs("custom-headers", "headers")},
}

var ruleFeatures = features{
	redirectRule,
	{name: "ExternalAuth", needs: routeSession, providesUser: true, onlyHTTP: true, often: true,
		ruleFilter: `{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: auth, port: 80}, http: {path: /one/$LEVEL,
      allowedHeaders: [Cookie, X-Request-ID, X-Api-Key, X-User, Remote-User], allowedResponseHeaders: [X-User]}}}`},
	{name: "URLRewrite to one path", rewrite: toOnePath, onlyHTTP: true, often: true,
		ruleFilter: "{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: " + rewrittenPath + "}}}"},
	{name: "URLRewrite that strips the prefix", rewrite: stripPrefix, keepsExemptions: true, onlyHTTP: true,
		ruleFilter: "{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}"},
	{name: "X-User set by a route", overridesUser: true,
		ruleFilter: "{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: X-User, value: " + forgedByTenant + "}]}}"},
	{name: "headers added by a route",
		ruleFilter: "{type: RequestHeaderModifier, requestHeaderModifier: {add: [{name: Cookie, value: a=b}, {name: Remote-User, value: x}]}}"},
	{name: "ResponseHeaderModifier", ruleFilter: "{type: ResponseHeaderModifier, responseHeaderModifier: {set: [{name: X-Team, value: a}]}}"},
	{name: "RequestMirror", often: true, ruleFilter: "{type: RequestMirror, requestMirror: {backendRef: {name: mirror, port: 80}}}"},
	{name: "CORS filter", onlyHTTP: true, ruleFilter: `{type: CORS, cors: {allowOrigins: ["https://elsewhere.test"]}}`},
	{name: "retry", onlyHTTP: true, often: true, ruleField: "retry: {codes: [404], attempts: 1}"},
}

func allFeatures() features {
	return slices.Concat(features{forwardUser}, policyChecks, policyExtras, ingressFeatures, ruleFeatures)
}

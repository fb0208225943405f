package main

import (
	"context"
	"fmt"
	"slices"
)

type stringMap = map[string]string

// feature is a headgate feature whose CPU cost the benchmark measures, such as CORS. It holds the annotations or the policy that
// enable the feature, and optionally the equivalent directives for a hand-configured ("static") nginx.
type feature struct {
	key, title  string
	annotations stringMap
	canary      bool // the annotations go on a second Ingress
	tls         bool // the clients use HTTPS with a client certificate
	config      []string
	// makesSubrequest is set if each request causes a second backend request, as with mirroring or external authentication.
	makesSubrequest bool
	nginx           directives
	// budget is the highest acceptable ratio of CPU time to the baseline, such as static nginx. 0 means no target.
	budget float64

	// policy is the spec of an EdgePolicy in JSON, and objects holds the objects that it references.
	policy  string
	objects []object
	plugin  string
	// headers are sent with each request, as "Name: value". changedHeaders names other headers that the policy adds or changes.
	// The check that both proxies do the same work ignores both lists.
	headers, changedHeaders []string
	// providerDown is set if the policy's identity provider is unreachable on purpose, so that headgate is expected to report a problem.
	providerDown bool
}

// hasDirectives reports whether the feature is compared with static nginx.
func (f feature) hasDirectives() bool { return f.nginx != directives{} }

const (
	// passwordFile has the user "bench" with the password "password".
	passwordFile = "bench:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=\n"
	// secondService is the URL of the Service that receives authentication requests and mirrored requests.
	secondService = "http://s1.default.svc"
	// modSecurityModule is the path at which Debian installs the module.
	modSecurityModule = "/usr/lib/nginx/modules/ngx_http_modsecurity_module.so"
)

// corsDirectives is the nginx equivalent of the annotation enable-cors. A map in the http block sets $allowed_origin.
const corsDirectives = `if ($request_method = OPTIONS) { return 204; }
        add_header Vary Origin always;
        add_header Access-Control-Allow-Origin $allowed_origin always;
        add_header Access-Control-Allow-Credentials true always;
        add_header Access-Control-Allow-Methods "GET, PUT, POST, DELETE, PATCH, OPTIONS" always;
        add_header Access-Control-Allow-Headers "DNT,Keep-Alive,User-Agent,X-Requested-With,` +
	`If-Modified-Since,Cache-Control,Content-Type,Range,Authorization" always;
        add_header Access-Control-Max-Age 1728000 always;`

// authLocation is the nginx equivalent of the annotation auth-url. %s takes extra directives. nginx can reuse the connections to the auth
// server, because that server's responses have no body. $kept_request_id is the client's X-Request-ID, or a new ID if there is none.
const authLocation = `location = /ask {
        internal;
        proxy_pass_request_body off;
        proxy_set_header Content-Length "";
        proxy_set_header Connection "";
        proxy_set_header Host s1.default.svc;
        proxy_set_header X-Request-ID $kept_request_id;
        proxy_set_header X-Sent-From nginx-ingress-controller;
        proxy_set_header X-Original-URL $scheme://$http_host$request_uri;
        proxy_set_header X-Original-URI $request_uri;
        proxy_set_header X-Original-Method $request_method;
        proxy_set_header X-Auth-Request-Redirect $request_uri;
        proxy_set_header X-Scheme $scheme;
        proxy_set_header X-Real-IP $remote_addr;
        proxy_set_header X-Forwarded-For $remote_addr;
        proxy_set_header X-Forwarded-Host $http_host;
        proxy_pass http://s1/auth;
        %s
    }`

// features returns the features that annotations or headgate.yaml enable. They refer to objects that the benchmark creates: the
// Services s0 (the usual backend) and s1, the ConfigMap "headers", and the Secrets "users" and "tls".
func features() []feature {
	list := []feature{
		{key: "none", title: "control: no annotation"},
		{
			key: "tracing", title: "tracing, 1 % sampled",
			config: []string{fmt.Sprintf("tracing: {endpoint: 'http://127.0.0.1:%d', share: 1%%}", backendPort)},
		},
		{
			key: "redirect", title: "permanent-redirect (no backend is asked)",
			annotations: stringMap{"permanent-redirect": "https://new.test$request_uri"},
		},
		{
			key: "cors", title: "CORS with a list of origins",
			annotations: stringMap{"enable-cors": "true", "cors-allow-origin": "https://app.test"},
			nginx:       directives{http: "map $http_origin $allowed_origin { https://app.test $http_origin; }", location: corsDirectives},
		},
		{
			key: "headers", title: "custom-headers, two", annotations: stringMap{"custom-headers": "headers"},
			nginx: directives{location: "add_header X-Frame-Options DENY always; add_header Referrer-Policy no-referrer always;"},
		},
		{
			key: "prefix", title: "rewrite-target and x-forwarded-prefix",
			annotations: stringMap{"rewrite-target": "/app", "x-forwarded-prefix": "/shop"},
			nginx:       directives{location: `rewrite "(?i)/" /app break;`, header: "X-Forwarded-Prefix /shop"},
		},
		{key: "cookies", title: "proxy-cookie-path, responses without cookies", annotations: stringMap{"proxy-cookie-path": "/ /shop/"}},
		{
			key: "errors", title: "custom-http-errors and default-backend, no errors",
			annotations: stringMap{"custom-http-errors": "404", "default-backend": "s1"},
		},
		{
			key: "basic_auth", title: "basic authentication", annotations: stringMap{"auth-type": "basic", "auth-secret": "users"}, budget: 1.10,
			nginx: directives{location: "auth_basic bench; auth_basic_user_file users;", header: `Authorization ""`},
		},
		{
			key: "auth_url", title: "auth-url, asked for each request", annotations: stringMap{"auth-url": secondService + "/auth"},
			makesSubrequest: true, budget: 1.70,
			nginx: directives{server: fmt.Sprintf(authLocation, ""), location: "auth_request /ask;"},
		},
		{
			key: "auth_cached", title: "auth-url, cached",
			annotations: stringMap{"auth-url": secondService + "/auth", "auth-cache-key": "$http_authorization"}, budget: 1.10,
			nginx: directives{
				http: "proxy_cache_path cache keys_zone=verdicts:1m;", location: "auth_request /ask;",
				server: fmt.Sprintf(authLocation,
					"proxy_buffering on; proxy_cache verdicts; proxy_cache_key $http_authorization; proxy_cache_valid 200 5m;"),
			},
		},
		{
			key: "limit_rps", title: "limit-rps, not reached", annotations: stringMap{"limit-rps": "1000000"},
			nginx: directives{
				http: "limit_req_zone $binary_remote_addr zone=clients:1m rate=1000000r/s;", location: "limit_req zone=clients burst=5000000 nodelay;",
			},
		},
		{key: "limit_connections", title: "limit-connections, not reached", annotations: stringMap{"limit-connections": "10000"}},
		{
			key: "canary", title: "canary with half of the requests", annotations: stringMap{"canary": "true", "canary-weight": "50"}, canary: true,
			nginx: directives{http: "split_clients $kept_request_id $chosen { 50% s1; * s0; }", upstreamName: "$chosen"},
		},
		{
			key: "mirror", title: "mirror-target", annotations: stringMap{"mirror-target": secondService + "$request_uri"},
			makesSubrequest: true, budget: 1.10,
			nginx: directives{server: "location = /copy { internal; proxy_pass http://s1$request_uri; }", location: "mirror /copy;"},
		},
		{
			key: "auth_tls", title: "client certificates, HTTP/2 over kept connections", annotations: stringMap{"auth-tls-secret": "tls"}, tls: true,
		},
	}
	if exists(modSecurityModule) {
		list = append(list, feature{
			key: "modsecurity", title: "ModSecurity with the core rules",
			annotations: stringMap{"enable-modsecurity": "true", "enable-owasp-core-rules": "true"},
		})
	}
	return list
}

// siteWith returns a workload with the feature, which may be nil. The request headers are the same for all features.
func siteWith(f *feature) site {
	return siteWithHeaders(f, "Origin: https://app.test", "Authorization: Basic YmVuY2g6cGFzc3dvcmQ=") // bench:password
}

func directiveRows() (rows []row) {
	for _, f := range features() {
		if f.hasDirectives() {
			rows = append(rows, row{
				key: f.key + "_nginx", title: f.title, site: siteWith(&f), base: startStaticNginx, candidate: startHeadgate,
				load: keepAliveLoad(), budget: f.budget,
			})
		}
	}
	return rows
}

// If headgate rejected an annotation, its feature would seem to cost nothing. The benchmark therefore fails if headgate reports a problem.
func featureRows(identity *tlsIdentity) (rows []row) {
	for _, f := range features() {
		// Both proxies of a row get the same site, which has no feature. The candidate adds the feature to its own copy when it starts.
		r := row{key: f.key, title: f.title, site: siteWith(nil), base: startHeadgate, load: keepAliveLoad(), quick: true}
		r.candidate = func(ctx context.Context, target side) (runningProxy, error) {
			target.site.feature = &f
			return startHeadgate(ctx, target)
		}
		if f.tls {
			r.site.tls = identity
			r.load = http2Load() // wrk, the load generator for HTTP/1.1, cannot present a client certificate
		}
		if f.key == "tracing" { // This is the only feature with a target in this table: it may cost 2 %.
			r.budget = 1.02
		}
		rows = append(rows, r)
	}
	return rows
}

// startWithUnusedFeatures starts headgate with an extra hostname for each feature that has nginx directives.
// Those hostnames get no requests, so the result shows whether features slow down unrelated routes.
func startWithUnusedFeatures(ctx context.Context, target side) (runningProxy, error) {
	target.site.upstreamCount = 2 // some features need the second Service, s1
	target.site.unusedFeatures = slices.DeleteFunc(features(), func(f feature) bool { return !f.hasDirectives() })
	return startHeadgate(ctx, target)
}

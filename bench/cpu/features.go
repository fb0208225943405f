package main

import (
	"context"
	"fmt"

	"headgate/bench/stage"
)

// feature is a set of annotations whose cost is measured against the same headgate without them.
type feature struct {
	key, what   string
	annotations map[string]string
	// canary puts the annotations on a second Ingress.
	canary, tls bool
	// config are further lines of headgate.yaml.
	config []string
}

const (
	// The user "bench" with the password "password". Both sides of each feature get the same request headers.
	passwordFile   = "bench:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g=\n" //nolint:gosec // of the benchmark
	featureHeaders = `Origin = "https://app.test", Authorization = "Basic YmVuY2g6cGFzc3dvcmQ="`
	secondService  = "http://s1.default.svc"
	// modSecurityModule is where Debian installs it.
	modSecurityModule = "/usr/lib/nginx/modules/ngx_http_modsecurity_module.so"
)

func features() []feature {
	type set = map[string]string
	list := []feature{
		{key: "none", what: "control: no annotation"},
		{key: "tracing", what: "tracing, 1 % sampled", config: []string{fmt.Sprintf("tracing: {endpoint: 'http://127.0.0.1:%d', share: 1%%}", backendPort)}},
		{key: "redirect", what: "permanent-redirect (no backend is asked)", annotations: set{"permanent-redirect": "https://new.test$request_uri"}},
		{key: "cors", what: "CORS with a list of origins", annotations: set{"enable-cors": "true", "cors-allow-origin": "https://app.test"}},
		{key: "headers", what: "custom-headers, two", annotations: set{"custom-headers": "headers"}},
		{key: "prefix", what: "rewrite-target and x-forwarded-prefix", annotations: set{"rewrite-target": "/app", "x-forwarded-prefix": "/shop"}},
		{key: "cookies", what: "proxy-cookie-path, responses without cookies", annotations: set{"proxy-cookie-path": "/ /shop/"}},
		{key: "errors", what: "custom-http-errors and default-backend, no errors", annotations: set{"custom-http-errors": "404", "default-backend": "s1"}},
		{key: "basic_auth", what: "basic authentication", annotations: set{"auth-type": "basic", "auth-secret": "users"}},
		{key: "auth_url", what: "auth-url, asked for each request", annotations: set{"auth-url": secondService + "/"}},
		{key: "auth_cached", what: "auth-url, cached", annotations: set{"auth-url": secondService + "/", "auth-cache-key": "$http_authorization"}},
		{key: "limit_rps", what: "limit-rps, not reached", annotations: set{"limit-rps": "1000000"}},
		{key: "limit_connections", what: "limit-connections, not reached", annotations: set{"limit-connections": "10000"}},
		{key: "canary", what: "canary with half of the requests", annotations: set{"canary": "true", "canary-weight": "50"}, canary: true},
		{key: "mirror", what: "mirror-target", annotations: set{"mirror-target": secondService + "$request_uri"}},
		{key: "auth_tls", what: "client certificates, HTTP/2 over kept connections", annotations: set{"auth-tls-secret": "tls"}, tls: true},
	}
	if exists(modSecurityModule) {
		list = append(list, feature{
			key: "modsecurity", what: "ModSecurity with the core rules", annotations: set{"enable-modsecurity": "true", "enable-owasp-core-rules": "true"},
		})
	}
	return list
}

// featureScenarios are the rows of the table with -features. A gateway that reports a problem does not start, so the annotations are in effect.
func featureScenarios() ([]scenario, error) {
	id, err := newIdentity(site{}.host(0))
	if err != nil {
		return nil, err
	}
	var list []scenario
	for _, f := range features() {
		without := site{hosts: 1, upstreams: 2, peers: 1, headers: featureHeaders}
		clients := requests
		if f.tls {
			without.tls, clients = id, http2Requests // wrk has no client certificates
		}
		with := func(ctx context.Context, s *stage.Stage, a side) (worker, error) {
			a.site.feature = &f
			return headgatePackaged(ctx, s, a)
		}
		list = append(list, scenario{f.key, f.what, without, headgatePackaged, with, clients})
	}
	return list, nil
}

// apply annotates the Ingress of a site's first host, and returns the further objects that features need.
func (f *feature) apply(s site, ingress object) []object {
	more := []object{
		{"apiVersion": "v1", "kind": "ConfigMap", "metadata": meta("headers"), "data": object{"X-Frame-Options": "DENY", "Referrer-Policy": "no-referrer"}},
		{"apiVersion": "v1", "kind": "Secret", "metadata": meta("users"), "type": "Opaque", "data": object{"auth": []byte(passwordFile)}},
	}
	if f.canary {
		ingress = s.ingress(0, 1)
		ingress["metadata"] = meta("canary")
		more = append(more, ingress)
	}
	annotations := object{}
	for name, value := range f.annotations {
		annotations["nginx.ingress.kubernetes.io/"+name] = value
	}
	ingress["metadata"].(object)["annotations"] = annotations
	return more
}

package policy_test

import (
	"net"
	"regexp"
	"slices"
	"testing"

	"headgate/test/kit/httpclient"
)

// The policies of a Gateway run before the policies and filters of its routes. A request that the Gateway rejects must therefore never
// reach a route's authentication server. In this file, an expected result is a status or the name of the backend that responded.
func TestAGatewayChecksBeforeItsRoutes(t *testing.T) {
	t.Parallel()
	s := newGuardedSite(t, shared)
	auth := s.recordingBackend("auth")
	s.policy("gateway", requireKeys+", allow: [{methods: [GET]}]")
	s.policy("server", `authenticate: [{external: {url: "`+s.serviceURL("auth")+`"}}]`)
	s.policy("closed", "maintenance: {}")
	s.gateway("gateway")
	s.route("all", "", rule("/server", "server"), rule("/closed", "closed"), rule("/again", "server", "gateway"),
		ruleWithFilter("/filter", "{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: auth, port: 80}, http: {}}}"))

	for path, admitted := range map[string]string{"/filter": "web", "/server": "web", "/again": "web", "/closed": "503"} {
		url := "http://" + s.routeHost + path
		s.await(get(url+"/refused"), "401")
		s.expect(posting(url+"/refused", withAPIKey("bob")), "403")
		s.expect(get(url, withAPIKey("bob")), admitted)
	}
	s.neverRecorded(auth, "refused", apiKeyOf("bob"))
}

// The host's configuration imposes API keys on /keys and a quota on /quota. No annotation or nginx snippet may bypass them.
func TestARouteCannotLiftTheChecksOfTheConfiguration(t *testing.T) {
	t.Parallel()
	d := newDaemon(t, "policies: [{use: platform/keys, namespaces: [test-*]}, {use: platform/quota, namespaces: [test-*]}]")
	s := d.site(t)
	s.apply("platform", `{kind: Secret, metadata: {namespace: platform, name: keys}, stringData: {bob: `+apiKeyOf("bob")+`}}
---
{kind: EdgePolicy, metadata: {namespace: platform, name: keys}, spec: {`+requireKeys+`, except: [{path: /quota}]}}
---
{kind: EdgePolicy, metadata: {namespace: platform, name: quota},
 spec: {limits: [{requests: 2, per: month}], except: [{path: /keys}]}}`)
	s.recordingBackend("web")
	side := s.recordingBackend("side")
	// The arguments are the name, the path, the policies and annotation pairs.
	s.ingress("server", "/keys/server", "", "auth-url", s.serviceURL("side"))
	s.ingress("inject", "/keys/inject", "", "configuration-snippet", `more_set_input_headers "X-Api-Key: `+apiKeyOf("bob")+`";`)
	s.ingress("page", "/keys/page", "", "custom-http-errors", "401,404", "default-backend", "side",
		"configuration-snippet", "if ($arg_early) { return 404; }")
	s.ingress("retry", "/quota/retry", "", "configuration-snippet", "error_page 429 = $uri;")
	s.ingress("skip", "/quota/skip", "", "configuration-snippet", "error_page 418 = $uri; if ($arg_skip) { return 418; }")
	s.ingress("once", "/quota/once", "", "configuration-snippet", "proxy_intercept_errors on; error_page 404 = /quota/once;")
	s.policy("closed", "maintenance: {}")
	s.gateway("closed")
	s.route("all", "", rule("/"))
	d.Start()

	s.await(get("/keys/page/missing", withAPIKey("bob")), "side")
	s.expect(get("/keys/page?early=1", withAPIKey("bob")), "side")
	s.expect(get("/keys/server", withAPIKey("bob")), "web")
	for _, url := range []string{"/keys/server", "/keys/inject", "/keys/page", "/keys/page?early=1", "http://" + s.routeHost + "/keys"} {
		s.expect(get(url, "X-Client: stranger"), "401")
	}
	s.neverRecorded(side, "stranger")

	// Each request counts exactly once, whether or not an error page routes it again.
	for client, url := range map[string]string{
		"127.0.0.2": "/quota/retry", "127.0.0.3": "/quota/skip?skip=1", "127.0.0.4": "/quota/once/missing",
	} {
		for _, want := range []string{"web", "web", "429", "429"} {
			s.expect(httpclient.Request{URL: url, From: client}, want)
		}
	}
}

// Each level calls the authentication server with its own path, so the recorded paths show the order: Gateway, ListenerSet, route.
func TestAListenerSetChecksBetweenItsGatewayAndItsRoutes(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	auth := s.recordingBackend("auth")
	for _, owner := range []string{"gateway", "set", "route"} {
		s.policy(owner, `authenticate: [{external: {url: "`+s.serviceURL("auth")+"/of-"+owner+`"}}]`)
	}
	// Within one level, "allow" runs after "authenticate". It must still run before the next level authenticates, so a POST stops here.
	s.policy("read-only", "allow: [{methods: [GET]}]")
	_, port, _ := net.SplitHostPort(s.HTTP)
	s.apply("listeners", `{kind: Gateway, metadata: {name: edge, annotations: {headgate.io/policies: gateway}},
 spec: {gatewayClassName: headgate, allowedListeners: {namespaces: {from: Same}},
 listeners: [{name: http, protocol: HTTP, port: `+port+`, hostname: `+s.routeHost+`}]}}
---
{kind: ListenerSet, metadata: {name: set, annotations: {headgate.io/policies: "set, read-only"}},
 spec: {parentRef: {name: edge}, listeners: [{name: http, protocol: HTTP, port: `+port+`, hostname: $HOST}]}}
---
{kind: HTTPRoute, metadata: {name: all, annotations: {headgate.io/policies: route}},
 spec: {parentRefs: [{kind: ListenerSet, name: set}], rules: [`+rule("/")+`]}}`)
	s.await(get("/"), "web")

	before := len(recorded(auth))
	s.expect(get("/"), "web")
	s.expect(posting("/"), "403")
	asked := regexp.MustCompile(`/of-\w+`).FindAllString(recorded(auth)[before:], -1)
	if want := []string{"/of-gateway", "/of-set", "/of-route", "/of-gateway", "/of-set"}; !slices.Equal(asked, want) {
		t.Errorf("the authentication server got %q, want %q", asked, want)
	}
}

package gateway_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"headgate/test/kit/httpclient"
	"headgate/test/kit/testcert"
)

const challengePrefix = "/.well-known/acme-challenge/"

// applySolverIngress applies the temporary Ingress that cert-manager creates to solve an ACME HTTP-01 challenge. The Ingress routes
// the challenge's path to an echo backend that is named after the token.
func (s *site) applySolverIngress(host, token string) {
	s.t.Helper()
	s.startEchoBackends(token)
	s.apply("solver", fmt.Sprintf(`{apiVersion: networking.k8s.io/v1, kind: Ingress,
	    metadata: {name: cm-acme-http-solver, creationTimestamp: "2026-03-01T00:00:00Z",
  labels: {acme.cert-manager.io/http01-solver: "true"},
      annotations: {nginx.ingress.kubernetes.io/whitelist-source-range: "0.0.0.0/0,::/0"}},
  spec: {ingressClassName: headgate, rules: [{host: %s, http: {paths: [
      {path: %s, pathType: Exact, backend: {service: {name: %s, port: {number: 80}}}}]}}]}}`,
		host, challengePrefix+token, token))
}

// An older HTTPRoute owns the hostname, and requires authentication for all paths except /open. A solver Ingress must still get its exact
// path over HTTP, but only if it is in the namespace of the Gateway (edge) or of the route (shop).
//
// The test runs twice: with the Gateway on the host's own addresses, and on a virtual IP (VIP).
func TestACMESolverIsServedOnHostOfHTTPRoute(t *testing.T) {
	t.Parallel()
	for _, variant := range []string{"the hosts' addresses", "a VIP"} {
		t.Run(variant, func(t *testing.T) {
			edge := newSite(t)
			shop := newSite(t)
			stranger := newSite(t)
			host := edge.namespace + ".solver.test"
			specAddresses := "{value: $ADDRESS}"
			if variant != "a VIP" {
				// A Gateway without spec.addresses is served on the host's own address.
				edge.address, specAddresses = hostAddress, ""
			}
			edge.applyTLSSecret("cert", testcert.Issue(nil, "listener", host))
			edge.apply("gateway", fmt.Sprintf(`{kind: Gateway, metadata: {name: edge},
			    spec: {gatewayClassName: headgate, addresses: [%s], listeners: [
  {name: http, port: 80, protocol: HTTP, hostname: %s, %s},
      {name: https, port: 443, protocol: HTTPS, hostname: %[2]s, %[3]s, tls: {certificateRefs: [{name: cert}]}}]}}`,
				specAddresses, host, "allowedRoutes: {namespaces: {from: All}}"))
			shop.startEchoBackends("web")
			shop.startBackend("auth", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) }))
			shop.apply("route", `{kind: HTTPRoute, metadata: {name: web, creationTimestamp: "2026-01-01T00:00:00Z"},
			    spec: {parentRefs: [{name: edge, namespace: `+edge.namespace+`}],
  rules: [`+ruleWithFilters("/", "{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: auth, port: 80}, http: {}}}")+
				`, `+ruleWithFilters("/open")+`]}}`)
			// Each namespace gets a solver. Its token, which is also the name of its backend, says whether that namespace holds the Gateway, the
			// route, or neither.
			edge.applySolverIngress(host, "gateway")
			shop.applySolverIngress(host, "route")
			stranger.applySolverIngress(host, "stranger")

			challengeURL := host + challengePrefix
			edge.awaitResults(challengeURL+"gateway -> gateway", challengeURL+"route -> route", challengeURL+"stranger -> 401",
				challengeURL+"other -> 401", challengeURL+"route/x -> 401", challengeURL+" -> 401",
				challengeURL+"route/../../../admin -> 401", host+"/ -> 401", host+"/open -> web")
			edge.awaitWithCertificate(httpclient.Request{URL: "https://" + host + "/open"}, "web", "listener")
			// Over HTTPS, the challenge's path stays with the HTTPRoute.
			edge.expectResponse(httpclient.Request{URL: "https://" + challengeURL + "route"}, "401")
			if out := edge.Output("explain", "http://"+challengeURL+"route"); !strings.Contains(out, shop.namespace+"/cm-acme-http-solver") {
				t.Error(out)
			}

			shop.Remove(shop.namespace + "-solver.yaml")
			edge.awaitResults(challengeURL+"route -> 401", challengeURL+"gateway -> gateway", host+"/open -> web")
		})
	}
}

// A solver for one name below a wildcard listener gets only its challenge path. All other requests stay with the HTTPRoutes.
func TestACMESolverTakesOnlyItsPathFromWildcardListener(t *testing.T) {
	t.Parallel()
	s := newSite(t).withAddress(hostAddress)
	domain := s.namespace + ".wide.test"
	s.startEchoBackends("web")
	s.applyTLSSecret("cert", testcert.Issue(nil, "listener", "*."+domain))
	s.apply("gateway", fmt.Sprintf(`{kind: Gateway, metadata: {name: edge}, spec: {gatewayClassName: headgate,
	    listeners: [{name: http, port: 80, protocol: HTTP, hostname: %q},
  {name: https, port: 443, protocol: HTTPS, hostname: %[1]q, tls: {certificateRefs: [{name: cert}]}}]}}`, "*."+domain))
	s.apply("routes", `{kind: HTTPRoute, metadata: {name: to-https}, spec: {parentRefs: [{name: edge, sectionName: http}],
  rules: [{filters: [{type: RequestRedirect, requestRedirect: {scheme: https, statusCode: 308}}]}]}}
---
{kind: HTTPRoute, metadata: {name: web}, spec: {parentRefs: [{name: edge, sectionName: https}], rules: [`+ruleWithFilters("/")+`]}}`)
	s.applySolverIngress("shop."+domain, "token")
	s.awaitResults("shop."+domain+challengePrefix+"token -> token", "shop."+domain+"/ -> 308", "blog."+domain+challengePrefix+"token -> 308")
	s.awaitWithCertificate(httpclient.Request{URL: "https://shop." + domain + "/"}, "web", "listener")
}

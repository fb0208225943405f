package protection_test

import (
	"fmt"
	"net"
	"net/http"
	"testing"

	"headgate/test/kit/backend"
	"headgate/test/kit/product"
)

// The namespace "platform" answers unknown URLs with 404. That is a check only for its own routes, which may rely on it to admit no other
// paths.
func TestACatchAll404ConcernsOnlyItsNamespace(t *testing.T) {
	t.Parallel()
	const api = gatewayAPI + "/v1"
	g := product.NewGateway(t, "trustedProxies: [127.0.0.0/8]\nuseForwardedHeaders: true")
	_, port, _ := net.SplitHostPort(g.HTTP)
	pod := backend.Start(t, "web").Address
	const notFound = "{filters: [{type: ExtensionRef, extensionRef: {group: headgate.io, kind: EdgePolicy, name: none}}]}"
	forward := func(path string) string {
		return "{matches: [{path: {value: " + path + "}}], backendRefs: [{name: web, port: 80}]}"
	}
	route := func(name, namespace, hostnames, rules string) string {
		return flowManifest(api, "HTTPRoute", name+", namespace: "+namespace,
			fmt.Sprintf("spec: {parentRefs: [{name: edge, namespace: default}], hostnames: [%s], rules: [%s]}", hostnames, rules))
	}
	objects := []string{
		product.Class("headgate"), flowManifest(api, "GatewayClass", "ours", "spec: {controllerName: headgate.io/ingress}"),
		flowManifest(api, "Gateway", "edge", "spec: {gatewayClassName: ours, listeners: ["+
			"{name: web, protocol: HTTP, port: "+port+", hostname: '*.gw', allowedRoutes: {namespaces: {from: All}}}]}"),
		route("rest", "platform", "", notFound+", "+forward("/open")), route("own", "platform", "own.gw", forward("/api")),
		route("tenant", "shop", "shop.gw", forward("/api")), route("anywhere", "shop", "", forward("/cart")),
		route("strict", "shop", "strict.gw", notFound+", "+forward("/api")),
		flowManifest("networking.k8s.io/v1", "Ingress", "rest, namespace: platform, annotations: {headgate.io/policies: none}",
			"spec: {ingressClassName: headgate, rules: [{http: {paths: [{path: /, pathType: Prefix, "+
				"backend: {service: {name: web, port: {number: 80}}}}]}}]}"),
		prefixIngress("shop/site", "shop.test", "/", "web", ""),
	}
	for _, namespace := range []string{"platform", "shop"} {
		objects = append(objects, product.Service{Name: "web", Namespace: namespace}.At(pod),
			flowManifest("headgate.io/v1alpha1", "EdgePolicy", "none, namespace: "+namespace, "spec: {respond: {status: 404}}"))
	}
	g.Write("site.yaml", objects...)
	g.Start()
	g.Settle(t)

	for url, want := range map[string]int{
		"shop.gw//api/orders": http.StatusOK, "any.gw//cart/1": http.StatusOK, "shop.gw/other": http.StatusNotFound,
		"own.gw/api/..;/admin": http.StatusBadRequest, "any.gw/open/..;/admin": http.StatusBadRequest,
		"strict.gw/api/..;/admin": http.StatusBadRequest,
	} {
		if got := g.HTTPClient().Get(t.Context(), "http://"+url); got.Status != want {
			t.Errorf("%s: %+v, want status %d", url, got, want)
		}
	}
	for url, forwarded := range map[string]string{"shop.gw/api": "cdn.gw", "shop.test/": "www.example.net"} {
		got := g.HTTPClient().Get(t.Context(), "http://"+url, "X-Forwarded-Host: "+forwarded).Must(t)
		if got.Echo.Header.Get("X-Forwarded-Host") != forwarded {
			t.Errorf("%s: the backend has not got the CDN's hostname: %+v", url, got)
		}
	}
}

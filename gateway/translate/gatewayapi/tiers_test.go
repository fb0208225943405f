package gatewayapi_test

import (
	"slices"
	"testing"

	"headgate/gateway/compose/composetest"
	"headgate/gateway/problem"
)

const namedListener = "{name: web, port: 80, protocol: HTTP, hostname: a.shop.example, allowedRoutes: {namespaces: {from: All}}}"

func TestRoutesRankByTheirOwnHostnames(t *testing.T) {
	s := newScene(t)
	s.putGateway(namedListener)
	const longerPath = "rules: [{matches: [{path: {value: /cart}}], backendRefs: [{name: app, port: 80}]}]"
	s.Spec("HTTPRoute a/none", toEdge, longerPath)
	s.Spec("HTTPRoute a/wider", toEdge, longerPath, `hostnames: ["*.example", b.shop.example]`)
	s.Spec("HTTPRoute b/wide", toEdge, toApp, `hostnames: ["*.example", "*.shop.example"]`)
	s.Spec("GRPCRoute b/exact", toEdge, toApp, "hostnames: [a.shop.example]")
	var got []string
	for _, r := range s.Build().Model.Hosts[0].Routes {
		got = append(got, r.Source.Name)
	}
	if want := []string{"exact", "wide", "wider", "none"}; !slices.Equal(got, want) {
		t.Errorf("the order is %v, want %v", got, want)
	}
}

func TestTLSRoutesRankByTheirOwnHostnames(t *testing.T) {
	s := newScene(t)
	s.putGateway(`{name: tls, port: 443, protocol: TLS, hostname: "*.shop.example", tls: {mode: Passthrough}}`)
	s.Spec("TLSRoute a/older", toEdge, toApp, `hostnames: ["*.example", own.shop.example]`)
	s.Spec("TLSRoute a/younger", toEdge, toApp, `hostnames: ["*.shop.example"]`)
	s.expect("older = ok", "younger = ok", "older problems = spec.hostnames", "younger problems =")
	var got []string
	for _, stream := range s.Build().Model.Streams {
		for _, name := range stream.ServerNames {
			got = append(got, string(name)+" "+stream.Name)
		}
	}
	slices.Sort(got)
	if want := []string{"*.shop.example younger", "own.shop.example older"}; !slices.Equal(slices.Compact(got), want) {
		t.Errorf("the streams are %v, want %v", got, want)
	}
}

func TestACheckBehindAMoreSpecificHostnameIsReported(t *testing.T) {
	for path, want := range map[string]bool{"/": true, "/admin": true, "/admin/help": false, "/shop": false} {
		s := newScene(t)
		s.putGateway(namedListener)
		s.Spec("HTTPRoute a/admin", toEdge, `rules: [{matches: [{path: {value: /admin}}], backendRefs: [{name: app, port: 80}],
			filters: [{type: ExternalAuth, externalAuth: {protocol: HTTP, http: {}, backendRef: {name: app, port: 80}}}]}]`)
		s.Spec("HTTPRoute b/public", toEdge, "hostnames: [a.shop.example]",
			"rules: [{matches: [{path: {value: "+path+"}}], backendRefs: [{name: app, port: 80}]}]")
		result := s.Build()
		got := slices.ContainsFunc(result.Problems, func(p problem.Problem) bool { return p.Reason == problem.ProtectionNotInForce })
		if got != want {
			t.Errorf("with the public path %s, the problems are:\n%s", path, composetest.Problems(result))
		}
	}
}

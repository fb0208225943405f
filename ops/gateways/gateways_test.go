package gateways

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"headgate/gateway/compose/composetest"
)

// The list must sort a Gateway's routes as "not serving", "degraded", "serving", and must apply the query's name filter and route
// limit. The objects contain these faults:
//   - The HTTPS listener "bare" has no certificate, so the route a/closed on it is not served.
//   - The TCPRoute a/second loses its listener to a/first.
//   - The Gateway b/other does not admit the route a/both, which is in another namespace.
//   - The BackendTLSPolicy refers to a missing ConfigMap.
func TestUnservedRoutesAreListedFirst(t *testing.T) {
	const toApp = "rules: [{backendRefs: [{name: app, port: 80}]}]"
	world := composetest.NewWorld()
	world.Spec("Service a/app", "ports: [{port: 80}]")
	world.Spec("Service a/secure", "ports: [{port: 80}]")
	world.Spec("Gateway b/other", "gatewayClassName: us, listeners: [{name: web, port: 80, protocol: HTTP}]")
	world.Spec("Gateway a/edge", "gatewayClassName: us, allowedListeners: {namespaces: {from: Same}}",
		"listeners: [{name: mail, port: 25, protocol: TCP}, {name: bare, port: 443, protocol: HTTPS}]")
	world.Spec("ListenerSet a/team", "parentRef: {name: edge}, listeners: [{name: web, port: 80, protocol: HTTP}]")
	world.Spec("HTTPRoute a/both", "parentRefs: [{name: team, kind: ListenerSet}, {name: other, namespace: b}]", toApp)
	world.Spec("HTTPRoute a/closed", "parentRefs: [{name: edge}], rules: [{backendRefs: [{name: secure, port: 80}]}]")
	world.Spec("BackendTLSPolicy a/tls",
		"targetRefs: [{kind: Service, name: secure}], validation: {hostname: a.test, caCertificateRefs: [{kind: ConfigMap, name: none}]}")
	world.Spec("TCPRoute a/first", "parentRefs: [{name: edge}]", toApp)
	world.Spec("TCPRoute a/second", "parentRefs: [{name: edge}]", toApp)

	// Query.Name is a namespace or "namespace/name", so the bare name "edge" matches nothing. Query.Routes limits the listed routes.
	// Each expected text starts with "GATEWAY STATE ROUTE_COUNT". That is followed by "ROUTE [LISTENERS] STATE" for each route, and by "POLICY
	// STATE" for each policy.
	for query, want := range map[Query]string{
		{Name: "a"}: "a/edge degraded 4; a/closed [bare] not serving; a/second [mail] degraded; a/both [web] serving; " +
			"a/first [mail] serving; a/tls not serving",
		{Name: "a/edge", Routes: 1}: "a/edge degraded 4; a/closed [bare] not serving; a/tls not serving",
		{Name: "b/other"}:           "b/other serving 1; a/both [] not serving",
		{Name: "edge"}:              "",
	} {
		var lines []string
		for _, g := range Of(world.Build(), query).Gateways {
			lines = append(lines, fmt.Sprintf("%s %s %d", g.Name, g.State, g.RouteCount))
			for _, r := range g.Routes {
				lines = append(lines, fmt.Sprintf("%s %v %s", r.Name, r.Listeners, r.State))
			}
			for _, p := range g.Policies {
				lines = append(lines, fmt.Sprintf("%s %s", p.Name, p.State))
			}
		}
		if got := strings.Join(lines, "; "); got != want {
			t.Errorf("%+v:\n got %s\nwant %s\n%s", query, got, want, composetest.Problems(world.Build()))
		}
	}
}

// On a large site, garbage costs more than the list itself, because the daemon then collects it after little growth of its heap.
func TestAListLeavesLittleGarbage(t *testing.T) {
	const size = 1000
	world := composetest.NewWorld()
	world.Spec("Service a/app", "ports: [{port: 80}]")
	world.Spec("Gateway a/edge", "gatewayClassName: us, listeners: [{name: web, port: 80, protocol: HTTP}]")
	for i := range size {
		world.Spec(fmt.Sprint("HTTPRoute a/r", i), "parentRefs: [{name: edge}], rules: [{backendRefs: [{name: app, port: 80}]}]")
	}
	built := world.Build()
	for query, maxBytesPerRoute := range map[Query]uint64{{}: 300, {Routes: 20}: 100} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		count := Of(built, query).Gateways[0].RouteCount
		runtime.ReadMemStats(&after)
		if used := (after.TotalAlloc - before.TotalAlloc) / size; count != size || used > maxBytesPerRoute {
			t.Errorf("%+v: %d routes with %d bytes each, want %d with at most %d", query, count, used, size, maxBytesPerRoute)
		}
	}
}

package api

import (
	"fmt"
	"testing"
)

// The REST API lists all Services and Gateways by default. The query parameters limit and offset select a page, and q is a
// case-insensitive search.
func TestServicesAndGatewaysAreWholeUnlessLessIsAskedFor(t *testing.T) {
	t.Parallel()
	// The test binds no virtual IP address (VIP): the process that manages VIPs is not started, and the Gateways' address is in no pool.
	h := newHost(t, standalone+"loadBalancer: {pools: [{name: lan, addresses: [198.51.100.8/29]}]}\n").start(t)
	const gateway = "{apiVersion: gateway.networking.k8s.io/v1, "
	manifests := gateway + "kind: GatewayClass, metadata: {name: ours}, spec: {controllerName: headgate.io/ingress}}\n"
	for _, name := range []string{"first", "second"} {
		manifests += fmt.Sprintf(`---
%skind: Gateway, metadata: {name: %s}, spec: {gatewayClassName: ours, addresses: [{value: 192.0.2.1}],
    listeners: [{name: a, port: 80, protocol: HTTP}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: %[2]s},
    spec: {type: LoadBalancer, loadBalancerClass: headgate.io/load-balancer, ports: [{port: 25}]}}
`, gateway, name)
	}
	h.call(t, 200, "PUT /manifests/lists?force", manifests)
	for _, list := range []string{"GET /services", "GET /gateways"} {
		has(t, h.call(t, 200, list, "").Body, "first", "second", `"total":2}`)
		page := h.call(t, 200, list+"?limit=1", "").Body
		has(t, page, "first", `"total":2,"next":1`)
		lacks(t, page, "second")
		has(t, h.call(t, 200, list+"?limit=1&offset=1", "").Body, "second", `"total":2}`)
		has(t, h.call(t, 200, list+"?q=SECOND", "").Body, "second", `"total":1}`)
	}
}

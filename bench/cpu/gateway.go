package main

import (
	"context"
	"fmt"
	"net/netip"

	"headgate/bench/stage"
)

const gatewayVersion = "gateway.networking.k8s.io/v1"

// gatewayScenarios are the rows of the table with -gateway: the same site as Ingresses and as HTTPRoutes.
func gatewayScenarios() []scenario {
	routes := func(ctx context.Context, s *stage.Stage, a side) (worker, error) {
		a.site.gatewayPort = netip.MustParseAddrPort(a.address).Port()
		return headgatePackaged(ctx, s, a)
	}
	return []scenario{
		{"httproute_1", "HTTPRoute, 1 host", oneUpstream(1), headgatePackaged, routes, requests},
		{"httproute_5000", "HTTPRoutes, 5,000 hosts", oneUpstream(5000), headgatePackaged, routes, requests},
	}
}

// httpRoutes writes the hosts of a site for Gateway API.
func (s site) httpRoutes() []object {
	items := []object{
		{"apiVersion": gatewayVersion, "kind": "GatewayClass", "metadata": object{"name": "headgate"}, "spec": object{"controllerName": "headgate.io/ingress"}},
		{"apiVersion": gatewayVersion, "kind": "Gateway", "metadata": meta("edge"), "spec": object{
			"gatewayClassName": "headgate", "listeners": []object{{"name": "http", "protocol": "HTTP", "port": s.gatewayPort}},
		}},
	}
	for i := range s.hosts {
		items = append(items, object{"apiVersion": gatewayVersion, "kind": "HTTPRoute", "metadata": meta(fmt.Sprintf("h%d", i)), "spec": object{
			"parentRefs": []object{{"name": "edge"}}, "hostnames": []string{s.host(i)},
			"rules": []object{{"backendRefs": []object{{"name": fmt.Sprintf("s%d", i%s.upstreams), "port": 80}}}},
		}})
	}
	return items
}

package products

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"headgate/migrate/convert"
	"headgate/migrate/framework"
	"headgate/migrate/gitops"
	"headgate/migrate/report"
)

// Each team has a Gateway and a protected route. The route is served only if its validation has the policy and the ReferenceGrant.
// The ListenerSets all have one port, which is no conflict, because each Gateway has its own address.
const teamWithGateway = `---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: web, namespace: team%[1]d},
  spec: {gatewayClassName: envoy, allowedListeners: {namespaces: {from: Same}}, listeners: [{name: http, port: 80, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: ListenerSet, metadata: {name: more, namespace: team%[1]d},
  spec: {parentRef: {name: web}, listeners: [{name: other, port: 8080, protocol: HTTP}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: app, namespace: team%[1]d},
  spec: {parentRefs: [{name: web}], hostnames: [team%[1]d.test], rules: [{backendRefs: [{name: app, namespace: pods%[1]d, port: 80}]}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: app, namespace: pods%[1]d}, spec: {ports: [{port: 80}]}}
---
{apiVersion: gateway.networking.k8s.io/v1beta1, kind: ReferenceGrant, metadata: {name: routes, namespace: pods%[1]d},
  spec: {from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: team%[1]d}], to: [{group: "", kind: Service}]}}
---
{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: SecurityPolicy, metadata: {name: office, namespace: team%[1]d},
  spec: {targetRefs: [{group: gateway.networking.k8s.io, kind: HTTPRoute, name: app}],
    authorization: {defaultAction: Deny, rules: [{action: Allow, principal: {clientCIDRs: [10.0.0.0/8]}}]}}}
`

func TestEachOfManyGatewaysIsValidatedAtALinearCost(t *testing.T) {
	allocatedFor := func(teams int) uint64 {
		text := []byte("{apiVersion: gateway.networking.k8s.io/v1, kind: GatewayClass, metadata: {name: envoy}, " +
			"spec: {controllerName: gateway.envoyproxy.io/gatewayclass-controller}}\n")
		for team := range teams {
			text = fmt.Appendf(text, teamWithGateway, team)
		}
		files, input := &gitops.Files{}, framework.NewInput(All())
		files.Add("in.yaml", text)
		options := convert.Options{Products: All(), Restore: files.Read(input), Now: time.Now()}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		result, err := convert.Run(t.Context(), input, options)
		runtime.ReadMemStats(&after)
		if err != nil || len(result.Routes) != teams {
			t.Fatalf("%d teams are not converted: %v", teams, err)
		}
		if findings := fmt.Sprint(result.Findings); strings.Contains(findings, "ListenerSet") {
			t.Fatalf("a ListenerSet has a finding: %s", findings)
		}
		for _, route := range result.Routes {
			if route.Verdict != report.Alike || len(route.Findings) > 0 {
				t.Fatalf("%s is %v, with the findings %v", route.Name, route.Verdict, route.Findings)
			}
		}
		return after.TotalAlloc - before.TotalAlloc
	}
	if small, large := allocatedFor(5), allocatedFor(30); large > 8*small {
		t.Errorf("5 Gateways take %d KiB, and 30 take %d KiB", small>>10, large>>10)
	}
}

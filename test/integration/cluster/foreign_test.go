package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/sync/assemble"
	"headgate/sync/source/rbac"
	"headgate/sync/status/programmed"
	"headgate/test/kit/apiserver"
)

// headgate cannot enforce the access control policies of other gateways, such as Envoy Gateway's SecurityPolicy. It must fail closed:
// it rejects the requests of a route that such a policy targets, and says so in the route's status.
func TestPoliciesOfOtherProducts(t *testing.T) {
	t.Parallel()
	g := &gatewayScene{Cluster: apiserver.Start(t), dir: t.TempDir(), version: "v1"}
	g.settings = configured(grant(t, g.Cluster, nil), nil, "")
	g.holder.Store(&programmed.Answer{})
	kind, _ := snapshot.ForeignKind("gateway.envoyproxy.io", "SecurityPolicy")
	kind.Version = "v7" // an unknown API version must be discovered too
	g.Install(t, kind)
	g.InstallGatewayAPI(t, apiserver.Standard, "gatewayclasses", "gateways", "httproutes")
	policy := "---\n{apiVersion: gateway.envoyproxy.io/v7, kind: SecurityPolicy, metadata: {name: office}, " +
		"spec: {targetRefs: [{kind: HTTPRoute, name: shop}], authorization: {defaultAction: Deny}}}\n"
	g.Apply(t, "apiVersion: v1\nkind: Service\nmetadata: {name: shop}\nspec: {ports: [{port: 80}]}\n"+policy+g.object("Gateway/web", plainGateway)+
		g.object("HTTPRoute/shop", "parentRefs: [{name: web}], rules: [{backendRefs: [{name: shop, port: 80}]}]"))
	closed := func(s *snapshot.Snapshot) bool {
		return slices.ContainsFunc(compose.New(assemble.Build(g.settings)).Build(s, time.Now()).Problems,
			func(p problem.Problem) bool { return p.Reason == problem.ForeignAccessControl })
	}
	const resolved = `{.status.parents[*].conditions[?(@.type=="ResolvedRefs")].reason}`

	// Create the GatewayClass last, so that the host starts listing routes and policies at the same time. The route must be closed even
	// in the first snapshot that contains it.
	g.allow(t, "")
	h := g.startHost(t)
	complete(t, h.Source)
	g.Apply(t, g.object("GatewayClass/ours", ourClass))
	first := sees(t, h.Source, func(s *snapshot.Snapshot) error {
		if len(s.HTTPRoutes) == 0 || len(s.Gateways) == 0 {
			return fmt.Errorf("no route yet: %v", s.Unread)
		}
		return nil
	})
	if !closed(first) || len(first.Faults) > 0 {
		t.Errorf("the route is open in its first snapshot, or there are faults: %v", first.Faults)
	}
	g.await(t, "HTTPRoute/shop", resolved, string(problem.ForeignAccessControl))
	g.awaitEvent(t, "HTTPRoute/shop", "SecurityPolicy default/office (Envoy Gateway)")
	h.stop()

	// Restart without permission to read the policies, as with the roles of an earlier release. The copy on disk keeps the route closed.
	options := rbac.From(g.settings)
	options.GatewayServices = true
	rule, verbs := rbac.Rule{Group: kind.Group, Resource: kind.Resource}, []string{"list", "watch"}
	g.Apply(t, roles(t, options, &rule, verbs))
	awaitRight(t, clientOf(t, g.settings.Kubeconfig), rule, verbs, false)
	h = g.startHost(t)
	if !closed(complete(t, h.Source)) {
		t.Error("the route is open after a restart")
	}
	h.stop()

	// Without permission and without a copy on disk, the route is served, and the missing permission is reported as a warning.
	g.dir = t.TempDir()
	h = g.startHost(t)
	if s := complete(t, h.Source); len(s.HTTPRoutes) != 1 || len(s.Faults) != 1 || !s.Faults[0].Warning || !strings.Contains(s.Faults[0].Message, "securitypolicies") {
		t.Errorf("%d routes, faults %v", len(s.HTTPRoutes), s.Faults)
	}
	if said := fmt.Sprint(runDoctor(t, g.settings)["rbac"]); !strings.Contains(said, "may not list, watch securitypolicies.gateway.envoyproxy.io") || strings.Contains(said, "istio") {
		t.Errorf("doctor: %s", said)
	}
	g.await(t, "HTTPRoute/shop", resolved, "ResolvedRefs")
	// Granting the permission closes the route again, and deleting the policy opens it.
	g.allow(t, "")
	g.await(t, "HTTPRoute/shop", resolved, string(problem.ForeignAccessControl))
	g.Delete(t, policy)
	g.await(t, "HTTPRoute/shop", resolved, "ResolvedRefs")
}

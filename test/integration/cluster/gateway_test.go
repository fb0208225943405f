package cluster

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/filter/delivery"
	"headgate/gateway/snapshot"
	"headgate/sync/assemble/routing"
	"headgate/sync/source/rbac"
	"headgate/sync/status/programmed"
	"headgate/test/kit/apiserver"
)

// otherControllersCondition is a status condition that headgate must preserve.
const (
	ourClass                  = "controllerName: headgate.io/ingress"
	plainGateway              = "gatewayClassName: ours, listeners: [{name: http, port: 80, protocol: HTTP}]"
	acceptedCondition         = `conditions[?(@.type=="Accepted")]`
	programmedCondition       = `conditions[?(@.type=="Programmed")]`
	otherControllersCondition = `{type: example.org/Seen, status: "True", reason: Seen, message: "", ` +
		`lastTransitionTime: "2020-01-01T00:00:00Z"}`
)

// Each step needs the objects of the previous steps, so the test stops at the first failed step.
func TestGatewayAPI(t *testing.T) {
	t.Parallel()
	g := &gatewayFixture{Cluster: apiserver.Start(t), stateDir: t.TempDir(), version: "v1beta1"}
	g.settings = defaultConfigWith(grantRoles(t, g.Cluster, nil))
	g.servingState.Store(&programmed.Response{})
	for _, step := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"kinds and roles arrive", g.testLateInstallation},
		{"routes", g.testRouteStatus},
		{"policies", g.testEdgePolicyStatus},
		{"Programmed", g.testProgrammedCondition},
		{"infrastructure", g.testInfrastructureService},
		{"a restart without rights", g.testRestartWithoutPermissions},
		{"kinds leave", g.testRemoval},
	} {
		passed := t.Run(step.name, step.run)
		if !passed {
			return
		}
	}
}

// testLateInstallation installs old CRDs, then the roles, and then newer CRDs. The running host must pick up each change.
func (g *gatewayFixture) testLateInstallation(t *testing.T) {
	host := g.startHost(t)
	// No CRDs are installed yet, but only GatewayClass is listed as unreadable. The host tries the other kinds only after it has seen a
	// GatewayClass of its own.
	if s := awaitCurrentSnapshot(t, host.Source); len(s.Faults) > 0 || len(s.UnreadableKinds) != 1 ||
		s.UnreadableKinds[0].Cause != snapshot.NotInstalled {
		t.Errorf("without CRDs: %v %v", s.Faults, s.UnreadableKinds)
	}
	// Install the CRDs in older API versions. The host still lacks the roles, which is only worth a log line.
	var oldKinds []snapshot.Kind
	for _, name := range []string{"GatewayClass", "Gateway", "HTTPRoute", "BackendTLSPolicy"} {
		kind, _ := snapshot.KindNamed(name)
		kind.Version = kind.OlderVersions[0]
		oldKinds = append(oldKinds, kind)
	}
	g.Install(t, oldKinds...)
	g.Apply(t, g.manifest("GatewayClass/ours", ourClass)+g.manifest("Gateway/web", plainGateway)+
		g.manifest("HTTPRoute/shop", "parentRefs: [{name: web}]"))
	awaitText(t, `level=INFO msg="Gateway API is not read`, func() any { return host.log })
	if s := awaitCurrentSnapshot(t, host.Source); len(s.Faults) > 0 || len(s.UnreadableKinds) != 1 {
		t.Errorf("with the old roles: %v %v", s.Faults, s.UnreadableKinds)
	}

	// Grant all roles except that for BackendTLSPolicies. The host can then read the routes, so HTTPRoute leaves UnreadableKinds. But a route
	// might need such a policy, so the snapshot must still contain no routes.
	g.grantAllExcept(t, "backendtlspolicies")
	s := awaitSnapshot(t, host.Source, func(s *snapshot.Snapshot) error {
		if len(s.Faults) != 1 || !strings.Contains(s.Faults[0].Message, "run headgate bootstrap; until then no route") {
			return fmt.Errorf("faults %v, want one that explains how to grant the roles", s.Faults)
		}
		if strings.Contains(fmt.Sprint(s.UnreadableKinds), "HTTPRoute") {
			return fmt.Errorf("HTTPRoutes are not read yet: %v", s.UnreadableKinds)
		}
		return nil
	})
	if len(s.HTTPRoutes) > 0 {
		t.Error("routes are served although their policies are unknown")
	}
	awaitText(t, "may not list, watch backendtlspolicies", func() any { return runDoctor(t, g.settings)["rbac"] })
	g.grantAll(t)
	g.awaitJSONPath(t, "HTTPRoute/shop", "{.status.parents[*]."+acceptedCondition+".status}", "True")

	g.InstallGatewayAPI(t, apiserver.Standard, "gatewayclasses", "gateways", "httproutes", "backendtlspolicies", "listenersets")
	g.version = "v1" // The new CRDs no longer serve the old version of BackendTLSPolicy, v1alpha3.
	g.Apply(t, "apiVersion: v1\nkind: Service\nmetadata: {name: shop}\nspec: {ports: [{port: 443}]}\n"+
		g.manifest("BackendTLSPolicy/shop",
			`targetRefs: [{group: "", kind: Service, name: shop}], validation: {hostname: shop.test, wellKnownCACertificates: System}`)+
		g.manifest("HTTPRoute/shop", "parentRefs: [{name: web}], rules: [{backendRefs: [{name: shop, port: 443}]}]"))
	g.awaitJSONPath(t, "BackendTLSPolicy/shop", "{.status.ancestors[*].ancestorRef.name}", "web")
	// The names of the features depend on the release of the CRDs, which the host looks up only once a minute, or when the class changes.
	// The next step needs a status that is up to date, so change the class, and wait for its generation and the new names.
	g.patch(t, "GatewayClass/ours", "{op: add, path: /spec/description, value: upgraded}")
	const retryFeatures = `{.status.supportedFeatures[?(@.name=="HTTPRouteRetry")].name}` +
		`{.status.supportedFeatures[?(@.name=="HTTPRouteRetryCodes")].name}`
	g.awaitJSONPath(t, "GatewayClass/ours",
		"{.status."+acceptedCondition+".status} {.status."+acceptedCondition+".observedGeneration} "+retryFeatures, "True 2 HTTPRouteRetryCodes")
}

// testRouteStatus checks that headgate updates only its own entries in a route's status, and preserves those of other controllers.
func (g *gatewayFixture) testRouteStatus(t *testing.T) {
	const route, parents = "HTTPRoute/shared", "{.status.parents[*].parentRef.name}"
	parentStatus := func(parent, controller string) string {
		const oldAccepted = `{type: Accepted, status: "True", reason: Seen, message: "", lastTransitionTime: "2020-01-01T00:00:00Z"}`
		return fmt.Sprintf(`{parentRef: {name: %s}, controllerName: %s, conditions: [%s, %s]}`,
			parent, controller, otherControllersCondition, oldAccepted)
	}
	g.Apply(t, g.manifest(route, "parentRefs: [{name: a}, {name: web}, {name: z}], rules: [{backendRefs: [{name: absent, port: 80}]}]"))
	g.patch(t, route, fmt.Sprintf("{op: add, path: /status, value: {parents: [%s, %s, %s, %s]}}",
		parentStatus("z", "example.org/other"), parentStatus("stale", "headgate.io/ingress"), parentStatus("web", "headgate.io/ingress"),
		parentStatus("a", "example.org/other")), "status")
	host := g.startHost(t)
	// The template checks three things, separated by semicolons:
	//   - headgate removes the entry "stale", which is not a parent of the route. Its entry for "web" then has the index 1.
	//   - That entry keeps the foreign condition Seen, and gains a condition for the missing backend "absent".
	//   - Its condition Accepted keeps the time from 2020, because it has not changed.
	g.awaitJSONPath(t, route,
		parents+"; {.status.parents[1].conditions[*].reason}; {.status.parents[1]."+acceptedCondition+".lastTransitionTime}",
		"z web a; Seen Accepted BackendNotFound; 2020-01-01T00:00:00Z")
	g.awaitEvent(t, route, "absent")

	// Overwrite headgate's condition Accepted, which has the index 1, until headgate logs the conflict. It must restore the reason each time.
	before := awaitCurrentSnapshot(t, host.Source).HTTPRoutes[0]
	for !strings.Contains(host.log.String(), "another writer keeps changing our status") {
		g.patch(t, route, "{op: replace, path: /status/parents/1/conditions/1/reason, value: Mine}", "status")
		g.awaitJSONPath(t, route, "{.status.parents[1].conditions[1].reason}", "Accepted")
	}
	// The watcher must keep the same pointer if only the status of an object changes.
	if awaitCurrentSnapshot(t, host.Source).HTTPRoutes[0] != before {
		t.Error("a status made a new version of the route")
	}
	g.Apply(t, g.manifest(route, "parentRefs: [{name: a}, {name: z}]"))
	g.awaitJSONPath(t, route, parents, "z a")
	// An earlier host has written the GatewayClass's status. That status is still correct, so this host must not have logged a write to it.
	if strings.Contains(host.log.String(), "kind=GatewayClass") {
		t.Error("a status that was right was written again")
	}
}

func (g *gatewayFixture) testProgrammedCondition(t *testing.T) {
	const gateway = "Gateway/second"
	const programmedReasons = "{.status." + programmedCondition + ".reason}: {.status.listeners[*]." + programmedCondition + ".reason}"
	g.servingState.Store(&programmed.Response{Pending: "not yet"})
	host := g.startHost(t)
	g.Apply(t, g.manifest(gateway, "gatewayClassName: ours, allowedListeners: {namespaces: {from: Same}}, "+
		"listeners: [{name: a, port: 81, protocol: HTTP}, {name: b, port: 82, protocol: HTTP}]")+
		g.manifest("ListenerSet/more", "parentRef: {name: second}, listeners: [{name: c, port: 83, protocol: HTTP}]"))
	g.awaitJSONPath(t, gateway, "{.status.addresses[*].value} "+programmedReasons, "192.0.2.10 Pending: Pending Pending")
	g.patch(t, gateway, "{op: add, path: /status/conditions/0, value: "+otherControllersCondition+"}", "status")
	// The Gateway counts as Programmed as soon as one of its listeners is served.
	g.servingState.Store(&programmed.Response{UnservedListeners: []int{1}})
	g.awaitJSONPath(t, gateway, programmedReasons, "Programmed: Programmed Pending")
	g.servingState.Store(&programmed.Response{})
	g.awaitJSONPath(t, gateway, "{.status.conditions[0].reason} "+programmedReasons, "Seen Programmed: Programmed Programmed")
	g.awaitJSONPath(t, "ListenerSet/more", programmedReasons, "Programmed: Programmed")

	// A Gateway stays Programmed after the status writer restarts, even if no host holds its address at that time.
	host.stop()
	g.servingState.Store(&programmed.Response{Pending: "nobody holds it"})
	defer g.servingState.Store(&programmed.Response{})
	g.startHost(t)
	// The new route only forces a status update, which shows as one attached route.
	g.Apply(t, g.manifest("HTTPRoute/third", "parentRefs: [{name: second}]"))
	g.awaitJSONPath(t, gateway, "{.status.listeners[0].attachedRoutes} "+programmedReasons, "1 Programmed: Programmed Programmed")
}

// testInfrastructureService checks the Service and EndpointSlice that headgate maintains for a Gateway with spec.infrastructure.
// headgate must not overwrite a user's Service of the same name, or remove labels that others have added.
func (g *gatewayFixture) testInfrastructureService(t *testing.T) {
	const service, slice = "Service/web-headgate", "EndpointSlice/web-headgate-ipv4"
	const usersService = "apiVersion: v1\nkind: Service\nmetadata: {name: web-headgate}\nspec: {ports: [{port: 1}]}\n"
	g.startHost(t)
	g.Apply(t, usersService+g.manifest("Gateway/web", plainGateway+", infrastructure: {labels: {a: one}, annotations: {b: two}}"))
	g.awaitEvent(t, "Gateway/web", "does not belong to the Gateway")
	g.awaitJSONPath(t, service, "{.spec.ports[*].port}{.metadata.labels}", "1") // the user's port, and no labels

	g.Delete(t, usersService)
	g.awaitJSONPath(t, service,
		`port={.spec.ports[*].port} a={.metadata.labels.a} b={.metadata.annotations.b} owner={.metadata.ownerReferences[0].name} `+
			`gateway={.metadata.labels.gateway\.networking\.k8s\.io/gateway-name}`,
		"port=80 a=one b=two owner=web gateway=web")
	g.awaitJSONPath(t, slice, "{.endpoints[*].addresses[*]}:{.ports[*].port}", "192.0.2.10:80")
	g.patch(t, slice, "{op: replace, path: /ports/0/port, value: 9}")
	g.awaitJSONPath(t, slice, "{.ports[*].port}", "80")

	g.patch(t, service, "{op: add, path: /metadata/labels/theirs, value: kept}")
	g.Apply(t, g.manifest("Gateway/web", plainGateway+", infrastructure: {labels: {c: three}}"))
	g.awaitJSONPath(t, service, "a={.metadata.labels.a} b={.metadata.annotations.b} c={.metadata.labels.c} theirs={.metadata.labels.theirs}",
		"a= b= c=three theirs=kept")
	g.Apply(t, g.manifest("Gateway/web", plainGateway))
	g.awaitJSONPath(t, service, "", `services "web-headgate" not found`)
	awaitText(t, "not found", func() any { return g.getJSONPath(t, slice, "") })
}

// testRestartWithoutPermissions checks that a host which may no longer read Gateway API serves the objects that it saved on disk. It
// notices a deleted route once the roles are back.
func (g *gatewayFixture) testRestartWithoutPermissions(t *testing.T) {
	host := g.startHost(t)
	before := awaitCurrentSnapshot(t, host.Source)
	host.stop()
	g.Delete(t, "apiVersion: rbac.authorization.k8s.io/v1\nkind: ClusterRole\nmetadata: {name: headgate-gateway-api}\n---\n"+
		"apiVersion: rbac.authorization.k8s.io/v1\nkind: ClusterRole\nmetadata: {name: headgate-optional}")
	// Wait until the deletion has taken effect. The permission for Nodes comes from headgate-optional, which was deleted last.
	awaitDenied(t, clientOf(t, g.settings.Kubeconfig), rbac.Rule{Resource: "nodes"}, []string{"watch"})
	g.Delete(t, g.manifest("HTTPRoute/third", ""))

	host = g.startHost(t)
	s := awaitCurrentSnapshot(t, host.Source)
	if len(s.GatewayClasses) != 1 || len(s.Gateways) != 2 {
		t.Fatalf("want the saved class and the Gateways web and second: %+v", s)
	}
	if len(s.BackendTLSPolicies) != 1 || len(s.Namespaces) == 0 {
		t.Fatalf("want the saved BackendTLSPolicy and namespaces: %+v", s)
	}
	if len(s.HTTPRoutes) != 3 {
		t.Fatalf("want the saved routes shared, shop and third: %+v", s.HTTPRoutes)
	}
	if !reflect.DeepEqual(s.HTTPRoutes[1].Spec, before.HTTPRoutes[1].Spec) {
		t.Fatalf("the saved route has the spec %+v, want %+v", s.HTTPRoutes[1].Spec, before.HTTPRoutes[1].Spec)
	}
	awaitText(t, "those that were read last stay in force", func() any { return awaitCurrentSnapshot(t, host.Source).Faults })
	g.grantAll(t)
	awaitSnapshot(t, host.Source, func(s *snapshot.Snapshot) error {
		if len(s.HTTPRoutes) != 2 || len(s.Faults) > 0 {
			return fmt.Errorf("%d routes, faults %v", len(s.HTTPRoutes), s.Faults)
		}
		return nil
	})
}

// testRemoval checks that headgate withdraws its statuses when its GatewayClass is deleted, and notices when a CRD is removed.
func (g *gatewayFixture) testRemoval(t *testing.T) {
	g.Delete(t, g.manifest("GatewayClass/ours", "")) // while no daemon runs
	host := g.startHost(t)
	g.awaitJSONPath(t, "HTTPRoute/shop", "{.status.parents}", "[]")
	g.awaitJSONPath(t, "BackendTLSPolicy/shop", "{.status.ancestors}", "[]")
	g.awaitJSONPath(t, "Gateway/second", "{.status.addresses[*].value} {.status."+programmedCondition+".status}{.status.listeners}",
		"192.0.2.10 Unknown")
	g.Delete(t, apiserver.GatewayCRDs(t, apiserver.Standard, "httproutes"))
	awaitText(t, "HTTPRoute NotInstalled", func() any { return awaitCurrentSnapshot(t, host.Source).UnreadableKinds })
}

// Gateway API 1.0 has BackendTLSPolicy as v1alpha2, with different field names. headgate must read that version too.
func TestBackendTLSPolicyV1alpha2(t *testing.T) {
	t.Parallel()
	g := &gatewayFixture{Cluster: apiserver.Start(t), stateDir: t.TempDir(), version: "v1"}
	g.settings = defaultConfigWith(grantRoles(t, g.Cluster, nil))
	g.servingState.Store(&programmed.Response{})
	policies, _ := snapshot.KindNamed("BackendTLSPolicy")
	policies.Version = "v1alpha2"
	g.Install(t, policies)
	g.InstallGatewayAPI(t, apiserver.Standard, "gatewayclasses", "gateways", "httproutes")
	g.grantAll(t)
	g.Apply(t,
		"apiVersion: v1\nkind: Service\nmetadata: {name: shop}\nspec: {ports: [{port: 443}]}\n"+g.manifest("GatewayClass/ours", ourClass)+
			g.manifest("Gateway/web", plainGateway)+
			g.manifest("HTTPRoute/shop", "parentRefs: [{name: web}], rules: [{backendRefs: [{name: shop, port: 443}]}]"))
	g.version = policies.Version
	g.Apply(t,
		g.manifest("BackendTLSPolicy/shop",
			`targetRef: {group: "", kind: Service, name: shop}, tls: {hostname: shop.test, wellKnownCACerts: System}`))
	host := g.startHost(t)
	g.awaitJSONPath(t,
		"BackendTLSPolicy/shop", "{.status.ancestors[*].ancestorRef.name} {.status.ancestors[*]."+acceptedCondition+".status}", "web True")
	builder := compose.New(routing.BuildOptions(g.settings))
	result := builder.Build(awaitCurrentSnapshot(t, host.Source), time.Now())
	if len(result.Model.Shared) != 1 {
		t.Fatalf("shared settings %+v, want only the backend's TLS settings; problems %v", result.Model.Shared, result.Problems)
	}
	backendTLS := result.Model.Shared[0].Value.(delivery.TLS)
	if backendTLS.ServerName != "shop.test" || !backendTLS.SystemCA {
		t.Errorf("TLS to the backend: %+v, want shop.test and the system's CAs", backendTLS)
	}
}

package lint

import (
	"cmp"
	"fmt"
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/config"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/gatewayapi"
)

const (
	assumedGatewayClass = "assumed-by-lint"
	// firstAssumedPort is the base for the ports of assumed listeners. Each listener gets its own port, to avoid conflicts.
	firstAssumedPort = 40000
)

// assumptions adds placeholder objects to the manifests that `headgate lint` checks. Manifests often refer to classes and Gateways
// that exist only in the cluster, so lint assumes that they exist. An assumed object has an empty Origin (file and line).
type assumptions struct {
	*snapshot.Snapshot
	config             config.Config
	gatewayByParentRef map[string]snapshot.Key // routes that refer to the same missing listener share one assumed Gateway
	lastPort           gatewayv1.PortNumber
	problems           []problem.Problem // the warnings about assumed parents, to which adjustProblems appends all other problems
	// missingParents records the original target of each reference that was redirected to an assumed Gateway.
	missingParents map[objectField]problem.Ref
	// parentHasSelector marks the parentRefs whose Gateway or ListenerSet admits routes by the labels of their namespace.
	parentHasSelector map[objectField]bool
}

type objectField struct {
	object problem.Object
	field  string
}

// Without the assumed objects, lint would ignore the Ingresses and routes of a typical Helm chart.
func addAssumedObjects(s *snapshot.Snapshot, c config.Config, gatewayClass string) *assumptions {
	a := &assumptions{Snapshot: s, config: c, gatewayByParentRef: map[string]snapshot.Key{}, lastPort: firstAssumedPort}
	a.missingParents = map[objectField]problem.Ref{}
	a.parentHasSelector = map[objectField]bool{}
	controller := cmp.Or(c.ControllerNames...)
	a.addIfMissing("IngressClass", &snapshot.IngressClass{Meta: clusterWide(c.IngressClass), Controller: controller})
	if c.TakeOverIngressNginx {
		a.addIfMissing("IngressClass", &snapshot.IngressClass{Meta: clusterWide("nginx"), Controller: controller})
	}
	// gatewayClass is for the Gateways in the files, and assumedGatewayClass is for the Gateways that lint adds.
	for _, name := range []string{gatewayClass, assumedGatewayClass} {
		a.addIfMissing(gatewayapi.KindGatewayClass, &snapshot.GatewayClass{
			Meta: clusterWide(name), Spec: gatewayv1.GatewayClassSpec{ControllerName: gatewayv1.GatewayController(controller)},
		})
	}
	for _, set := range s.ListenerSets {
		a.attachListenerSet(set)
	}
	for _, r := range s.HTTPRoutes {
		a.attachRoute(gatewayapi.KindHTTPRoute, &r.Meta, r.Spec.ParentRefs, gatewayv1.HTTPProtocolType)
	}
	for _, r := range s.GRPCRoutes {
		a.attachRoute(gatewayapi.KindGRPCRoute, &r.Meta, r.Spec.ParentRefs, gatewayv1.HTTPProtocolType)
	}
	for _, r := range s.TLSRoutes {
		a.attachRoute(gatewayapi.KindTLSRoute, &r.Meta, r.Spec.ParentRefs, gatewayv1.TLSProtocolType)
	}
	for _, r := range s.TCPRoutes {
		a.attachRoute(gatewayapi.KindTCPRoute, &r.Meta, r.Spec.ParentRefs, gatewayv1.TCPProtocolType)
	}
	for _, r := range s.UDPRoutes {
		a.attachRoute(gatewayapi.KindUDPRoute, &r.Meta, r.Spec.ParentRefs, gatewayv1.UDPProtocolType)
	}
	return a
}

func clusterWide(name string) snapshot.Meta { return snapshot.Meta{Name: name} }

func (a *assumptions) addIfMissing(kindName string, o snapshot.Object) {
	kind, _ := snapshot.KindNamed(kindName)
	if key := o.Metadata().Key; kind.Find(a.Snapshot, key) == nil {
		kind.Patch(a.Snapshot, map[snapshot.Key]snapshot.Object{key: o})
	}
}

// attachRoute rewrites, in place, each of a route's refs whose parent is missing, so that it names an assumed Gateway.
func (a *assumptions) attachRoute(
	routeKind string, route *snapshot.Meta, refs []gatewayv1.ParentReference, protocol gatewayv1.ProtocolType,
) {
	for i := range refs {
		field := fmt.Sprintf("spec.parentRefs[%d]", i)
		child := problem.ObjectOf(routeKind, route)
		a.parentHasSelector[objectField{child, field}] = a.selectsNamespaces(route.Namespace, refs[i])
		assumedGateway, assumed := a.assumeParent(child, field, refs[i], protocol)
		if assumed {
			refs[i] = gatewayv1.ParentReference{
				Namespace: new(gatewayv1.Namespace(assumedGateway.Namespace)), Name: gatewayv1.ObjectName(assumedGateway.Name),
			}
		}
	}
}

func (a *assumptions) attachListenerSet(set *snapshot.ListenerSet) {
	parentRef := &set.Spec.ParentRef
	ref := gatewayv1.ParentReference{Group: parentRef.Group, Kind: parentRef.Kind, Namespace: parentRef.Namespace, Name: parentRef.Name}
	key, assumed := a.assumeParent(problem.ObjectOf(gatewayapi.KindListenerSet, &set.Meta), "spec.parentRef", ref, gatewayv1.HTTPProtocolType)
	if assumed {
		*parentRef = gatewayv1.ParentGatewayReference{Namespace: new(gatewayv1.Namespace(key.Namespace)), Name: gatewayv1.ObjectName(key.Name)}
	}
}

func (a *assumptions) assumeParent(
	child problem.Object, field string, ref gatewayv1.ParentReference, protocol gatewayv1.ProtocolType,
) (_ snapshot.Key, assumed bool) {
	parent := gatewayapi.ParentKey(child.Namespace, ref)
	kind, _ := snapshot.KindNamed(parent.Kind)
	isOtherKind := kind.Name != gatewayapi.KindGateway && kind.Name != gatewayapi.KindListenerSet
	isOtherGroup := ref.Group != nil && *ref.Group != snapshot.GatewayGroup
	if isOtherKind || isOtherGroup || kind.Find(a.Snapshot, parent.Key) != nil {
		return snapshot.Key{}, false
	}
	missing := problem.Ref{Kind: parent.Kind, Key: parent.Key}
	a.missingParents[objectField{child, field}] = missing
	a.problems = append(a.problems, problem.Problem{
		Object: child, Field: field, Reason: problem.NoMatchingParent, Warning: true, Missing: missing,
		Message: fmt.Sprintf("the files have no %s, so it is assumed to admit the %s; add its manifest to check that", parent, child.Kind),
	})
	// Routes that name the same listener must end up on the same assumed Gateway, so that lint finds the conflicts between them.
	listenerIdentity := fmt.Sprintln(parent, protocol, valueOrZero(ref.SectionName), valueOrZero(ref.Port))
	if _, known := a.gatewayByParentRef[listenerIdentity]; !known {
		a.gatewayByParentRef[listenerIdentity] = a.addGateway(parent.Key, protocol)
	}
	return a.gatewayByParentRef[listenerIdentity], true
}

func valueOrZero[T any](field *T) (value T) {
	if field != nil {
		return *field
	}
	return value
}

func (a *assumptions) addGateway(parent snapshot.Key, protocol gatewayv1.ProtocolType) snapshot.Key {
	a.lastPort++
	listener := gatewayv1.Listener{
		Name: "assumed", Port: a.lastPort, Protocol: protocol,
		AllowedRoutes: &gatewayv1.AllowedRoutes{Namespaces: &gatewayv1.RouteNamespaces{From: new(gatewayv1.NamespacesFromAll)}},
	}
	if protocol == gatewayv1.TLSProtocolType {
		listener.TLS = &gatewayv1.ListenerTLSConfig{Mode: new(gatewayv1.TLSModePassthrough)}
	}
	key := snapshot.Key{Namespace: parent.Namespace, Name: fmt.Sprint("assumed-", a.lastPort)}
	a.addIfMissing(gatewayapi.KindGateway, &snapshot.Gateway{
		Key: key,
		Spec: gatewayv1.GatewaySpec{
			GatewayClassName: assumedGatewayClass, Listeners: []gatewayv1.Listener{listener},
			AllowedListeners: &gatewayv1.AllowedListeners{Namespaces: &gatewayv1.ListenerNamespaces{From: new(gatewayv1.NamespacesFromAll)}},
		},
	})
	return key
}

// adjustProblems handles the errors that may only exist because lint cannot see the cluster and the edge hosts. It drops them or turns
// them into warnings. The result also contains the warnings about assumed parents.
func (a *assumptions) adjustProblems(problems []problem.Problem) []problem.Problem {
	for _, p := range problems {
		// Drop two kinds of problems:
		//   - A system package is missing. That says nothing about the hosts that run headgate, because lint may run on another machine.
		//   - An object has another class. The report's notes already list it.
		if p.Reason == problem.PackageMissing || p.Reason == problem.ClassNotFound {
			continue
		}
		if a.mayBeFineInCluster(&p) {
			p.Warning = true
		}
		// If lint has redirected the reference to an assumed Gateway, name the parent that the manifest really asks for.
		p.Missing = cmp.Or(p.Missing, a.missingParents[objectField{p.Object, p.Field}])
		a.problems = append(a.problems, p)
	}
	return a.problems
}

func (a *assumptions) mayBeFineInCluster(p *problem.Problem) bool {
	switch p.Reason {
	case problem.AllocationFailed:
		// If lint's configuration has no address pools, the real hosts may still have some.
		return !a.config.LoadBalancer.Enabled()
	case problem.Reason(gatewayv1.RouteReasonNotAllowedByListeners):
		// A listener's selector might admit the namespace by labels that the files do not show.
		namespaceKind, _ := snapshot.KindNamed("Namespace")
		labelsUnknown := namespaceKind.Find(a.Snapshot, snapshot.Key{Name: p.Object.Namespace}) == nil
		return labelsUnknown && a.parentHasSelector[objectField{p.Object, p.Field}]
	default:
		return false
	}
}

func (a *assumptions) selectsNamespaces(routeNamespace string, ref gatewayv1.ParentReference) bool {
	hasSelector := func(listener gatewayv1.SectionName, allowed *gatewayv1.AllowedRoutes) bool {
		isReferenced := ref.SectionName == nil || *ref.SectionName == listener
		allowedNamespaces := valueOrZero(valueOrZero(allowed).Namespaces)
		return isReferenced && allowedNamespaces.Selector != nil
	}
	parentKey := gatewayapi.ParentKey(routeNamespace, ref)
	kind, isKnown := snapshot.KindNamed(parentKey.Kind)
	if !isKnown {
		return false
	}
	switch parent := kind.Find(a.Snapshot, parentKey.Key).(type) {
	case *snapshot.Gateway:
		return slices.ContainsFunc(parent.Spec.Listeners, func(l gatewayv1.Listener) bool { return hasSelector(l.Name, l.AllowedRoutes) })
	case *snapshot.ListenerSet:
		return slices.ContainsFunc(parent.Spec.Listeners, func(l gatewayv1.ListenerEntry) bool { return hasSelector(l.Name, l.AllowedRoutes) })
	default:
		return false
	}
}

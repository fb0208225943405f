package gatewayapi

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/foreign"
	"headgate/gateway/snapshot"
)

// index holds the latest snapshot of the Kubernetes objects, together with reverse lookups and caches for it.
// It also tracks which objects are stale, meaning that they must be translated again.
type index struct {
	dependencies
	acme     claim.ACME
	last     *snapshot.Snapshot
	grants   relation[string, *snapshot.ReferenceGrant]         // by namespace
	targeted relation[snapshot.Key, *snapshot.BackendTLSPolicy] // by Service
	sets     relation[snapshot.Key, *snapshot.ListenerSet]      // by Gateway
	keyPairs map[snapshot.Key]error                             // by Secret: the cached result of parsing its certificate and key

	readPolicies map[*snapshot.BackendTLSPolicy]*readPolicy
	foreign      foreignIndex // policies and annotations for other gateway products
}

func newIndex(s Source) *index {
	return &index{
		acme: s.ACME,
		foreign: foreignIndex{
			annotations: foreign.NewReader(s.AnnotationPrefix), ignore: s.IgnoreForeign, mappings: s.Mappings,
			policies: relation[snapshot.Key, *snapshot.ForeignPolicy]{},
		},
		dependencies: newDependencies(), last: &snapshot.Snapshot{}, keyPairs: map[snapshot.Key]error{},
		readPolicies: map[*snapshot.BackendTLSPolicy]*readPolicy{},
		grants:       relation[string, *snapshot.ReferenceGrant]{},
		targeted:     relation[snapshot.Key, *snapshot.BackendTLSPolicy]{},
		sets:         relation[snapshot.Key, *snapshot.ListenerSet]{},
	}
}

// listed is the type constraint for a pointer to a snapshot object, such as *snapshot.Gateway.
type listed[T any] interface {
	*T
	Metadata() *snapshot.Meta
}

// find returns the object with the given key from a sorted list, or nil.
func find[T any, P listed[T]](list []*T, key snapshot.Key) *T {
	at, found := slices.BinarySearchFunc(list, key, func(o *T, key snapshot.Key) int { return P(o).Metadata().Compare(key) })
	if !found {
		return nil
	}
	return list[at]
}

// eachChange calls change for each object that differs between two sorted lists. old is nil for a new object, and next for a deleted one.
func eachChange[T any, P listed[T]](old, next []*T, change func(key snapshot.Key, old, next *T)) {
	snapshot.EachChange(old, next, func(o *T) snapshot.Key { return P(o).Metadata().Key }, change)
}

func eachKey[T any, P listed[T]](kind string, old, next []*T, change func(kind string, key snapshot.Key)) {
	eachChange[T, P](old, next, func(key snapshot.Key, _, _ *T) { change(kind, key) })
}

// takeIn replaces the snapshot, and marks as stale all objects that have changed or that depend on a changed object.
func (x *index) takeIn(s *snapshot.Snapshot) {
	last := x.last
	x.last = s
	eachKey(KindGatewayClass, last.GatewayClasses, s.GatewayClasses, x.stale.add)
	eachKey(KindGateway, last.Gateways, s.Gateways, x.stale.add)
	eachKey(KindHTTPRoute, last.HTTPRoutes, s.HTTPRoutes, x.stale.add)
	eachKey(KindGRPCRoute, last.GRPCRoutes, s.GRPCRoutes, x.stale.add)
	eachKey(KindTLSRoute, last.TLSRoutes, s.TLSRoutes, x.stale.add)
	eachKey(KindTCPRoute, last.TCPRoutes, s.TCPRoutes, x.stale.add)
	eachKey(KindUDPRoute, last.UDPRoutes, s.UDPRoutes, x.stale.add)
	eachChange(last.ListenerSets, s.ListenerSets, x.takeSet)
	eachChange(last.ReferenceGrants, s.ReferenceGrants, x.takeGrant)
	eachChange(last.BackendTLSPolicies, s.BackendTLSPolicies, x.takePolicy)
	x.takeForeignPolicies(last.ForeignPolicies, s.ForeignPolicies)
	x.takeForeignObjects(s)
	if len(x.reads) == 0 { // Gateway API is not in use
		clear(x.keyPairs)
		return
	}
	eachKey(kindService, last.Services, s.Services, x.changed)
	snapshot.EachChange(last.Resolutions, s.Resolutions, keyOfResolution, func(key snapshot.Key, _, _ *snapshot.Resolution) {
		x.changed(resolutionOf, key)
	})
	eachKey(kindConfigMap, last.ConfigMaps, s.ConfigMaps, x.changed)
	eachKey(kindNamespace, last.Namespaces, s.Namespaces, x.changed)
	eachChange(last.Secrets, s.Secrets, func(key snapshot.Key, old, next *snapshot.Secret) {
		delete(x.keyPairs, key)
		x.changed(kindSecret, key)
		x.changed(listedSecret, key)
		if key.Namespace == claim.IssuedNamespace && (old == nil || next == nil) { // an ACME certificate was added or removed
			x.changed(storedNames, snapshot.Key{})
		}
	})
	if !slices.Equal(last.Unread, s.Unread) || last.SecretGrants != s.SecretGrants {
		x.changed(unreadKinds, snapshot.Key{})
	}
}

func (x *index) takeSet(key snapshot.Key, old, next *snapshot.ListenerSet) {
	if gateway, ok := gatewayOfSet(old); ok {
		x.sets.remove(gateway, old)
		x.stale.add(KindGateway, gateway)
	}
	if gateway, ok := gatewayOfSet(next); ok {
		x.sets.add(gateway, next)
		x.stale.add(KindGateway, gateway)
	}
	x.changed(KindListenerSet, key)
}

func gatewayOfSet(set *snapshot.ListenerSet) (snapshot.Key, bool) {
	if set == nil {
		return snapshot.Key{}, false
	}
	ref := set.Spec.ParentRef
	return named(set.Namespace, ref.Namespace, ref.Name), value(ref.Group, snapshot.GatewayGroup) == snapshot.GatewayGroup && value(ref.Kind, KindGateway) == KindGateway
}

func (x *index) takeGrant(key snapshot.Key, old, next *snapshot.ReferenceGrant) {
	x.grants.remove(key.Namespace, old)
	if next != nil {
		x.grants.add(key.Namespace, next)
	}
	x.changed(grantsIn, snapshot.Key{Name: key.Namespace})
}

func (x *index) takePolicy(key snapshot.Key, old, next *snapshot.BackendTLSPolicy) {
	delete(x.readPolicies, old)
	for _, service := range targetedServices(old) {
		x.targeted.remove(service, old)
		x.changed(policiesOf, service)
	}
	for _, service := range targetedServices(next) {
		x.targeted.add(service, next)
		x.changed(policiesOf, service)
	}
	x.stale.add(KindBackendTLSPolicy, key)
}

func targetedServices(p *snapshot.BackendTLSPolicy) []snapshot.Key {
	if p == nil {
		return nil
	}
	var services []snapshot.Key
	for _, ref := range p.Spec.TargetRefs {
		if ref.Group == "" && ref.Kind == kindService {
			services = append(services, named(p.Namespace, &p.TargetNamespace, ref.Name))
		}
	}
	return services
}

package gatewayapi

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/foreign"
	"headgate/gateway/snapshot"
)

type index struct {
	dependencies
	acme           claim.ACME
	latestSnapshot *snapshot.Snapshot
	grants         snapshot.GrantIndex
	tlsPolicies    relation[snapshot.Key, *snapshot.BackendTLSPolicy] // by Service
	listenerSets   relation[snapshot.Key, *snapshot.ListenerSet]      // by Gateway
	keyPairChecks  map[snapshot.Key]keyPairCheck                      // by Secret

	parsedTLSPolicies map[*snapshot.BackendTLSPolicy]*parsedTLSPolicy // a cache
	foreign           foreignIndex
}

func newIndex(s Source) *index {
	return &index{
		acme: s.ACME,
		foreign: foreignIndex{
			annotationReader: foreign.NewReader(s.AnnotationPrefix), acceptsAllRisks: s.IgnoreForeign, mappings: s.Mappings,
			policies: relation[snapshot.Key, *snapshot.ForeignPolicy]{},
		},
		dependencies: newDependencies(), latestSnapshot: &snapshot.Snapshot{}, keyPairChecks: map[snapshot.Key]keyPairCheck{},
		parsedTLSPolicies: map[*snapshot.BackendTLSPolicy]*parsedTLSPolicy{},
		grants:            snapshot.GrantIndex{},
		tlsPolicies:       relation[snapshot.Key, *snapshot.BackendTLSPolicy]{},
		listenerSets:      relation[snapshot.Key, *snapshot.ListenerSet]{},
	}
}

type objectPointer[T any] interface {
	*T
	Metadata() *snapshot.Meta
}

func find[T any, P objectPointer[T]](list []*T, key snapshot.Key) *T {
	at, found := slices.BinarySearchFunc(list, key, func(o *T, key snapshot.Key) int { return P(o).Metadata().Compare(key) })
	if !found {
		return nil
	}
	return list[at]
}

func eachChange[T any, P objectPointer[T]](old, next []*T, change func(key snapshot.Key, old, next *T)) {
	snapshot.EachChange(old, next, func(o *T) snapshot.Key { return P(o).Metadata().Key }, change)
}

func eachChangedKey[T any, P objectPointer[T]](kind string, old, next []*T, change func(kind string, key snapshot.Key)) {
	eachChange[T, P](old, next, func(key snapshot.Key, _, _ *T) { change(kind, key) })
}

func (index *index) applySnapshot(s *snapshot.Snapshot) {
	previous := index.latestSnapshot
	index.latestSnapshot = s
	eachChangedKey(KindGatewayClass, previous.GatewayClasses, s.GatewayClasses, index.stale.add)
	eachChangedKey(KindGateway, previous.Gateways, s.Gateways, index.stale.add)
	eachChangedKey(KindHTTPRoute, previous.HTTPRoutes, s.HTTPRoutes, index.stale.add)
	eachChangedKey(KindGRPCRoute, previous.GRPCRoutes, s.GRPCRoutes, index.stale.add)
	eachChangedKey(KindTLSRoute, previous.TLSRoutes, s.TLSRoutes, index.stale.add)
	eachChangedKey(KindTCPRoute, previous.TCPRoutes, s.TCPRoutes, index.stale.add)
	eachChangedKey(KindUDPRoute, previous.UDPRoutes, s.UDPRoutes, index.stale.add)
	eachChange(previous.ListenerSets, s.ListenerSets, index.updateListenerSet)
	for _, pair := range index.grants.Update(previous.ReferenceGrants, s.ReferenceGrants) {
		index.markChanged(queryGrants, snapshot.Key{Namespace: pair.To, Name: pair.From})
	}
	eachChange(previous.BackendTLSPolicies, s.BackendTLSPolicies, index.updateBackendTLSPolicy)
	index.updateForeignPolicies(previous.ForeignPolicies, s.ForeignPolicies)
	index.updateForeignObjects(s)
	// If nothing has any dependencies, Gateway API is not in use, so skip the comparisons below.
	if len(index.dependenciesOf) == 0 {
		clear(index.keyPairChecks) // Changes of Secrets go unnoticed in this case, so the cache would become outdated.
		return
	}
	// The following objects are only read by the translation of other objects.
	eachChangedKey(kindService, previous.Services, s.Services, index.markChanged)
	snapshot.EachChange(previous.Resolutions, s.Resolutions, keyOfResolution, func(key snapshot.Key, _, _ *snapshot.Resolution) {
		index.markChanged(queryDNSResult, key)
	})
	eachChangedKey(kindConfigMap, previous.ConfigMaps, s.ConfigMaps, index.markChanged)
	eachChangedKey(kindNamespace, previous.Namespaces, s.Namespaces, index.markChanged)
	eachChange(previous.Secrets, s.Secrets, func(key snapshot.Key, old, next *snapshot.Secret) {
		delete(index.keyPairChecks, key)
		index.markChanged(kindSecret, key)
		index.markChanged(querySecretData, key)
		addedOrRemoved := old == nil || next == nil
		if addedOrRemoved || old.Type != next.Type {
			index.markChanged(queryLoadedSecret, key)
		}
		if key.Namespace == claim.IssuedNamespace && addedOrRemoved {
			index.markChanged(queryACMENames, snapshot.Key{})
		}
	})
	if !slices.Equal(previous.UnreadableKinds, s.UnreadableKinds) || previous.SecretGrants != s.SecretGrants {
		index.markChanged(queryUnreadKinds, snapshot.Key{})
	}
}

func (index *index) updateListenerSet(key snapshot.Key, old, next *snapshot.ListenerSet) {
	if gateway, ok := gatewayOfSet(old); ok {
		index.listenerSets.remove(gateway, old)
	}
	if gateway, ok := gatewayOfSet(next); ok {
		index.listenerSets.add(gateway, next)
	}
	index.stale.add(KindListenerSet, key)
	index.markChanged(KindListenerSet, key)
}

func gatewayOfSet(set *snapshot.ListenerSet) (snapshot.Key, bool) {
	if set == nil {
		return snapshot.Key{}, false
	}
	ref := set.Spec.ParentRef
	isGateway := valueOr(ref.Group, snapshot.GatewayGroup) == snapshot.GatewayGroup && valueOr(ref.Kind, KindGateway) == KindGateway
	return refKey(set.Namespace, ref.Namespace, ref.Name), isGateway
}

func (index *index) updateBackendTLSPolicy(key snapshot.Key, old, next *snapshot.BackendTLSPolicy) {
	delete(index.parsedTLSPolicies, old)
	for _, service := range targetedServices(old) {
		index.tlsPolicies.remove(service, old)
		index.markChanged(queryTLSPoliciesOfService, service)
	}
	for _, service := range targetedServices(next) {
		index.tlsPolicies.add(service, next)
		index.markChanged(queryTLSPoliciesOfService, service)
	}
	index.stale.add(KindBackendTLSPolicy, key)
}

func targetedServices(p *snapshot.BackendTLSPolicy) []snapshot.Key {
	if p == nil {
		return nil
	}
	var services []snapshot.Key
	for _, ref := range p.Spec.TargetRefs {
		if ref.Group == "" && ref.Kind == kindService {
			services = append(services, refKey(p.Namespace, &p.TargetNamespace, ref.Name))
		}
	}
	return services
}

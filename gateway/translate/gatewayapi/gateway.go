package gatewayapi

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/foreign"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// parent is an object that routes attach to: a Gateway that headgate serves, or a ListenerSet of such a Gateway.
type parent struct {
	claim         *claim.Claim
	gatewayObject *snapshot.Gateway // the Gateway itself, or the Gateway of the ListenerSet
	controller    gatewayv1.GatewayController
	// refused says why the object as a whole is not accepted, or is nil. A refused ListenerSet has no listeners here. A refused Gateway that
	// was already in service keeps serving, so that an invalid edit does not take it down.
	refused   *fault
	listeners []*listener
	// replacementPolicies are EdgePolicies from headgate.yaml. Each stands in for a setting that this object has for another gateway product,
	// such as a SecurityPolicy of Envoy Gateway.
	replacementPolicies []claim.PolicyRef
}

func (p *parent) key() claim.Key { return p.claim.Key() }

// sameForRoutes reports whether two versions of a parent are equal in everything that affects routes.
// If they are, the routes need not be translated again.
func (p *parent) sameForRoutes(other *parent) bool {
	if other == nil || p.controller != other.controller || p.gatewayObject.Key != other.gatewayObject.Key {
		return false
	}
	if !reflect.DeepEqual(p.gatewayObject.Spec.TLS, other.gatewayObject.Spec.TLS) {
		return false
	}
	// The TLS settings of a draft affect the routes too: if they add client certificates, for example, some hosts must fail closed.
	if !reflect.DeepEqual(newestOf(p.gatewayObject).Spec.TLS, newestOf(other.gatewayObject).Spec.TLS) {
		return false
	}
	return slices.EqualFunc(p.listeners, other.listeners, func(a, b *listener) bool {
		return reflect.DeepEqual(a.spec, b.spec) && reflect.DeepEqual(a.foreignAccessRule, b.foreignAccessRule) &&
			slices.Equal(a.policies, b.policies)
	})
}

type gateway struct {
	*parent
	// members lists the Gateway and then its ListenerSets, in order of precedence.
	members            []*parent
	clientCertFault    *fault
	requestedAddresses []addressRequest
	acme               claim.ACMEPreference                       // the ACME settings, which also apply to the ListenerSets
	clientValidations  map[gatewayv1.PortNumber]*clientValidation // the client certificate validation of each port
	foreignFindings    []foreign.Finding
	objects            *lookup         // records the dependencies of the Gateway itself; each ListenerSet has its own
	setNamespaces      namespaceFilter // the namespaces whose ListenerSets may attach
	census             listenerCensus
}

func (r *reader) readGateways() {
	staleGateways := r.stale.take(KindGateway)
	if len(staleGateways) == 0 {
		return
	}
	// First remove all stale Gateways, before adding any of them again, because a ListenerSet may have moved between two of them.
	oldParents := map[claim.Key]*parent{}
	for key := range staleGateways {
		if g := r.gateways[key]; g != nil {
			for _, p := range g.members {
				oldParents[p.key()] = p
				delete(r.parents, p.key())
			}
		}
		delete(r.gateways, key)
		r.statuses.staleGateways[key] = struct{}{}
	}
	for key := range staleGateways {
		g, warning := r.readGateway(key)
		if g == nil {
			delete(oldParents, keyOf(KindGateway, key))
			r.dropParent(keyOf(KindGateway, key), warning)
			continue
		}
		r.gateways[key] = g
		for _, p := range g.members {
			r.putParent(p, oldParents[p.key()])
			delete(oldParents, p.key())
		}
	}
	// The remaining entries are ListenerSets that were deleted, or whose Gateway is no longer served.
	for key := range oldParents {
		r.forget(key)
		r.dropParent(key, nil)
	}
	r.updateDefaultGateways()
}

func (r *reader) putParent(p, old *parent) {
	r.parents[p.key()] = p
	r.publish(p.key(), p.claim)
	r.statuses.staleParents[p.key()] = struct{}{}
	if !p.sameForRoutes(old) {
		r.markChanged(p.claim.Kind, p.claim.Meta.Key)
	}
}

func (r *reader) dropParent(key claim.Key, warning *claim.Claim) {
	r.publish(key, warning)
	r.markChanged(key.Kind, key.Key)
	r.statuses.staleParents[key] = struct{}{}
}

func (r *reader) updateDefaultGateways() {
	var defaults []snapshot.Key
	for key, g := range r.gateways {
		if g.isDefault() {
			defaults = append(defaults, key)
		}
	}
	slices.SortFunc(defaults, func(a, b snapshot.Key) int { return byAge(r.gateways[a].claim.Meta, r.gateways[b].claim.Meta) })
	if !slices.Equal(defaults, r.defaultGateways) {
		r.defaultGateways = defaults
		r.markChanged(queryDefaultGateways, snapshot.Key{})
	}
}

func (g *gateway) isDefault() bool {
	return g.gatewayObject.Spec.DefaultScope == gatewayv1.GatewayDefaultScopeAll
}

// g is nil if the Gateway is deleted, or if it is not meant for headgate. In the second case, warning may tell the user that the Gateway
// has none of headgate's classes.
func (r *reader) readGateway(key snapshot.Key) (g *gateway, warning *claim.Claim) {
	objects := r.newLookup(keyOf(KindGateway, key))
	obj := find(r.latestSnapshot.Gateways, key)
	if obj == nil {
		return nil, nil
	}
	className := snapshot.Key{Name: string(obj.Spec.GatewayClassName)}
	objects.dependOn(KindGatewayClass, className)
	class := find(r.latestSnapshot.GatewayClasses, className)
	adopted := r.findAdopted(key)
	if adopted == nil && !r.controls(class) {
		firstControllerName := cmp.Or(r.ControllerNames...)
		message := fmt.Sprintf("headgate has no GatewayClass %s; create it with the controllerName %s",
			problem.Quote(className.Name), firstControllerName)
		return nil, orphanWarning(KindGateway, &obj.Meta, newFault("spec.gatewayClassName", problem.ClassNotFound, message))
	}
	gatewayClaim := newClaim(KindGateway, &obj.Meta)
	gatewayClaim.Shadow = adopted != nil && adopted.Shadow
	g = &gateway{parent: &parent{claim: gatewayClaim, gatewayObject: obj, controller: r.controllerOf(class, adopted)}}
	g.clientValidations = map[gatewayv1.PortNumber]*clientValidation{}
	g.objects, g.census = objects, newListenerCensus()
	g.members = []*parent{g.parent}
	g.decideAcceptance(class, adopted)
	g.readClientCertificate(obj)
	g.readListeners(objects, g.parent, listenersWithNewestRestrictions(obj))
	g.readForeign(objects)
	g.attachListenerPolicies(objects, g.parent, obj)
	g.addListenerSets()
	g.resolveListenerConflicts()
	for _, p := range g.members {
		g.census.countListeners(p, 1)
		p.reportFaults()
		if isServed := gatewayClaim.Gateway != nil; isServed {
			gatewayClaim.Gateway.Listeners = append(gatewayClaim.Gateway.Listeners, p.translatedListeners()...)
		}
	}
	return g, nil
}

func (p *parent) reportFaults() {
	addProblems(p.claim, p.refused)
	for _, lis := range p.listeners {
		addProblems(p.claim, lis.refused, lis.conflict)
	}
}

func (p *parent) translatedListeners() (translated []*claim.PortListener) {
	for _, lis := range p.listeners {
		if lis.translated != nil {
			translated = append(translated, lis.translated)
		}
	}
	return translated
}

func (g *gateway) decideAcceptance(class *snapshot.GatewayClass, adopted *Adopted) {
	obj := g.gatewayObject
	var addresses *claim.Addresses
	// The addresses and parameters of an adopted Gateway were meant for another controller, so skip them.
	if adopted != nil {
		addresses = g.adoptAddresses(adopted)
	} else {
		addresses, g.refused = g.readAddresses()
		g.refused = cmp.Or(g.refused, checkParameters(class, obj))
	}
	routabilityFault, mustBePrivate := checkRoutability(newestOf(obj))
	if routabilityFault != nil {
		addresses.HasInvalidRequest = true
	}
	g.refused = cmp.Or(routabilityFault, g.refused, checkListenerCount(obj.Spec.Listeners))
	if g.refused != nil {
		isAlreadyInService := obj.Status.WrittenByHeadgate && len(obj.Status.Addresses) > 0
		if !isAlreadyInService || mustBePrivate {
			return
		}
		// An invalid edit must not take down a running Gateway.
		g.refused.message += "; until then the Gateway goes on serving on its addresses"
		g.refused.stillServed = true
	}
	g.claim.Addresses = addresses
	g.claim.Gateway = &claim.Gateway{}
}

// checkParameters rejects a parametersRef on the Gateway or on its class, because headgate supports neither.
func checkParameters(class *snapshot.GatewayClass, o *snapshot.Gateway) *fault {
	switch {
	case o.Spec.Infrastructure != nil && o.Spec.Infrastructure.ParametersRef != nil:
		return newFault("spec.infrastructure.parametersRef", gatewayv1.GatewayReasonInvalidParameters, noParametersMessage)
	case class.Spec.ParametersRef != nil:
		return newFault("spec.gatewayClassName", gatewayv1.GatewayReasonInvalidParameters,
			"GatewayClass "+class.Name+" is not accepted because of its parametersRef; see its status")
	}
	return nil
}

func checkListenerCount(listeners []gatewayv1.Listener) *fault {
	if n := len(listeners); n == 0 || n > maxListeners {
		return newFault("spec.listeners", gatewayv1.GatewayReasonListenersNotValid,
			fmt.Sprintf("there are %d listeners; write 1 to %d, and more in ListenerSets", n, maxListeners))
	}
	return nil
}

func (g *gateway) readClientCertificate(obj *snapshot.Gateway) {
	var secret snapshot.Key
	secret, g.clientCertFault = g.objects.checkClientCertificate(obj)
	addProblems(g.claim, g.clientCertFault)
	if warning := g.objects.index.keyPairChecks[secret].warning; warning != "" && g.clientCertFault == nil {
		message := fmt.Sprintf("Secret %s: %s", secret, warning)
		g.claim.Problems = append(g.claim.Problems, g.claim.Warning(clientCertificateField, problem.DoubtfulInput, message))
	}
}

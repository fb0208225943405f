package gatewayapi

import (
	"cmp"
	"fmt"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

// conditionDefault is defined by GEP-3793.
const conditionDefault = "DefaultGateway"

// gatewayOutcome holds the inputs that the statuses of a Gateway and of its ListenerSets share.
// The Placement comes from gateway/compose, and has the assigned addresses and any port conflicts or certificate errors.
type gatewayOutcome struct {
	from *claim.Placement // the original pointer, to detect changes; nil if the Gateway is not served
	claim.Placement
	address *fault
	sets    int32
}

// listenerVerdict combines the errors in a listener's spec with the errors that gateway/compose has found.
type listenerVerdict struct {
	refused, unresolved, conflict *fault // for the conditions Accepted, ResolvedRefs and Conflicted
	// invalid says why the listener could not serve traffic even if its Gateway had a usable address.
	invalid *fault
}

// faultIf returns a fault, or nil if the message is empty.
func faultIf[R ~string](field string, reason R, message string) *fault {
	if message == "" {
		return nil
	}
	return newFault(field, reason, message)
}

func (o *gatewayOutcome) judge(l *listener) listenerVerdict {
	found := o.Faults[l.id]
	v := listenerVerdict{
		conflict: cmp.Or(l.conflict,
			faultIf(l.field, gatewayv1.ListenerReasonProtocolConflict, found.Protocol), faultIf(l.field, gatewayv1.ListenerReasonHostnameConflict, found.Host)),
		unresolved: cmp.Or(l.unresolved,
			faultIf(l.field, gatewayv1.ListenerReasonInvalidCertificateRef, found.Certificate), faultIf("", gatewayv1.ListenerReasonInvalidCACertificateRef, found.Authority)),
	}
	v.refused = cmp.Or(v.conflict, l.refused, faultIf(l.field, gatewayv1.ListenerReasonPortUnavailable, found.Port))
	if found.NoAuthority {
		v.refused = cmp.Or(v.refused, newFault("", gatewayv1.ListenerReasonNoValidCACertificate, found.Authority))
	}
	// An unresolved reference makes the listener invalid only if it leaves the listener closed or without a certificate.
	switch cause := cmp.Or(v.refused, v.unresolved); {
	case v.conflict != nil:
		v.invalid = v.conflict
	case v.refused != nil || cause != nil && (l.port.Closed || found.Closed || l.lacksCertificate()):
		v.invalid = newFault(cause.field, gatewayv1.ListenerReasonInvalid, cause.message)
	}
	return v
}

// listenerSummary sums up the state of all listeners of a Gateway or ListenerSet.
type listenerSummary struct {
	accepted, valid     int
	invalid, unresolved *fault
}

func (o *gatewayOutcome) summarize(p *parent) listenerSummary {
	var s listenerSummary
	var invalid, unresolved []string
	for _, l := range p.listeners {
		v := o.judge(l)
		if v.refused == nil {
			s.accepted++
		}
		if v.invalid != nil {
			invalid = append(invalid, string(l.spec.Name))
		}
		if v.unresolved != nil {
			unresolved = append(unresolved, string(l.spec.Name))
		}
	}
	s.valid = len(p.listeners) - len(invalid)
	if len(invalid) > 0 {
		s.invalid = newFault("", gatewayv1.GatewayReasonListenersNotValid, fmt.Sprintf("%d of %d listeners are valid, but not %s", s.valid, len(p.listeners), strings.Join(invalid, ", ")))
	}
	if len(unresolved) > 0 {
		s.unresolved = newFault("", gatewayv1.GatewayReasonListenersNotResolved, "listeners with unresolved references: "+strings.Join(unresolved, ", "))
	}
	return s
}

// waiting returns the reason why valid listeners are still pending, or nil.
// A Gateway that cannot get a new address is not pending, because it keeps serving on its old address.
func (o *gatewayOutcome) waiting() *fault {
	if o.address == nil || !o.Pending && (o.OnHosts || len(o.Addresses) > 0) {
		return nil
	}
	return newFault("", gatewayv1.ListenerReasonPending, o.address.message)
}

// reportParents recomputes the statuses of the Gateways and ListenerSets that are stale, or whose placement has changed.
func (r *reader) reportParents(placements map[snapshot.Key]*claim.Placement) {
	b := &r.board
	for key := range b.staleGateways {
		delete(b.outcomes, key)
	}
	clear(b.staleGateways)
	for key, g := range r.gateways {
		if o := b.outcomes[key]; o != nil && o.from == placements[key] {
			continue
		}
		o := &gatewayOutcome{from: placements[key], Placement: value(placements[key], claim.Placement{})}
		o.address, b.outcomes[key] = g.addressFault(&o.Placement), o
		for _, p := range g.members {
			b.staleParents[p.key()] = struct{}{}
			if p != g.parent && o.summarize(p).valid > 0 {
				o.sets++
			}
		}
	}
	for key := range b.staleParents {
		if key.Kind == KindGateway {
			b.gateways.set(key.Key, b.gatewayStatus(r.gateways[key.Key]))
		} else {
			b.sets.set(key.Key, b.setStatus(r.parents[key]))
		}
	}
	clear(b.staleParents)
}

// acceptance builds the Accepted condition of a Gateway, ListenerSet or listener. It is False if refused is set.
// If only invalid is set, the object is partly served, and the condition is True with that reason.
func acceptance(meta *snapshot.Meta, refused, invalid *fault) metav1.Condition {
	if refused == nil && invalid != nil {
		return holdsBecause(meta, gatewayv1.GatewayConditionAccepted, invalid)
	}
	return holdsUnless(meta, gatewayv1.GatewayConditionAccepted, refused)
}

func (b *board) gatewayStatus(g *gateway) *Status[gatewayv1.GatewayStatus] {
	if g == nil {
		return nil
	}
	meta := g.claim.Meta
	o := b.outcomes[g.gateway.Key]
	summary := o.summarize(g.parent)
	refused := g.refused
	unprogrammed := o.address
	if summary.accepted == 0 && o.sets == 0 {
		refused = cmp.Or(refused, summary.invalid)
	}
	if summary.valid == 0 && o.sets == 0 {
		unprogrammed = cmp.Or(unprogrammed, newFault("", gatewayv1.GatewayReasonInvalid, "no listener is valid"))
	}
	conditions := []metav1.Condition{
		acceptance(meta, refused, summary.invalid),
		holdsUnless(meta, gatewayv1.GatewayConditionProgrammed, unprogrammed),
		holdsUnless(meta, gatewayv1.GatewayConditionResolvedRefs, cmp.Or(g.unresolved, summary.unresolved)),
	}
	if g.insecure() {
		conditions = append(conditions, holdsBecause(meta, gatewayv1.GatewayConditionInsecureFrontendValidationMode,
			newFault("spec.tls.frontend", gatewayv1.GatewayReasonConfigurationChanged, "AllowInsecureFallback admits clients without a valid certificate")))
	}
	if g.isDefault() {
		conditions = append(conditions, holdsBecause(meta, conditionDefault, newFault("", conditionDefault, "the Gateway has the default scope All")))
	}
	s := &Status[gatewayv1.GatewayStatus]{
		Meta: meta, Parent: &Parent{Gateway: g.gateway, OnHosts: o.OnHosts, Wishes: g.addressVerdicts(&o.Placement), Shadow: g.claim.Shadow},
		Status: gatewayv1.GatewayStatus{Addresses: g.statusAddresses(&o.Placement), Conditions: conditions, AttachedListenerSets: new(o.sets)},
	}
	for _, l := range g.listeners {
		s.Listeners, s.Status.Listeners = append(s.Listeners, l.spec), append(s.Status.Listeners, b.listenerStatus(meta, l, o))
	}
	return s
}

func (b *board) setStatus(p *parent) *Status[gatewayv1.ListenerSetStatus] {
	if p == nil {
		return nil
	}
	meta := p.claim.Meta
	o := b.outcomes[p.gateway.Key]
	summary := o.summarize(p)
	refused := p.refused
	if summary.valid == 0 {
		refused = cmp.Or(refused, summary.invalid)
	}
	s := &Status[gatewayv1.ListenerSetStatus]{Meta: meta, Parent: &Parent{Gateway: p.gateway, Shadow: p.claim.Shadow}}
	s.Status.Conditions = []metav1.Condition{
		acceptance(meta, refused, summary.invalid), holdsUnless(meta, gatewayv1.ListenerSetConditionProgrammed, cmp.Or(refused, o.waiting())),
	}
	for _, l := range p.listeners {
		s.Listeners, s.Status.Listeners = append(s.Listeners, l.spec), append(s.Status.Listeners, gatewayv1.ListenerEntryStatus(b.listenerStatus(meta, l, o)))
	}
	return s
}

func (b *board) listenerStatus(meta *snapshot.Meta, l *listener, o *gatewayOutcome) gatewayv1.ListenerStatus {
	v := o.judge(l)
	conflicted := holdsUnless(meta, gatewayv1.ListenerConditionConflicted, newFault("", gatewayv1.ListenerReasonNoConflicts, ""))
	if v.conflict != nil {
		conflicted = holdsBecause(meta, gatewayv1.ListenerConditionConflicted, v.conflict)
	}
	s := gatewayv1.ListenerStatus{Name: l.spec.Name, AttachedRoutes: b.attached[l.id], SupportedKinds: []gatewayv1.RouteGroupKind{}, Conditions: []metav1.Condition{
		acceptance(meta, v.refused, faultIf(l.field, gatewayv1.ListenerReasonPortUnavailable, o.Faults[l.id].PortInPart)),
		holdsUnless(meta, gatewayv1.ListenerConditionProgrammed, cmp.Or(v.invalid, o.waiting())),
		holdsUnless(meta, gatewayv1.ListenerConditionResolvedRefs, v.unresolved),
		conflicted,
	}}
	overlap := l.overlap
	if o.Overlapping[l.id] {
		overlap = newFault("", gatewayv1.ListenerReasonOverlappingCertificates,
			"the certificate overlaps with that of another listener on the port; a client that reuses a connection for the other one gets 421 and connects again")
	}
	if overlap != nil {
		s.Conditions = append(s.Conditions, holdsBecause(meta, gatewayv1.ListenerConditionOverlappingTLSConfig, overlap))
	}
	for _, kind := range l.kinds {
		s.SupportedKinds = append(s.SupportedKinds, gatewayv1.RouteGroupKind{Group: new(gatewayv1.Group(snapshot.GatewayGroup)), Kind: gatewayv1.Kind(kind)})
	}
	return s
}

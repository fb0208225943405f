package gatewayapi

// This file computes the status of routes. A binding is the result of attaching a route to one of its parentRefs. The status has one
// entry for each binding, with up to three conditions:
//
//   - Accepted is false if no listener takes the route, or if the whole route is invalid.
//   - ResolvedRefs is false if the route references something that is missing, such as a Service or a policy.
//   - PartiallyInvalid is added if the route is accepted, but some of its rules are invalid.
//
// A fault holds the reason and the message for one condition, and nil means that all is well. Faults have two origins:
//
//   - This package stores the faults that it finds in the binding b. b.attachFault says why no listener takes the route, b.unresolved
//     names a missing reference, and b.invalid lists the errors in the route's fields.
//   - The later stages of the build (gateway/compose) report problems, which recordRouteProblems converts into faults.

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
)

// recordRouteProblems records the errors that later stages found in routes, such as an invalid regex or a missing policy.
// It marks the status of a route as stale if its errors have changed.
func (c *statusCache) recordRouteProblems(problems []problem.Problem) {
	if sorted.SameSlice(problems, c.problems) { // The caller passes the very same slice as long as the problems do not change.
		return
	}
	rejectionReasons := []problem.Reason{
		problem.InvalidRegex, problem.TooManyPaths, problem.TooManySettings, problem.TooManyPorts, problem.ConfigRejected,
	}
	rejected := map[claim.Key][]*fault{}   // for the conditions Accepted and PartiallyInvalid
	unresolved := map[claim.Key][]*fault{} // for the condition ResolvedRefs
	for i := range problems {
		p := &problems[i]
		isRoute := c.routes[p.Object.Kind] != nil // c.routes has a list of statuses for each kind of route, and for no other kind
		if p.Warning || !isRoute {
			continue
		}
		key := keyOf(p.Object.Kind, snapshot.Key{Namespace: p.Object.Namespace, Name: p.Object.Name})
		switch {
		case slices.Contains(rejectionReasons, p.Reason):
			rejected[key] = append(rejected[key], newFault(p.Field, gatewayv1.RouteReasonUnsupportedValue, p.Message))
		case isAboutUnusablePolicy(p):
			unresolved[key] = append(unresolved[key], newFault(p.Field, p.Reason, p.Message))
		}
	}
	// c.rejected and c.unresolved still hold the previous errors. Visit every route in the old or the new maps, and compare its errors.
	for _, faultsByRoute := range []map[claim.Key][]*fault{rejected, c.rejected, unresolved, c.unresolved} {
		for key := range faultsByRoute {
			if !reflect.DeepEqual(rejected[key], c.rejected[key]) || !reflect.DeepEqual(unresolved[key], c.unresolved[key]) {
				c.staleRoutes[key] = struct{}{}
			}
		}
	}
	c.problems = problems
	c.rejected = rejected
	c.unresolved = unresolved
}

// updateRouteStatuses recomputes the stale route statuses, and updates the number of attached routes of each listener. The receiver is
// the reader of all Gateway API objects, and not a route as in the methods below.
func (r *reader) updateRouteStatuses() {
	cache := &r.statuses
	if len(cache.staleRoutes) == 0 {
		return
	}
	attachedDelta := map[model.ListenerID]int32{}
	for key := range cache.staleRoutes {
		statusesOfKind := cache.routes[key.Kind]
		// Subtract the route from the counts of its previous listeners, and then add it to the counts of its current listeners.
		if old := find(statusesOfKind.list, key.Key); old != nil {
			for _, id := range old.AttachedListeners {
				attachedDelta[id]--
			}
		}
		var status *Status[gatewayv1.RouteStatus]
		if rt := r.routes[key]; rt != nil {
			firstPolicyFault := cmp.Or(cache.unresolved[key]...) // nil if the list is empty
			status = rt.status(cache.rejected[key], firstPolicyFault)
			for _, id := range status.AttachedListeners {
				attachedDelta[id]++
			}
		}
		statusesOfKind.set(key.Key, status)
	}
	cache.staleRoutes = map[claim.Key]struct{}{} // clear() would keep the memory of the first build, when all routes are stale
	for id, delta := range attachedDelta {
		cache.attached[id] += delta
		if cache.attached[id] == 0 {
			delete(cache.attached, id)
		}
		// The count is part of the status of the listener's Gateway or ListenerSet.
		if delta != 0 {
			owner, _ := id.Owner()
			cache.staleParents[keyOf(owner.Kind, snapshot.Key{Namespace: owner.Namespace, Name: owner.Name})] = struct{}{}
		}
	}
}

// status builds the status of a route, with one entry for each parent. Both arguments come from later stages: laterFaults say what was
// rejected there, and policyFault describes a policy that cannot be used, or is nil.
func (r *route) status(laterFaults []*fault, policyFault *fault) *Status[gatewayv1.RouteStatus] {
	s := &Status[gatewayv1.RouteStatus]{Meta: r.meta}
	for i := range r.bindings {
		b := &r.bindings[i]
		routeFault, partialFault := r.classifyRuleFaults(slices.Concat(b.invalid, laterFaults))
		accepted := conditionTrueUnless(r.meta, gatewayv1.RouteConditionAccepted, cmp.Or(b.attachFault, routeFault))
		// r.fallback is set if an edit has made the route invalid, so that its last valid version takes its place. The conditions must say so,
		// but only if that version really is served: a listener must take it, and no later stage may have rejected the route as a whole.
		_, laterRouteWideFault := invalidRules(laterFaults)
		canBeServed := b.attachFault == nil && laterRouteWideFault == nil
		if r.fallback != nil && canBeServed {
			s.Fallback = r.fallback.served
			accepted, partialFault = r.fallbackConditions()
		}
		conditions := []metav1.Condition{
			accepted, conditionTrueUnless(r.meta, gatewayv1.RouteConditionResolvedRefs, cmp.Or(b.unresolved, policyFault)),
		}
		if accepted.Status == metav1.ConditionTrue {
			s.AttachedListeners = b.addListenerIDsTo(s.AttachedListeners)
			if partialFault != nil {
				conditions = append(conditions, conditionTrue(r.meta, gatewayv1.RouteConditionPartiallyInvalid, partialFault))
			}
		}
		s.Status.Parents = append(s.Status.Parents, gatewayv1.RouteParentStatus{
			ParentRef: b.ref, ControllerName: b.controller, Conditions: conditions,
		})
	}
	return s
}

// addListenerIDsTo adds the IDs of the binding's listeners to a sorted set.
func (b *binding) addListenerIDsTo(ids []model.ListenerID) []model.ListenerID {
	for _, a := range b.attached {
		ids = append(ids, a.listener.id)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// classifyRuleFaults returns routeFault if the whole route is invalid, or partialFault if only some of its rules are.
// A fault outside the rules makes the whole route invalid.
func (r *route) classifyRuleFaults(faults []*fault) (routeFault, partialFault *fault) {
	if len(faults) == 0 {
		return nil, nil
	}
	invalidIndexes, routeWideFault := invalidRules(faults)
	if routeWideFault != nil {
		return routeWideFault, nil
	}
	if len(invalidIndexes) >= r.ruleCount { // Every rule is invalid, so the first fault stands for the whole route.
		return faults[0], nil
	}
	// Gateway API prescribes that the message begins with "Dropped Rule".
	return nil, newFault("", faults[0].reason, fmt.Sprintf("Dropped Rule %v: %s", slices.Sorted(maps.Keys(invalidIndexes)), faults[0]))
}

// fallbackConditions is for an invalid route whose last valid rules are served. It returns the Accepted condition, and the fault for the
// condition PartiallyInvalid. The route stays accepted, because external-dns would otherwise delete its DNS records.
func (r *route) fallbackConditions() (accepted metav1.Condition, partialFault *fault) {
	firstFault := r.fallback.faults[0]
	servedMeta := r.fallback.served.Metadata() // so that the Accepted condition has the generation of the served version
	message := fmt.Sprintf("Fall Back: %s: %s", r.fallback, firstFault)
	if routeFault, _ := r.classifyRuleFaults(r.fallback.faults); routeFault != nil {
		// No rule of the new version is valid. The specification forbids PartiallyInvalid then, so Accepted carries the message.
		return conditionTrue(servedMeta, gatewayv1.RouteConditionAccepted, newFault("", "FallBack", message)), nil
	}
	accepted = conditionTrueUnless(servedMeta, gatewayv1.RouteConditionAccepted, nil) // no fault, so plainly true
	return accepted, newFault("", firstFault.reason, message)
}

// invalidRules returns the indexes of the rules with faults, such as 2 for a fault in "spec.rules[2].matches[0]". If any fault is outside
// the rules, as in "spec.hostnames", it returns only that fault, as routeWideFault.
func invalidRules(faults []*fault) (invalid map[int]struct{}, routeWideFault *fault) {
	invalid = map[int]struct{}{}
	for _, f := range faults {
		var rule int
		if parsedCount, _ := fmt.Sscanf(f.field, "spec.rules[%d]", &rule); parsedCount == 0 {
			return nil, f
		}
		invalid[rule] = struct{}{}
	}
	return invalid, nil
}

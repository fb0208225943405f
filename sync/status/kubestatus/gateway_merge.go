package kubestatus

import (
	"cmp"
	"encoding/json"
	"reflect"
	"slices"

	"k8s.io/apimachinery/pkg/api/equality"
	apimeta "k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/internal/textfile"
)

// Size limits that the Gateway API CRDs impose on a status.
const (
	maxConditions = 8
	maxParents    = 32
	maxAncestors  = 16
	maxAddresses  = 16
	maxMessage    = 32768
)

const (
	conditionAccepted   = string(gatewayv1.GatewayConditionAccepted)
	conditionProgrammed = string(gatewayv1.GatewayConditionProgrammed)
	reasonPending       = string(gatewayv1.GatewayReasonPending)
)

// gatewayStatus is the union of the status fields of all Gateway API kinds and of headgate's EdgePolicy. Each kind uses only some of them.
type gatewayStatus struct {
	Conditions           []metav1.Condition               `json:"conditions"`
	SupportedFeatures    []gatewayv1.SupportedFeature     `json:"supportedFeatures"`
	Addresses            []gatewayv1.GatewayStatusAddress `json:"addresses"`
	Listeners            []listenerStatus                 `json:"listeners"`
	AttachedListenerSets *int32                           `json:"attachedListenerSets"`
	Parents              []statusEntry                    `json:"parents"`
	Ancestors            []statusEntry                    `json:"ancestors"`
	Users                *int                             `json:"users"` // of an EdgePolicy: how many objects use it
	ObservedGeneration   *int64                           `json:"observedGeneration"`
}

// listenerStatus is like gatewayv1.ListenerStatus, but never omits supportedKinds, which older CRDs require.
type listenerStatus struct {
	Name           gatewayv1.SectionName      `json:"name"`
	SupportedKinds []gatewayv1.RouteGroupKind `json:"supportedKinds"`
	AttachedRoutes int32                      `json:"attachedRoutes"`
	Conditions     []metav1.Condition         `json:"conditions"`
}

// statusEntry is one controller's entry in the parents of a route's status, or in the ancestors of a policy's status.
type statusEntry struct {
	entryFields
	// raw is the JSON from which the entry was decoded. An unchanged entry is written back from raw, which preserves fields of newer
	// Gateway API releases.
	raw json.RawMessage
}

type entryFields struct {
	Parent     *gatewayv1.ParentReference  `json:"parentRef,omitempty"`
	Ancestor   *gatewayv1.ParentReference  `json:"ancestorRef,omitempty"`
	Controller gatewayv1.GatewayController `json:"controllerName"`
	Conditions []metav1.Condition          `json:"conditions"`
}

func (e *statusEntry) UnmarshalJSON(text []byte) error {
	e.raw = slices.Clone(text)
	return json.Unmarshal(text, &e.entryFields)
}

func (e *statusEntry) MarshalJSON() ([]byte, error) {
	if e.raw != nil {
		return e.raw, nil
	}
	return json.Marshal(e.entryFields)
}

func (e *statusEntry) normalizedRef() gatewayv1.ParentReference {
	ref := *cmp.Or(e.Parent, e.Ancestor, &gatewayv1.ParentReference{})
	ref.Group = cmp.Or(ref.Group, new(gatewayv1.Group(gatewayv1.GroupName)))
	ref.Kind = cmp.Or(ref.Kind, new(gatewayv1.Kind("Gateway")))
	return ref
}

// statusMerger merges headgate's desired status (want) into an object's current status (have). It preserves what other controllers
// have written.
type statusMerger struct {
	controllers []string
	now         metav1.Time
}

// changedFields returns the status fields for a JSON merge patch. The result is empty if the status is already correct.
func (m statusMerger) changedFields(have, want *gatewayStatus) map[string]any {
	fields := map[string]any{}
	addIfChanged := func(name string, have, want any) {
		if !equality.Semantic.DeepEqual(have, want) {
			fields[name] = want
		}
	}
	addIfChanged("conditions", have.Conditions, m.mergeConditions(have.Conditions, want.Conditions))
	addIfChanged("supportedFeatures", have.SupportedFeatures, want.SupportedFeatures)
	addIfChanged("addresses", have.Addresses, want.Addresses)
	addIfChanged("listeners", have.Listeners, m.mergeListeners(have.Listeners, want.Listeners))
	addIfChanged("attachedListenerSets", have.AttachedListenerSets, want.AttachedListenerSets)
	addIfChanged("users", have.Users, want.Users)
	addIfChanged("observedGeneration", have.ObservedGeneration, want.ObservedGeneration)
	if parents, changed := m.mergeEntries(have.Parents, want.Parents, maxParents); changed {
		fields["parents"] = parents
	}
	if ancestors, changed := m.mergeEntries(have.Ancestors, want.Ancestors, maxAncestors); changed {
		fields["ancestors"] = ancestors
	}
	return fields
}

func (m statusMerger) changesOnlyCounts(have, want *gatewayStatus) bool {
	rest := *want
	rest.AttachedListenerSets, rest.Users = have.AttachedListenerSets, have.Users
	rest.Listeners = slices.Clone(want.Listeners)
	for i := range min(len(have.Listeners), len(rest.Listeners)) {
		rest.Listeners[i].AttachedRoutes = have.Listeners[i].AttachedRoutes
	}
	return len(m.changedFields(have, &rest)) == 0
}

func isOwnCondition(name string) bool {
	return slices.Contains([]string{
		conditionAccepted, conditionProgrammed, conditionResolvedRefs, "Conflicted", "PartiallyInvalid", "OverlappingTLSConfig",
		"InsecureFrontendValidationMode", "SupportedVersion", "DefaultGateway", conditionProviderReady, conditionSessionCheck,
	}, name)
}

// mergeConditions sets the wanted conditions, and removes each of headgate's own conditions that is not wanted. It preserves the order and
// the conditions of other controllers. A condition keeps its transition time if its status is unchanged.
func (m statusMerger) mergeConditions(have, want []metav1.Condition) []metav1.Condition {
	out := []metav1.Condition{} // An empty list must be encoded as [], not as null.
	for _, c := range have {
		isObsolete := isOwnCondition(c.Type) && apimeta.FindStatusCondition(want, c.Type) == nil
		if !isObsolete {
			out = append(out, c)
		}
	}
	for _, c := range want {
		c.LastTransitionTime = m.now // SetStatusCondition uses this only if the condition is new or its status changes.
		c.Message = textfile.Shorten(c.Message, maxMessage)
		apimeta.SetStatusCondition(&out, c)
	}
	// Stay within the CRD's limit. If the object already has more conditions, its CRD evidently allows that many.
	limit := max(maxConditions, len(have))
	return out[:min(len(out), limit)]
}

func (m statusMerger) mergeListeners(have, want []listenerStatus) []listenerStatus {
	var out []listenerStatus
	for _, l := range want {
		l.Conditions = m.mergeConditions(conditionsOfListener(have, l.Name), l.Conditions)
		l.SupportedKinds = append([]gatewayv1.RouteGroupKind{}, l.SupportedKinds...) // encode an empty list as [], not as null
		out = append(out, l)
	}
	return out
}

func conditionsOfListener(listeners []listenerStatus, name gatewayv1.SectionName) []metav1.Condition {
	if at := slices.IndexFunc(listeners, func(l listenerStatus) bool { return l.Name == name }); at >= 0 {
		return listeners[at].Conditions
	}
	return nil
}

func (m statusMerger) mergeEntries(have, want []statusEntry, limit int) (out []statusEntry, changed bool) {
	out = []statusEntry{}
	unmatched := slices.Clone(want)
	for _, e := range have {
		if !slices.Contains(m.controllers, string(e.Controller)) {
			out = append(out, e)
			continue
		}
		at := slices.IndexFunc(unmatched, func(w statusEntry) bool {
			return w.Controller == e.Controller && reflect.DeepEqual(w.normalizedRef(), e.normalizedRef())
		})
		if at < 0 {
			changed = true
			continue
		}
		merged := m.mergeConditions(e.Conditions, unmatched[at].Conditions)
		if !equality.Semantic.DeepEqual(merged, e.Conditions) {
			e.Conditions = merged
			e.raw = nil // so that the changed fields are encoded
			changed = true
		}
		out = append(out, e)
		unmatched = slices.Delete(unmatched, at, at+1)
	}
	for _, e := range unmatched {
		if len(out) < limit {
			e.Conditions = m.mergeConditions(nil, e.Conditions)
			out = append(out, e)
			changed = true
		}
	}
	return out, changed
}

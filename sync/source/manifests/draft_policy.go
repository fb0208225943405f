package manifests

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/snapshot"
)

const backendTLSPolicyKind = "BackendTLSPolicy"

// unreadablePolicy returns a placeholder for an invalid BackendTLSPolicy manifest, or nil if the manifest names no target.
// The placeholder makes the targeted Services fail closed. Without it, they would silently get their requests without TLS.
//
// In API version v1alpha2, a target may name another namespace. A snapshot.BackendTLSPolicy stores only one such namespace,
// so the first target decides it, and targets in other namespaces are dropped.
func unreadablePolicy(meta metav1.Object, raw []byte) snapshot.Object {
	key := snapshot.Key{Namespace: cmp.Or(meta.GetNamespace(), "default"), Name: meta.GetName()}
	policy := &snapshot.BackendTLSPolicy{Key: key, Unreadable: true}
	for i, ref := range findServiceRefs(raw) {
		if i == 0 {
			policy.TargetNamespace = ref.Namespace
		}
		refNamespace := cmp.Or(ref.Namespace, policy.Namespace)
		firstNamespace := cmp.Or(policy.TargetNamespace, policy.Namespace)
		if refNamespace == firstNamespace {
			ref.Group = ""
			ref.Kind = "Service"
			policy.Spec.TargetRefs = append(policy.Spec.TargetRefs, ref.LocalPolicyTargetReferenceWithSectionName)
		}
	}
	if len(policy.Spec.TargetRefs) == 0 {
		return nil
	}
	return policy
}

type policyTarget struct {
	gatewayv1.LocalPolicyTargetReferenceWithSectionName
	Namespace string
}

// findServiceRefs tries every field of the spec, because "targetRefs" itself may be misspelled. Decoding errors are ignored on purpose.
func findServiceRefs(raw []byte) []policyTarget {
	var policy struct{ Spec map[string]json.RawMessage }
	_ = json.Unmarshal(raw, &policy)
	var refs []policyTarget
	for _, field := range slices.Sorted(maps.Keys(policy.Spec)) {
		var single policyTarget
		var list []policyTarget
		// The field may hold one reference or a list, so try both.
		_ = json.Unmarshal(policy.Spec[field], &single)
		_ = json.Unmarshal(policy.Spec[field], &list)
		refs = append(refs, single)
		refs = append(refs, list...)
	}
	return slices.DeleteFunc(refs, func(t policyTarget) bool {
		mayBeService := t.Kind == "" || strings.EqualFold(string(t.Kind), "Service")
		return t.Name == "" || !mayBeService
	})
}

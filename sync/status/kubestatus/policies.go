package kubestatus

import (
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/gateway/edgepolicy"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

const (
	conditionResolvedRefs  = "ResolvedRefs"
	conditionProviderReady = "ProviderReady"
	conditionSessionCheck  = "SessionCheck"
	conditionPolicyReady   = "Ready"
)

func keyOfPolicy(s *edgepolicy.Status) snapshot.Key { return s.Object.Key }

func policyStatus(d *Desired, key snapshot.Key) *gatewayStatus {
	at, found := slices.BinarySearchFunc(d.Policies, key, func(s *edgepolicy.Status, key snapshot.Key) int {
		return keyOfPolicy(s).Compare(key)
	})
	if !found {
		return nil
	}
	policy := d.Policies[at]
	want := &gatewayStatus{Users: new(policy.Users), ObservedGeneration: new(policy.Object.Generation)}
	addCondition := func(name string, fault problem.Problem, message string) *metav1.Condition {
		c := metav1.Condition{
			Type: name, Status: metav1.ConditionTrue, Reason: name, Message: message, ObservedGeneration: policy.Object.Generation,
		}
		if fault.Reason != "" {
			c.Status, c.Reason, c.Message = metav1.ConditionFalse, string(fault.Reason), problem.Text(fault.Field, fault.Message)
		}
		want.Conditions = append(want.Conditions, c)
		return &want.Conditions[len(want.Conditions)-1]
	}
	addCondition(conditionAccepted, policy.Invalid, "The policy is valid")
	resolvedRefs := addCondition(conditionResolvedRefs, policy.Unresolved, "All references are resolved")
	// If no version of the policy is usable, the references were never checked.
	if policy.Served == nil && policy.Unresolved.Reason == "" {
		resolvedRefs.Status = metav1.ConditionUnknown
		resolvedRefs.Reason = reasonPending
		resolvedRefs.Message = "The references are checked once the policy is valid"
	}
	var noFault problem.Problem
	switch policy.Provider {
	case edgepolicy.NoProvider:
	case edgepolicy.ProviderPending:
		c := addCondition(conditionProviderReady, noFault, "The identity provider has not answered yet")
		c.Status = metav1.ConditionUnknown
		c.Reason = reasonPending
	case edgepolicy.ProviderReady, edgepolicy.ProviderFailing:
		addCondition(conditionProviderReady, policy.ProviderFault, "The keys of the identity provider have been fetched")
	}
	// For a policy with a login, this purely informative condition says how sessions notice that the provider has deleted a user.
	if policy.SessionCheck.Mode != "" {
		c := addCondition(conditionSessionCheck, noFault, policy.SessionCheck.Message)
		c.Reason = policy.SessionCheck.Mode
	}
	want.Conditions = append(want.Conditions, readyCondition(want.Conditions, policy.Object.Generation))
	return want
}

// readyCondition summarizes the other conditions for tools such as Flux and Argo CD.
func readyCondition(others []metav1.Condition, generation int64) metav1.Condition {
	for _, status := range []metav1.ConditionStatus{metav1.ConditionFalse, metav1.ConditionUnknown} {
		for _, c := range others {
			if c.Status == status {
				c.Type = conditionPolicyReady
				return c
			}
		}
	}
	return metav1.Condition{
		Type: conditionPolicyReady, Status: metav1.ConditionTrue, Reason: conditionPolicyReady, Message: "The policy is in force",
		ObservedGeneration: generation,
	}
}

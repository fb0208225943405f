package kubestatus

import (
	"fmt"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/gateway/edgepolicy"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Each key lists the status and reason of the conditions Accepted and ResolvedRefs, and then of any condition about a login.
func TestConditionsOfAPolicy(t *testing.T) {
	served := &edgepolicy.Policy{}
	fault := func(reason problem.Reason) problem.Problem {
		return problem.Problem{Reason: reason, Message: "why"}
	}
	for want, s := range map[string]edgepolicy.Status{
		"[True Accepted True ResolvedRefs]":                    {Served: served},
		"[False InvalidPolicy Unknown Pending]":                {Invalid: fault(problem.InvalidPolicy)},
		"[False InvalidPolicy True ResolvedRefs]":              {Served: served, Invalid: fault(problem.InvalidPolicy)},
		"[True Accepted True ResolvedRefs True Redirect]":      {Served: served, SessionCheck: edgepolicy.SessionCheck{Mode: "Redirect"}},
		"[True Accepted False SecretNotFound]":                 {Unresolved: fault(problem.SecretNotFound)},
		"[True Accepted True ResolvedRefs True ProviderReady]": {Served: served, Provider: edgepolicy.ProviderReady},
		"[True Accepted True ResolvedRefs Unknown Pending]":    {Served: served, Provider: edgepolicy.ProviderPending},
		"[True Accepted True ResolvedRefs False ProviderUnavailable]": {
			Served: served, Provider: edgepolicy.ProviderFailing, ProviderFault: fault(problem.ProviderUnavailable),
		},
	} {
		s.Object = &snapshot.EdgePolicy{} // The policy has no name, so policyStatus finds it under the empty key.
		var got []string
		conditions := policyStatus(&Desired{Policies: []*edgepolicy.Status{&s}}, snapshot.Key{}).Conditions
		for _, c := range conditions[:len(conditions)-1] { // the last one is Ready
			got = append(got, string(c.Status), c.Reason)
		}
		if fmt.Sprint(got) != want {
			t.Errorf("%+v: %v, want %s", s, got, want)
		}
	}
}

// The Ready condition copies the first condition that is False. If there is none, it copies the first one that is Unknown.
func TestReadySumsUpTheConditionsOfAPolicy(t *testing.T) {
	served := &edgepolicy.Policy{}
	invalid := problem.Problem{Reason: problem.InvalidPolicy, Message: "no such field"}
	noSecret := problem.Problem{Reason: problem.SecretNotFound, Message: "no such Secret"}
	for want, s := range map[string]edgepolicy.Status{
		"Ready True Ready: The policy is in force":                          {Served: served, Provider: edgepolicy.ProviderReady},
		"Ready False InvalidPolicy: no such field":                          {Served: served, Invalid: invalid},
		"Ready False SecretNotFound: no such Secret":                        {Unresolved: noSecret, Provider: edgepolicy.ProviderPending},
		"Ready Unknown Pending: The identity provider has not answered yet": {Served: served, Provider: edgepolicy.ProviderPending},
	} {
		s.Object = &snapshot.EdgePolicy{Generation: 7}
		status := policyStatus(&Desired{Policies: []*edgepolicy.Status{&s}}, snapshot.Key{})
		c := status.Conditions[len(status.Conditions)-1]
		if got := fmt.Sprintf("%s %s %s: %s", c.Type, c.Status, c.Reason, c.Message); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
		if c.ObservedGeneration != 7 || *status.ObservedGeneration != 7 {
			t.Errorf("%s: the generations are %d and %d, want 7", want, c.ObservedGeneration, *status.ObservedGeneration)
		}
	}
}

// When a policy loses its login, merging the new conditions into the old status must drop the two conditions about that login.
func TestLoginConditionsAreRemovedWithTheLogin(t *testing.T) {
	conditionsOf := func(s edgepolicy.Status) []metav1.Condition {
		s.Object, s.Served = &snapshot.EdgePolicy{}, &edgepolicy.Policy{}
		return policyStatus(&Desired{Policies: []*edgepolicy.Status{&s}}, snapshot.Key{}).Conditions
	}
	// Provider and SessionCheck each cause one condition about the login.
	before := conditionsOf(edgepolicy.Status{Provider: edgepolicy.ProviderReady, SessionCheck: edgepolicy.SessionCheck{Mode: "Redirect"}})

	var got []string
	for _, c := range (statusMerger{}).mergeConditions(before, conditionsOf(edgepolicy.Status{})) {
		got = append(got, c.Type)
	}
	if want := "[Accepted ResolvedRefs Ready]"; fmt.Sprint(got) != want {
		t.Errorf("the conditions are %v, want %s", got, want)
	}
}

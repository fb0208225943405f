package edgepolicy

import (
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Status is the state of an EdgePolicy after a build, from which the conditions in its Kubernetes status are written.
// An unchanged Status keeps its pointer across builds, so callers can detect changes by comparing pointers.
type Status struct {
	// Object is the newest version of the policy.
	Object *snapshot.EdgePolicy
	// Served is the version that is applied to routes: the newest version, or else the last valid version.
	// It is nil if no version is usable. The policy's routes then reject all requests (fail closed).
	Served *Policy
	// Invalid is the first mistake in the newest version, and decides the condition Accepted.
	// Unresolved is the first unusable reference, such as a missing Secret, and decides the condition ResolvedRefs.
	// Both are zero if there is no such problem.
	Invalid, Unresolved problem.Problem
	// Provider is the worst state among the policy's identity providers. If it is ProviderFailing, ProviderFault has the reason.
	Provider      ProviderState
	ProviderFault problem.Problem
	// SessionCheck says how login sessions detect that the identity provider has deleted a user. It is zero if the policy has no login.
	SessionCheck SessionCheck
	// Users counts the Kubernetes objects that reference the policy, or inherit it from their Gateway or from headgate.yaml.
	Users int
}

// SessionCheck is the content of the status condition "SessionCheck".
type SessionCheck struct {
	// Mode becomes the condition's reason. Message says how long it can take at most until a deleted user is noticed.
	Mode, Message string
}

// ProviderState is the health of an identity provider. It decides the status condition ProviderReady.
type ProviderState uint8

// The values of ProviderState, ordered from best to worst.
const (
	NoProvider ProviderState = iota
	ProviderReady
	ProviderPending // The provider has not sent its first response yet.
	ProviderFailing
)

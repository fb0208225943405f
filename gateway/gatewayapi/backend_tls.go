package gatewayapi

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

func policyConditions(*lookup, *snapshot.BackendTLSPolicy) ([]metav1.Condition, []problem.Problem) {
	return nil, nil
}

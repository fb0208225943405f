package gatewayapi

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

func policyConditions(*lookup, *snapshot.BackendTLSPolicy) ([]metav1.Condition, []problem.Problem) {
	return nil, nil
}

func backendTLS(ctx *routeContext, b claim.Backend, _ *snapshot.ServicePort) (*model.BackendTLS, string) {
	if len(ctx.policies(snapshot.Key{Namespace: b.Namespace, Name: b.Service})) > 0 {
		return nil, "its BackendTLSPolicy cannot be applied"
	}
	return nil, ""
}

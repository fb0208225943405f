package gatewayapi

import (
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

func ruleSettings(*routeContext, string, *gatewayv1.HTTPRouteTimeouts, *gatewayv1.HTTPRouteRetry, *gatewayv1.SessionPersistence) (*claim.Settings, bool) {
	return &claim.Settings{}, true
}

func backendSettings(_ *routeContext, _ string, rule *claim.Settings, _ claim.Backend, _ *snapshot.ServicePort) (*claim.Settings, string) {
	return rule, ""
}

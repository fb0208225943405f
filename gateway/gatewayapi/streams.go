package gatewayapi

import (
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
)

func routeStreams(*routeContext, [][]gatewayv1.BackendRef, []attachment) []claim.Stream { return nil }

package gatewayapi

import (
	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

func httpPaths(*routeContext, *snapshot.HTTPRoute) []claim.Path { return nil }
func grpcPaths(*routeContext, *snapshot.GRPCRoute) []claim.Path { return nil }

package gatewayapi

import (
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/claim"
)

func httpFilters(_ *routeContext, _ string, filters []gatewayv1.HTTPRouteFilter, _ claim.Match) *claim.Filters {
	return refuseFilters(len(filters))
}

func grpcFilters(_ *routeContext, _ string, filters []gatewayv1.GRPCRouteFilter) *claim.Filters {
	return refuseFilters(len(filters))
}

func mergeFilters(rule, backend *claim.Filters) *claim.Filters {
	return refuseFilters(len(rule.Invalid + backend.Invalid))
}

func refuseFilters(n int) *claim.Filters {
	if n > 0 {
		return &claim.Filters{Invalid: "filters are not supported"}
	}
	return &claim.Filters{}
}

package symptoms

import (
	"fmt"
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/sync/status/kubestatus"
)

// No controller writes a status for a route whose Gateways do not exist, so its owner would otherwise get no hint about a typo in
// parentRefs.
func missingGatewayEvents(observations Observations, objects *snapshot.Snapshot) (events []kubestatus.TrafficEvent) {
	if len(objects.Gateways) == 0 { // headgate may lack the permission to read Gateways, and all of them would then seem to be missing
		return nil
	}
	gateways := map[snapshot.Key]bool{}
	for _, gateway := range objects.Gateways {
		gateways[gateway.Key] = true
	}
	wasUnrouted := func(host gatewayv1.Hostname) bool { return observations.WasUnrouted(string(host)) }
	addEventIfOrphaned := func(kind string, route *snapshot.Meta, parents []gatewayv1.ParentReference, hosts []gatewayv1.Hostname) {
		// A route without a UID does not come from a cluster, so it cannot have Events.
		if route.UID == "" || !allParentsMissing(route.Namespace, parents, gateways) || !slices.ContainsFunc(hosts, wasUnrouted) {
			return
		}
		parent := keyOfParent(route.Namespace, parents[0]) // allParentsMissing is false for an empty list
		cause := fmt.Sprintf("there is no Gateway %s in the namespaces that headgate watches", parent)
		events = append(events, kubestatus.TrafficEvent{
			Object: problem.Object{Kind: kind, Namespace: route.Namespace, Name: route.Name, UID: route.UID},
			Reason: "NotServed", Cause: cause, LowPriority: true,
			Message: "Requests for this hostname get 404 from headgate, because " + cause +
				". Write the Gateway's name and namespace in spec.parentRefs.",
		})
	}
	for _, route := range objects.HTTPRoutes {
		addEventIfOrphaned("HTTPRoute", &route.Meta, route.Spec.ParentRefs, route.Spec.Hostnames)
	}
	for _, route := range objects.GRPCRoutes {
		addEventIfOrphaned("GRPCRoute", &route.Meta, route.Spec.ParentRefs, route.Spec.Hostnames)
	}
	return events
}

func keyOfParent(namespace string, parent gatewayv1.ParentReference) snapshot.Key {
	if parent.Namespace != nil {
		namespace = string(*parent.Namespace)
	}
	return snapshot.Key{Namespace: namespace, Name: string(parent.Name)}
}

// allParentsMissing also looks into other namespaces. That reveals nothing, because a Gateway that exists shows in the route's status.
func allParentsMissing(namespace string, parents []gatewayv1.ParentReference, gateways map[snapshot.Key]bool) bool {
	for _, parent := range parents {
		hasGatewayKind := parent.Kind == nil || *parent.Kind == "Gateway"
		hasGatewayGroup := parent.Group == nil || *parent.Group == gatewayv1.GroupName
		isGateway := hasGatewayKind && hasGatewayGroup
		if !isGateway || gateways[keyOfParent(namespace, parent)] {
			return false
		}
	}
	return len(parents) > 0
}

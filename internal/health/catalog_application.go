package health

// These codes identify conditions (faults that `headgate status` reports) about the applications behind the gateway.
const (
	RouteFailing       Code = "RouteFailing"
	RouteUnanswered    Code = "RouteUnanswered"
	EndpointsUnhealthy Code = "EndpointsUnhealthy"
	PodsNotReady       Code = "PodsNotReady"
	NoEndpoints        Code = "NoEndpoints"
	MostRoutesLost     Code = "MostRoutesLost"
	MostEndpointsLost  Code = "MostEndpointsLost"
	PluginTaskFailing  Code = "PluginTaskFailing"
)

func applicationKinds() []Kind {
	return []Kind{
		{
			Code: RouteFailing, Severity: Critical, Topic: TopicRoute,
			Meaning: "In the last half minute, at least 5 requests and 5 % of a route's requests got a status of 500 or above, or were cut off. " +
				"Or its last 5 requests have all failed for a fault other than `no-endpoints`; that ends ten minutes after the last failure, or " +
				"when the host loses a VIP. If all requests have failed, one success ends it. " +
				"It is only a warning if the route's own settings reject these requests, for example with a rate limit.",
			Remedy: "headgate backends SERVICE",
		},
		{
			Code: RouteUnanswered, Severity: Critical, Topic: TopicRoute,
			Meaning: "The last 3 requests of a route have all gone without an answer, also for lack of endpoints or because the clients gave up. " +
				"It is a warning if a quarter of the clients give up. A scanner can cause it, so it is only shown, and no metric reports it.",
			Remedy: "headgate backends SERVICE",
		},
		{
			Code: EndpointsUnhealthy, Severity: Critical, Topic: TopicService,
			Meaning: "All pods of a Service fail their active health check.",
			Remedy:  "headgate backends SERVICE",
		},
		{
			Code: PodsNotReady, Severity: Critical, Topic: TopicService,
			Meaning: "A Service has pods, but none has been ready for half a minute. One that is scaled to zero does not count.",
			Remedy:  "headgate backends SERVICE",
		},
		{
			Code: NoEndpoints, Severity: Critical, Topic: TopicService,
			Meaning: "There are routes, but none of them has an endpoint. The message also says if no node is Ready.",
			Remedy:  "kubectl get nodes,endpointslices -A",
		},
		{
			Code: MostRoutesLost, Severity: Critical, Topic: TopicRoute,
			Meaning: "More than half of the routes have vanished within 5 minutes.",
			Remedy:  "kubectl get ingressclasses,ingresses,httproutes -A",
		},
		{
			Code: MostEndpointsLost, Severity: Critical, Topic: TopicService,
			Meaning: "More than half of the endpoints have vanished within 5 minutes.",
			Remedy:  "kubectl get nodes,endpointslices -A",
		},
		{
			Code: PluginTaskFailing, Severity: Warning, Topic: TopicHost,
			Meaning: "The last run of a plugin's periodic task has failed, so the plugin may work with old data.",
			Remedy:  "journalctl -u headgate-proxy -g 'has failed: task'",
		},
	}
}

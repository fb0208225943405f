package annotations

// serviceUpstream declares the Ingress annotation that sends requests to a Service's ClusterIP instead of its pods.
func serviceUpstream() Annotation {
	return Annotation{
		Name: "service-upstream",
		Doc: "Sends requests to the address and port of the Service (clusterIP) instead of its endpoints, so that the cluster picks " +
			"the pod. If that address cannot be reached, as from most hosts outside the cluster, requests go to the endpoints, which " +
			"headgate backends lists as draining.",
		Values:           BooleanValues,
		Default:          "the setting upstreams.serviceUpstream (false)",
		Example:          "true",
		Risk:             Low, // the level in ingress-nginx's annotations-risk-level
		Scope:            Paths,
		DefaultIfInvalid: true,
		Parse:            Boolean(func(v *Values, on bool) { v.balancing().ServiceUpstream = &on }),
	}
}

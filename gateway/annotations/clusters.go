package annotations

import "headgate/gateway/claim"

// clusters declares the Service annotation that keeps a Service's traffic in the home cluster, which is the cluster
// whose objects define the routes.
func clusters() Annotation {
	scopes := []string{string(claim.AllClusters), string(claim.HomeCluster)}
	return Annotation{
		Name: "clusters",
		Doc: "With several clusters, which of them may serve the Service. home: only the home cluster, whatever the weights are. " +
			"all: every cluster that lists the namespace. Only the annotation in the home cluster counts.",
		Values:  WordValues(scopes),
		Default: "all, but home for a Service that the gateway itself calls, such as an authentication server",
		Example: "home",
		Risk:    Low,
		Scope:   Service,
		// Word accepts only one of the scopes. The callback stores it in the Service's load-balancing settings.
		Parse: Word(scopes, func(v *Values, word string) { v.balancing().Clusters = claim.ClusterScope(word) }),
	}
}

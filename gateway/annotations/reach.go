package annotations

import "headgate/gateway/model"

// reach declares the Service annotation that selects how the proxy connects to a Service: by pod IP, NodePort or ClusterIP.
func reach() Annotation {
	var modes []string
	for _, mode := range model.ReachModes() {
		modes = append(modes, string(mode))
	}
	return Annotation{
		Name: "reach",
		Doc: "Where requests are sent. auto: to pods where they answer, otherwise to the NodePort. pod: always to pods. nodeport: to the " +
			"NodePort of the nodes that run its pods. service: to the ClusterIP, like service-upstream of an Ingress, which takes precedence.",
		Values:  WordValues(modes),
		Default: "the setting reach.mode (auto)",
		Example: "nodeport",
		Risk:    Low,
		Scope:   Service,
		Parse:   Word(modes, func(v *Values, word string) { v.balancing().Reach = model.ReachMode(word) }),
	}
}

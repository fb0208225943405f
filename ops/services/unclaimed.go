package services

import (
	"fmt"
	"strings"

	"headgate/config"
	"headgate/gateway/snapshot"
	"headgate/internal/spelling"
)

// Unclaimed returns the Services of type LoadBalancer that the configuration keeps headgate from serving, and that no other controller has
// claimed by a class or an address. They are not problems, because a slow controller may still take them.
func Unclaimed(all []*snapshot.Service, c config.LoadBalancer) (list []Service) {
	for _, s := range all {
		lb := s.LoadBalancer
		if lb == nil || len(lb.Status.Addresses) > 0 || lb.Status.HasHostname || isOfOtherController(lb.Class, c.Class) {
			continue
		}
		var causes []string
		if !c.Enabled() {
			causes = append(causes, "there is no address pool; "+
				"set loadBalancer.pools in headgate.yaml on each edge host, or loadBalancer.onHosts if the hosts have no spare address, "+
				"and run `headgate reload`")
		}
		if lb.Class == "" && !c.WithoutClass {
			causes = append(causes, "it lacks the loadBalancerClass "+c.Class+"; delete it and create it with that class, "+
				"or set loadBalancer.withoutClass on each edge host if no other controller assigns addresses")
		}
		if lb.Class != "" && lb.Class != c.Class {
			causes = append(causes, fmt.Sprintf("its loadBalancerClass is %.64q; if you meant %s, delete the Service and create it with that class",
				lb.Class, c.Class))
		}
		if len(causes) > 0 {
			reason := strings.Join(causes, ". Also, ")
			list = append(list, Service{Kind: "Service", Namespace: s.Namespace, Name: s.Name, State: Pending, Reason: reason})
		}
	}
	return list
}

func isOfOtherController(class, own string) bool {
	const maxTypos = 2
	return class != "" && !strings.Contains(class, "headgate") && spelling.Distance(class, own) > maxTypos
}

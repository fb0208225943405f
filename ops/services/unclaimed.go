package services

import (
	"strings"

	"headgate/config"
	"headgate/gateway/snapshot"
)

// Unclaimed returns the Services of type LoadBalancer that the configuration keeps headgate from serving, and that no other controller has
// claimed by a class or an address. They are not problems, because a slow controller may still take them.
func Unclaimed(all []*snapshot.Service, c config.LoadBalancer) (list []Service) {
	for _, s := range all {
		lb := s.LoadBalancer
		if lb == nil || len(lb.Status.Addresses) > 0 || lb.Status.HasHostname || lb.Class != "" && lb.Class != c.Class {
			continue
		}
		var causes, settings []string
		if !c.Enabled() {
			causes, settings = append(causes, "there is no address pool"), append(settings, "loadBalancer.pools")
		}
		if lb.Class == "" && !c.WithoutClass {
			causes, settings = append(causes, "it lacks the loadBalancerClass "+c.Class), append(settings, "loadBalancer.withoutClass")
		}
		if len(causes) > 0 {
			list = append(list, Service{
				Kind: "Service", Namespace: s.Namespace, Name: s.Name, State: Pending,
				Reason: strings.Join(causes, ", and ") + "; set " + strings.Join(settings, " and ") +
					" in headgate.yaml on each edge host, and run `headgate reload`",
			})
		}
	}
	return list
}

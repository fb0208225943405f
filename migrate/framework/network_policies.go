package framework

import (
	"headgate/migrate/netpol"
	"headgate/migrate/report"
)

// NetworkPolicyKinds lists the kinds that a migration reads to check whether network policies would block the edge hosts, which are
// outside the cluster. These are the policies themselves, and StatefulSets for the labels of their pods. Services, Deployments and
// DaemonSets are needed too, but a migration reads them anyway.
func NetworkPolicyKinds() []Kind {
	kinds := []Kind{{
		Group: "apps", Kind: "StatefulSet", Resource: "statefulsets", OnlyForNetworkPolicies: true,
		IfUnreadable: "it is unknown which network policies select their pods",
	}}
	for _, k := range netpol.PolicyKinds() {
		kinds = append(kinds, Kind{
			Group: k.Group, Kind: k.Kind, Resource: k.Resource, ClusterScoped: k.ClusterScoped, OnlyForNetworkPolicies: true,
			IfUnreadable: "network policies that block the edge hosts cannot be detected",
		})
	}
	return kinds
}

// NetworkPolicies returns the network policies of the input, with the Services and workloads that are needed to evaluate them.
// members lists the edge hosts, in the format of the setting gossip.members in headgate.yaml.
func (in *Input) NetworkPolicies(members []string) *netpol.Policies {
	policies := netpol.New()
	policies.SetEdgeHosts(members)
	for _, o := range in.all() {
		if netpol.Reads(o.Group, o.Kind) {
			objectJSON := []byte(report.CompactJSON(o.value))
			policies.Add(o.Namespace, objectJSON)
		}
	}
	return policies
}

func (c *Conversion) reviewNetworkPolicies(r *Route) {
	for _, rule := range r.Rules {
		for _, b := range rule.BackendRefs {
			if isService(&b.BackendObjectReference) && b.Port != nil {
				port := netpol.Port{Number: *b.Port, UDP: r.Kind == "UDPRoute"}
				reportEntry := c.Verdicts[r.Source]
				service := serviceOf(r, &b.BackendObjectReference)
				reportEntry.AddFindings(c.networkPolicies.Review(service, port)...)
			}
		}
	}
}

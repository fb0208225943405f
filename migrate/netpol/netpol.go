// Package netpol finds the network policies that would block traffic from the edge hosts (the machines that run headgate) to a Service.
// Policies usually allow an in-cluster gateway by its namespace or labels. headgate connects from outside the cluster, so it needs a
// rule that allows its IP addresses.
//
// The package evaluates Kubernetes' standard NetworkPolicy. It only lists the policies of Cilium, Calico and others for manual review.
package netpol

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/gateway/snapshot"
	"headgate/internal/shell"
	"headgate/migrate/report"
)

// Kind is a kind of object that the package reads.
type Kind struct {
	Group, Kind, Resource string
	ClusterScoped         bool
}

// PolicyKinds lists the kinds of network policies.
func PolicyKinds() []Kind {
	return []Kind{
		{Group: networkingv1.GroupName, Kind: "NetworkPolicy", Resource: "networkpolicies"},
		{Group: "cilium.io", Kind: "CiliumNetworkPolicy", Resource: "ciliumnetworkpolicies"},
		{Group: "cilium.io", Kind: "CiliumClusterwideNetworkPolicy", Resource: "ciliumclusterwidenetworkpolicies", ClusterScoped: true},
		{Group: "crd.projectcalico.org", Kind: "NetworkPolicy", Resource: "networkpolicies"},
		{Group: "crd.projectcalico.org", Kind: "GlobalNetworkPolicy", Resource: "globalnetworkpolicies", ClusterScoped: true},
		{Group: "projectcalico.org", Kind: "NetworkPolicy", Resource: "networkpolicies"},
		{Group: "projectcalico.org", Kind: "GlobalNetworkPolicy", Resource: "globalnetworkpolicies", ClusterScoped: true},
		{Group: "crd.antrea.io", Kind: "NetworkPolicy", Resource: "networkpolicies"},
		{Group: "crd.antrea.io", Kind: "ClusterNetworkPolicy", Resource: "clusternetworkpolicies", ClusterScoped: true},
		{Group: "policy.networking.k8s.io", Kind: "AdminNetworkPolicy", Resource: "adminnetworkpolicies", ClusterScoped: true},
		{Group: "policy.networking.k8s.io", Kind: "BaselineAdminNetworkPolicy", Resource: "baselineadminnetworkpolicies", ClusterScoped: true},
		{Group: "policy.networking.k8s.io", Kind: "ClusterNetworkPolicy", Resource: "clusternetworkpolicies", ClusterScoped: true},
	}
}

func policyKind(group, kind string) (Kind, bool) {
	kinds := PolicyKinds()
	if i := slices.IndexFunc(kinds, func(k Kind) bool { return k.Group == group && k.Kind == kind }); i >= 0 {
		return kinds[i], true
	}
	return Kind{}, false
}

func isWorkload(group, kind string) bool {
	return group == "apps" && slices.Contains([]string{"Deployment", "DaemonSet", "StatefulSet"}, kind)
}

// Reads reports whether Add uses objects of a kind: policies, Services, and the workloads that give the labels and ports of pods.
func Reads(group, kind string) bool {
	_, isPolicy := policyKind(group, kind)
	isService := group == "" && kind == "Service"
	return isPolicy || isWorkload(group, kind) || isService
}

// Policies holds the network policies of a cluster.
type Policies struct {
	edgeIPs      []netip.Addr
	services     map[snapshot.Key]corev1.ServiceSpec
	podTemplates map[string][]corev1.PodTemplateSpec     // by namespace
	standard     map[string][]networkingv1.NetworkPolicy // Kubernetes' own NetworkPolicies, by namespace
	thirdParty   []thirdPartyPolicy                      // the policies of Cilium, Calico and others
	added        map[objectID]bool
}

// objectID includes the API group, because Kubernetes, Calico and Antrea each have a kind named NetworkPolicy.
type objectID struct {
	group, kind string
	key         snapshot.Key
}

// Has reports whether an object was added. The key of a cluster-wide policy has no namespace.
func (p *Policies) Has(group, kind string, key snapshot.Key) bool {
	return p.added[objectID{group, kind, key}]
}

// New returns a set without policies.
func New() *Policies {
	return &Policies{
		services: map[snapshot.Key]corev1.ServiceSpec{}, podTemplates: map[string][]corev1.PodTemplateSpec{},
		standard: map[string][]networkingv1.NetworkPolicy{}, added: map[objectID]bool{},
	}
}

// SetEdgeHosts sets the IP addresses from which headgate connects. members is the setting gossip.members of headgate.yaml, with
// entries such as "192.0.2.1" or "192.0.2.2:7946". Hostnames are ignored, because a policy can only allow IP addresses.
func (p *Policies) SetEdgeHosts(members []string) {
	p.edgeIPs = nil
	for _, member := range members {
		if address, err := netip.ParseAddr(member); err == nil {
			p.edgeIPs = append(p.edgeIPs, address)
		} else if withPort, err := netip.ParseAddrPort(member); err == nil {
			p.edgeIPs = append(p.edgeIPs, withPort.Addr())
		}
	}
}

// Add records a policy, Service or workload, given as JSON. If a policy cannot be decoded, Review lists it for manual review. Other
// objects that cannot be decoded are ignored.
func (p *Policies) Add(namespace string, manifest []byte) {
	var head metav1.PartialObjectMetadata
	if json.Unmarshal(manifest, &head) != nil {
		return
	}
	group := head.GroupVersionKind().Group
	kind, isPolicy := policyKind(group, head.Kind)
	key := snapshot.Key{Namespace: namespace, Name: head.Name}
	if kind.ClusterScoped {
		key.Namespace = ""
	}
	p.added[objectID{group, head.Kind, key}] = true
	switch {
	case isPolicy:
		p.addNetworkPolicy(kind, key, manifest)
	case isWorkload(group, head.Kind):
		var workload struct {
			Spec struct {
				Template corev1.PodTemplateSpec `json:"template"`
			} `json:"spec"`
		}
		if json.Unmarshal(manifest, &workload) == nil {
			p.podTemplates[namespace] = append(p.podTemplates[namespace], workload.Spec.Template)
		}
	case group == "" && head.Kind == "Service":
		var service corev1.Service
		if json.Unmarshal(manifest, &service) == nil {
			p.services[key] = service.Spec
		}
	}
}

// addNetworkPolicy records a policy. A standard policy that cannot be decoded is treated like a third-party policy: it is only listed.
func (p *Policies) addNetworkPolicy(kind Kind, key snapshot.Key, manifest []byte) {
	var standard networkingv1.NetworkPolicy
	if kind.Group == networkingv1.GroupName && json.Unmarshal(manifest, &standard) == nil {
		p.standard[key.Namespace] = append(p.standard[key.Namespace], standard)
		return
	}
	p.thirdParty = append(p.thirdParty, parseThirdPartyPolicy(kind, key, manifest))
}

// Port is a port of a Service, by its number or its name.
type Port struct {
	Number int32
	Name   string
	UDP    bool
}

func (p *Policies) Review(service snapshot.Key, port Port) (findings []report.Finding) {
	spec, known := p.services[service]
	if known && len(spec.Selector) == 0 {
		return nil // A Service without a selector does not point to pods of its own namespace.
	}
	workloads := p.podsOf(service.Namespace, spec, port)
	strictest := verdict{mayConnect: yes}
	for _, pods := range workloads {
		if v := p.evaluate(service.Namespace, pods); v.mayConnect < strictest.mayConnect {
			strictest = v
		}
	}
	names := strings.Join(strictest.policies, ", ")
	switch strictest.mayConnect {
	case no:
		findings = append(findings, report.Finding{
			Level: report.NotServed, Lines: p.allowEdgeHostsCommand(service, spec),
			Message: fmt.Sprintf(
				"the pods of Service %s reject connections from the edge hosts because of NetworkPolicy %s; add a policy that admits them",
				service, names),
		})
	case unknown:
		findings = append(findings, report.Finding{
			Level: report.Different, Subject: "NetworkPolicy " + names + " in " + service.Namespace,
			Message: "its effect is unknown, and it may block the edge hosts; " + p.missingInputAdvice(),
		})
	case yes:
	}
	for _, policy := range p.thirdParty {
		if slices.ContainsFunc(workloads, func(pods targetPods) bool { return policy.mayRestrict(service.Namespace, pods) }) {
			findings = append(findings, report.Finding{
				Level: report.Different, Subject: policy.name,
				Message: "its effect is unknown, and it may block the edge hosts; check that it admits their addresses (docs/operations/network.md)",
			})
		}
	}
	return findings
}

func (p *Policies) missingInputAdvice() string {
	const addObjects = "add the Services and their workloads to the input"
	if len(p.edgeIPs) == 0 {
		return "give the addresses of the edge hosts with --set gossip.members=ADDRESS,ADDRESS, and " + addObjects
	}
	return addObjects
}

func (p *Policies) allowEdgeHostsCommand(service snapshot.Key, spec corev1.ServiceSpec) []string {
	if len(spec.Selector) == 0 {
		return nil
	}
	type object = map[string]any
	var from []object
	for _, edgeIP := range p.edgeIPs {
		from = append(from, object{"ipBlock": object{"cidr": netip.PrefixFrom(edgeIP, edgeIP.BitLen()).String()}})
	}
	if from == nil {
		from = []object{{"ipBlock": object{"cidr": "NETWORK-OF-THE-EDGE-HOSTS"}}}
	}
	policy := object{
		"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": object{"name": service.Name + "-from-the-edge"},
		"spec": object{"podSelector": object{"matchLabels": spec.Selector}, "ingress": []object{{"from": from}}},
	}
	return []string{"echo " + shell.Quote(report.CompactJSON(policy)) + " | " + report.Kubectl(service.Namespace, "apply", "-f", "-")}
}

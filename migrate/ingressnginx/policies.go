package ingressnginx

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"headgate/gateway/shell"
	"headgate/migrate/report"
)

// ofPolicies finds NetworkPolicies that admit pods such as those of ingress-nginx, but no edge host. The selector of the Service
// stands for the labels of its pods. Ports are not compared.
func (m *migration) ofPolicies(s *corev1.Service) []Finding {
	if s == nil || len(s.Spec.Selector) == 0 {
		return nil
	}
	edges := m.edgeAddresses()
	var names []string
	for _, p := range m.in.policies[s.Namespace] {
		selector, err := metav1.LabelSelectorAsSelector(&p.Spec.PodSelector)
		if err != nil || !selector.Matches(labels.Set(s.Spec.Selector)) || len(p.Spec.PolicyTypes) > 0 && !slices.Contains(p.Spec.PolicyTypes, networkingv1.PolicyTypeIngress) {
			continue
		}
		if slices.ContainsFunc(p.Spec.Ingress, func(rule networkingv1.NetworkPolicyIngressRule) bool { return admits(rule, edges) }) {
			return nil
		}
		names = append(names, p.Name)
	}
	if len(names) == 0 {
		return nil
	}
	return []Finding{{
		Level: NotServed, Lines: []string{admitEdges(s, edges)},
		Message: fmt.Sprintf("the pods of Service %s admit no edge host because of NetworkPolicy %s; add one that does", keyOf(s), strings.Join(unique(names), ", ")),
	}}
}

// edgeAddresses are those of gossip.members.
func (m *migration) edgeAddresses() []netip.Addr {
	var all []netip.Addr
	for _, member := range m.file.Gossip.Peers {
		if address, err := netip.ParseAddr(member); err == nil {
			all = append(all, address)
		} else if withPort, err := netip.ParseAddrPort(member); err == nil {
			all = append(all, withPort.Addr())
		}
	}
	return all
}

// admits takes any ipBlock for enough if the edge hosts are not known.
func admits(rule networkingv1.NetworkPolicyIngressRule, edges []netip.Addr) bool {
	return len(rule.From) == 0 || slices.ContainsFunc(rule.From, func(peer networkingv1.NetworkPolicyPeer) bool {
		return peer.IPBlock != nil && (len(edges) == 0 || slices.ContainsFunc(edges, func(edge netip.Addr) bool {
			has := func(network netip.Prefix) bool { return network.Contains(edge) }
			return slices.ContainsFunc(parseNetworks([]string{peer.IPBlock.CIDR}), has) && !slices.ContainsFunc(parseNetworks(peer.IPBlock.Except), has)
		}))
	})
}

func admitEdges(s *corev1.Service, edges []netip.Addr) string {
	var from []any
	for _, edge := range edges {
		from = append(from, object{"ipBlock": object{"cidr": netip.PrefixFrom(edge, edge.BitLen()).String()}})
	}
	if from == nil {
		from = []any{object{"ipBlock": object{"cidr": "NETWORK-OF-THE-EDGE-HOSTS"}}}
	}
	policy := object{
		"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": object{"name": s.Name + "-from-the-edge"},
		"spec": object{"podSelector": object{"matchLabels": s.Spec.Selector}, "ingress": []any{object{"from": from}}},
	}
	return "echo " + shell.Word(report.Compact(policy)) + " | " + report.Kubectl(s.Namespace, "apply", "-f", "-")
}

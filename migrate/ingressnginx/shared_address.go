package ingressnginx

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"headgate/config"
)

const sharedPool = "shared-with-ingresses"

// sharers returns the other Services on the controller's address. Manifests have no status, so a common sharing key counts unless the
// addresses of both Services are known.
func (m *migration) sharers() (all []*corev1.Service) {
	main := m.exposure.service
	if main == nil {
		return nil
	}
	sharingKey := addressAnnotation(main, "allow-shared-ip")
	for _, s := range m.input.services {
		addresses, hasSameKey := s.Spec.ExternalIPs, false
		if s.Spec.Type == corev1.ServiceTypeLoadBalancer {
			addresses, hasSameKey = externalAddresses(s), sharingKey != "" && addressAnnotation(s, "allow-shared-ip") == sharingKey
		}
		mayShare := hasSameKey && (len(addresses) == 0 || len(m.exposure.addresses) == 0)
		if s != main && (mayShare || overlap(addresses, m.exposure.addresses)) {
			all = append(all, s)
		}
	}
	slices.SortFunc(all, func(a, b *corev1.Service) int { return keyOf(a).Compare(keyOf(b)) })
	return all
}

func (m *migration) sharersOfOtherWorkloads() []*corev1.Service {
	return slices.DeleteFunc(m.sharers(), m.controller.selectedBy)
}

func (m *migration) addressesOfSharer(s *corev1.Service) []string {
	if own := externalAddresses(s); len(own) > 0 {
		return sortedUnique(own)
	}
	return m.exposure.addresses[:1]
}

func describeServices(all ...*corev1.Service) string {
	var names []string
	for _, s := range all {
		names = append(names, "Service "+keyOf(s).String())
	}
	return strings.Join(names, ", ")
}

func (m *migration) addSharedPool(controllers ...*migration) error {
	var addresses, namespaces []string
	for _, part := range controllers {
		if !part.takesOverAddress() {
			continue
		}
		for _, s := range part.sharersOfOtherWorkloads() {
			addresses = append(addresses, part.addressesOfSharer(s)...)
			namespaces = append(namespaces, s.Namespace)
		}
	}
	addresses = slices.DeleteFunc(addresses, func(text string) bool {
		_, err := netip.ParseAddr(text)
		return err != nil
	})
	if len(addresses) == 0 {
		return nil
	}
	m.file.LoadBalancer.Pools = []config.Pool{
		{Name: sharedPool, Addresses: sortedUnique(addresses), AutoAssign: new(false), Namespaces: sortedUnique(namespaces)},
	}
	return m.file.WriteList("loadBalancer.pools", "this pool is for the Services that share the address of ingress-nginx")
}

func (m *migration) reviewSharedAddress() {
	for _, s := range m.sharersOfOtherWorkloads() {
		subject, shares := describeServices(s), "it shares the address of "+m.exposure.subject()
		switch {
		case !m.takesOverAddress():
			m.addFinding(Different, subject, shares+", so DNS names that move to headgate no longer reach it; give its clients another name"+
				m.takeoverAdvice())
		case len(m.file.Namespaces) > 0 && !slices.Contains(m.file.Namespaces, s.Namespace):
			m.addFinding(NotServed, subject, shares+" and must move with it, but its namespace is not watched; give --set namespaces="+
				strings.Join(m.file.Namespaces, ",")+","+s.Namespace)
		default:
			m.addFinding(Different, subject, shares+", so the plan moves it to headgate in the same step; "+
				"its pods then see the edge hosts as their clients, so check its network policies and bans")
		}
	}
}

func (m *migration) takeoverAdvice() string {
	if !m.canTakeOverAddress() {
		return ""
	}
	flag := "--set vip.addresses="
	if m.class != nil {
		flag = "--class-address " + m.class.Name + "="
	}
	return ", or give " + flag + m.exposure.addresses[0] + " for a plan that moves the address with both Services"
}

// planNamesOfSharers must precede the handover of the status, with which external-dns moves the names.
func (m *migration) planNamesOfSharers() {
	if sharers := m.sharersOfOtherWorkloads(); len(sharers) > 0 && !m.takesOverAddress() {
		m.addStep(Step{Text: "Check the clients of " + describeServices(sharers...) +
			". If they use a DNS name of ingress-nginx or of an Ingress, give them another name that keeps pointing at the old address."}, Step{})
	}
}

package kubestatus

import (
	"fmt"

	networkingv1 "k8s.io/api/networking/v1"
)

func parseClassAddresses(byClass map[string][]string) (map[string][]networkingv1.IngressLoadBalancerIngress, error) {
	parsed := map[string][]networkingv1.IngressLoadBalancerIngress{}
	for class, list := range byClass {
		addresses, err := parseAddresses(list)
		if err != nil {
			return nil, fmt.Errorf("class %s: %w", class, err)
		}
		parsed[class] = addresses
	}
	return parsed, nil
}

// The caller must hold w.mu.
func (w *Writer) addressesOf(class string) []networkingv1.IngressLoadBalancerIngress {
	if classAddresses := w.classAddresses[class]; len(classAddresses) > 0 {
		return classAddresses
	}
	return w.addresses
}

// The caller must hold w.mu.
func (w *Writer) areOurAddresses(status []networkingv1.IngressLoadBalancerIngress) bool {
	for _, classAddresses := range w.classAddresses {
		if w.hosts.isPartOf(status, classAddresses) {
			return true
		}
	}
	return w.hosts.isPartOf(status, w.addresses)
}

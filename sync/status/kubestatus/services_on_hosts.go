package kubestatus

import (
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"

	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
)

// outdatedStatusesOnHosts lists the Services whose status has the wrong addresses of hosts. That includes the Services that have left the
// hosts, unless inPools replaces their status. The caller must hold w.mu.
func (w *Writer) outdatedStatusesOnHosts(d *Desired, inPools []serviceStatus) (outdated []serviceStatus) {
	isHandled := map[snapshot.Key]bool{}
	for _, want := range inPools {
		isHandled[want.service.Key] = true
	}
	for _, placed := range d.ServicesOnHosts {
		service := findLoadBalancer(d.Snapshot, placed.Key)
		if service == nil || service.Applied() {
			continue
		}
		isHandled[placed.Key] = true
		have := service.LoadBalancer.Status
		want := w.hosts.statusOf(service, placed)
		hasAddresses := slices.Equal(have.Addresses, want.addresses)
		if hasAddresses && have.PortsOnHosts == snapshot.ListStatusPorts(want.entries()) {
			continue
		}
		if hasAddresses { // The Service's ports were edited, which is no conflict with another controller.
			delete(w.rewrites, service.UID)
		}
		outdated = append(outdated, want)
	}
	// Another installation of headgate writes under the same name, but has other addresses.
	isPublished := func(a netip.Addr) bool {
		return slices.ContainsFunc(w.addresses, func(entry networkingv1.IngressLoadBalancerIngress) bool { return entry.IP == a.String() })
	}
	for _, service := range d.Snapshot.Services {
		lb := service.LoadBalancer
		if lb != nil && lb.Status.PortsOnHosts != "" && !isHandled[service.Key] && slices.ContainsFunc(lb.Status.Addresses, isPublished) {
			outdated = append(outdated, serviceStatus{service: service})
		}
	}
	return outdated
}

// statusOf leaves out the address of a host that serves none of the Service's ports.
func (h Hosts) statusOf(service *snapshot.Service, placed compose.ServiceOnHosts) serviceStatus {
	status := serviceStatus{service: service, ports: map[netip.Addr][]corev1.PortStatus{}}
	for _, a := range placed.Addresses {
		for _, port := range placed.Ports {
			if !h.isTaken(a, port, placed.Taken) {
				protocol := corev1.Protocol(strings.ToUpper(string(port.Transport)))
				status.ports[a] = append(status.ports[a], corev1.PortStatus{Port: int32(port.Number), Protocol: protocol})
			}
		}
		if len(status.ports[a]) > 0 {
			status.addresses = append(status.addresses, a)
		}
	}
	status.addresses = withoutWithdrawn(h, status.addresses, service.LoadBalancer.Status.Addresses, netip.Addr.String)
	return status
}

func (h Hosts) isTaken(a netip.Addr, port compose.Port, takenHere []compose.Port) bool {
	state, hasKnownHost := h.Addresses[a.String()]
	if hasKnownHost && state.Host != "" {
		return slices.Contains(h.TakenPorts[state.Host], port)
	}
	if !hasKnownHost { // The address may lead to any host.
		for _, taken := range h.TakenPorts {
			if slices.Contains(taken, port) {
				return true
			}
		}
	}
	return slices.Contains(takenHere, port)
}

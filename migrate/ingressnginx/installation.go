package ingressnginx

import (
	"fmt"
	"maps"
	"slices"

	"headgate/config"
	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
)

// whoReachesController applies the rules that the migrations from all products share.
func (m *migration) whoReachesController() framework.Exposure {
	const noOrigin = ""
	var services []*framework.Object
	for _, key := range slices.SortedFunc(maps.Keys(m.input.services), snapshot.Key.Compare) {
		s := m.input.services[key]
		isMainService := s == m.exposure.service
		if m.controller.selectedBy(s) || isMainService {
			services = append(services, framework.NewObject(noOrigin, framework.ToMap(s), s.Namespace))
		}
	}
	podTemplate := framework.NewObject(noOrigin, framework.ToMap(m.controller.podTemplate), m.controller.Namespace)
	exposure, _ := framework.ExposureOf(services, podTemplate.Field)
	return exposure
}

// blockClientsIfPrivate prevents the migration from publishing a private controller's routes on the edge hosts, the machines that run
// headgate. If the controller is reachable only inside the cluster or a Tailscale network, the generated configuration rejects all
// clients until the user decides who may connect. A load balancer that might be internal only causes a warning.
func (m *migration) blockClientsIfPrivate() {
	const key = "block.cidrs"
	switch m.whoReachesController() {
	case framework.Private:
		if m.class != nil {
			m.blockClass()
			return
		}
		explanation := "all networks, because " + m.controller.String() + " is private"
		m.setKey(key, explanation, "0.0.0.0/0", "::/0")
		m.askForKey(key, NotServed, m.controller.String(),
			fmt.Sprintf("the class %q is reachable only inside the cluster or a tailnet, but headgate runs on the edge; "+
				"to keep it private, %[2]s rejects all HTTP clients with 403; restrict access in the firewall of the edge hosts, including TCP, "+
				"UDP and TLS passthrough, and then pass --set %[2]s=", m.controller.ingressClassFlag(), key))
	case framework.Internal:
		m.addFinding(Different, m.controller.String(), "its load balancer may be an internal one; if so, give headgate a private address too")
	case framework.Public:
	}
}

// blockClass rejects all requests to a private controller's ingress class when several controllers are migrated together. The global
// key block.cidrs would block the public classes too. Instead, the class references an EdgePolicy that does not exist yet, so it fails
// closed until the user creates that policy.
func (m *migration) blockClass() {
	// The policy belongs in headgate's own namespace, where its Lease is too.
	key := snapshot.Key{Namespace: m.file.Status.LeaseNamespace, Name: m.class.Name + "-private"}
	m.class.Policies = append(m.class.Policies, config.DefaultPolicy{Use: key.String()})
	m.addFinding(NotServed, m.controller.String(),
		fmt.Sprintf("the class %q is reachable only inside the cluster or a tailnet, but headgate would expose it at the edge, "+
			"so the class fails closed; create the EdgePolicy %s with the networks of its clients in clients.allow, "+
			"and restrict TCP and UDP ports in the firewall of the edge hosts", m.class.Name, key))
}

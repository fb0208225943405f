package ingressnginx

import (
	"fmt"
	"maps"
	"slices"

	"headgate/config"
	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
)

// installation describes the controller as the other products' installations are described. It has neither checks nor issuers to move:
// headgate reads the controller's ConfigMap and serves its class, so both also apply to the Ingresses that are added later.
func (m *migration) installation() *framework.Installation {
	var services []*framework.Object
	for _, key := range slices.SortedFunc(maps.Keys(m.in.services), snapshot.Key.Compare) {
		if s := m.in.services[key]; m.old.selectedBy(s) || s == m.front.service {
			services = append(services, framework.NewObject("", framework.Plain(s), s.Namespace))
		}
	}
	pods := framework.NewObject("", framework.Plain(m.old.pod), m.old.Namespace)
	exposure, _ := framework.ExposureOf(services, pods.Field)
	return &framework.Installation{
		Product: "ingress-nginx", Name: m.old.Name, Exposure: exposure,
		Scope: framework.Scope{Classes: []string{m.old.class()}, Namespaces: m.file.Namespaces},
	}
}

// keepPrivate refuses all clients if the controller is not public today, until a person says who may reach the edge hosts.
func (m *migration) keepPrivate() {
	const key = "block.cidrs"
	switch in := m.installation(); in.Exposure {
	case framework.Private:
		if m.class != nil {
			m.closeClass()
			return
		}
		m.derive(key, "all networks, because "+m.old.String()+" is private", "0.0.0.0/0", "::/0")
		m.askFor(key, NotServed, m.old.String(), fmt.Sprintf("the class %q is reachable only inside the cluster or a tailnet, and headgate "+
			"is on the edge, so %[2]s gives all HTTP clients 403; restrict the edge hosts in their firewall, also for TCP, UDP and TLS "+
			"passthrough, and then give --set %[2]s=", in.Scope.Classes[0], key))
	case framework.Internal:
		m.say(Different, m.old.String(), "its load balancer may be an internal one; give headgate an address that is as private")
	case framework.Public:
	}
}

// closeClass is for one of several controllers, where block.cidrs would also refuse the clients of the public classes.
func (m *migration) closeClass() {
	key := snapshot.Key{Namespace: m.file.Status.LeaseNamespace, Name: m.class.Name + "-private"}
	m.class.Policies = append(m.class.Policies, config.DefaultPolicy{Use: key.String()})
	m.say(NotServed, m.old.String(), fmt.Sprintf("the class %q is reachable only inside the cluster or a tailnet, and headgate is on the "+
		"edge, so the class fails closed; create the EdgePolicy %s with the networks of its clients in clients.allow, and restrict TCP "+
		"and UDP ports in the firewall of the edge hosts", m.class.Name, key))
}

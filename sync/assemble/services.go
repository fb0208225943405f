package assemble

import (
	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/ipam"
	"headgate/gateway/reach"
	"headgate/gateway/translate/services"
)

// withServices adds the options for TCP and UDP traffic: Services of type LoadBalancer, ingress-nginx's tcp-services and udp-services
// ConfigMaps, the virtual IP of the Kubernetes control plane, and the reserved ports.
func withServices(c config.Config, o compose.Options) compose.Options {
	if l := c.LoadBalancer; l.Enabled() {
		o.Sources = append(o.Sources, services.LoadBalancers{Class: l.Class, WithoutClass: l.WithoutClass})
		o.Addresses = ipam.Config{MetalLBNamespace: l.MetalLBNamespace, PerNamespace: l.PerNamespace, ByStatus: c.Kubeconfig != "", ByHash: c.Kubeconfig == ""}
		o.DirectReturn = l.DirectReturn
		for _, p := range l.Pools {
			o.Addresses.Pools = append(o.Addresses.Pools, p.Parsed())
		}
	}
	tcp, hasTCP := config.ParseKey(c.Compat.IngressNginx.TCPServices)
	udp, hasUDP := config.ParseKey(c.Compat.IngressNginx.UDPServices)
	if classes := classPortMaps(c); hasTCP || hasUDP || classes != nil {
		o.Sources = append(o.Sources, services.PortMaps{TCP: tcp, UDP: udp, Classes: classes})
	}
	o.ControlPlane = reach.ControlPlane{VIP: c.VIP.ControlPlane.VIP(), Endpoints: c.VIP.ControlPlane.Endpoints()}
	o.HostPorts = hostPorts(c)
	return o
}

// hostPorts lists the ports that headgate uses itself or that the administrator has reserved, each with its configuration key.
func hostPorts(c config.Config) []compose.HostPort {
	ports := []compose.HostPort{
		{Port: c.Gossip.Listen.Port(), Setting: "gossip.listen"},
		{Port: c.VIP.Listen.Port(), Setting: "vip.listen"},
		{Port: uint16(c.VIP.FlowPort), Setting: "vip.flowPort"},
		{Port: uint16(c.Reach.VXLANPort), Setting: "reach.vxlanPort"},
	}
	if a, on := c.Webhook.Address(); on {
		ports = append(ports, compose.HostPort{Port: a.Port(), Setting: "webhook.listen", OnVIPs: true})
	}
	if remote := c.Metrics.Remote.Address(); remote.IsValid() {
		ports = append(ports, compose.HostPort{Port: remote.Port(), Setting: "metrics.remote.listen"})
	}
	for _, port := range c.ReservedPorts {
		ports = append(ports, compose.HostPort{Port: uint16(port), Setting: "reservedPorts"})
	}
	return ports
}

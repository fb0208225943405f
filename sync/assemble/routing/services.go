package routing

import (
	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/ipam"
	"headgate/gateway/reach"
	"headgate/gateway/translate/services"
)

// withStreamOptions adds the options for TCP and UDP traffic: Services of type LoadBalancer, ingress-nginx's tcp-services and udp-services
// ConfigMaps, the virtual IP of the Kubernetes control plane, and the reserved ports.
// Each entry of options.Sources is a translator that reads one kind of Kubernetes object for the build of the routing model.
func withStreamOptions(c config.Config, options compose.Options) compose.Options {
	if lb := c.LoadBalancer; lb.Enabled() {
		options.Sources = append(options.Sources, services.LoadBalancers{Class: lb.Class, WithoutClass: lb.WithoutClass})
		// All edge hosts must give a Service the same address. If there is a cluster, the hosts agree through the Service's status
		// (WaitsForStatus). If the objects come from files, each host derives the address from a hash of the Service's name (ByHash).
		options.Addresses = ipam.Config{
			MetalLBNamespace: lb.MetalLBNamespace, MaxObjectsPerNamespace: lb.PerNamespace,
			WaitsForStatus: c.Kubeconfig != "", ByHash: c.Kubeconfig == "",
		}
		options.DirectReturn = lb.DirectReturn // pods respond to clients without passing through the edge host
		for _, p := range lb.Pools {
			options.Addresses.Pools = append(options.Addresses.Pools, p.Parsed())
		}
	}
	// Each of these two settings is the "namespace/name" of a ConfigMap, or empty.
	tcp, hasTCP := config.ParseKey(c.Compat.IngressNginx.TCPServices)
	udp, hasUDP := config.ParseKey(c.Compat.IngressNginx.UDPServices)
	classes := classPortMaps(c) // an Ingress class may have its own tcp-services and udp-services ConfigMaps
	if hasTCP || hasUDP || classes != nil {
		options.Sources = append(options.Sources, services.PortMaps{TCP: tcp, UDP: udp, Classes: classes})
	}
	options.ControlPlane = reach.ControlPlane{VIP: c.VIP.ControlPlane.VIP(), Endpoints: c.VIP.ControlPlane.Endpoints()}
	options.HostPorts = hostPorts(c)
	return options
}

// hostPorts lists the ports that headgate uses itself or that the administrator has reserved, each with its configuration key. A port is
// normally reserved only on the host's own addresses. With OnVIPs, it is reserved on the VIPs too.
func hostPorts(c config.Config) []compose.HostPort {
	ports := []compose.HostPort{
		{Port: c.Gossip.Listen.Port(), Setting: "gossip.listen"},
		{Port: c.VIP.Listen.Port(), Setting: "vip.listen"},
		{Port: uint16(c.VIP.FlowPort), Setting: "vip.flowPort"},
		{Port: uint16(c.Reach.VXLANPort), Setting: "reach.vxlanPort"},
	}
	if address, enabled := c.Webhook.Address(); enabled {
		ports = append(ports, compose.HostPort{Port: address.Port(), Setting: "webhook.listen", OnVIPs: true})
	}
	if remote := c.Metrics.Remote.Address(); remote.IsValid() {
		ports = append(ports, compose.HostPort{Port: remote.Port(), Setting: "metrics.remote.listen"})
	}
	for _, port := range c.ReservedPorts {
		ports = append(ports, compose.HostPort{Port: uint16(port), Setting: "reservedPorts"})
	}
	return ports
}

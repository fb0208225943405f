package routing

import (
	"headgate/config"
	"headgate/gateway/compose"
	"headgate/gateway/ipam"
	"headgate/gateway/reach"
	"headgate/gateway/translate/services"
)

func withStreamOptions(c config.Config, options compose.Options) compose.Options {
	if lb := c.LoadBalancer; lb.Enabled() {
		options.Sources = append(options.Sources, services.LoadBalancers{Class: lb.Class, WithoutClass: lb.WithoutClass})
		// All edge hosts must give a Service the same address. If there is a cluster, the hosts agree through the Service's status
		// (WaitsForStatus). If the objects come from files, each host derives the address from a hash of the Service's name (ByHash).
		options.Addresses = ipam.Config{
			MetalLBNamespace: lb.MetalLBNamespace, MaxObjectsPerNamespace: lb.PerNamespace,
			WaitsForStatus: c.Kubeconfig != "", ByHash: c.Kubeconfig == "", InGroup: c.InGroup(),
		}
		options.DirectReturn = lb.DirectReturn
		if lb.OnHosts {
			options.OnHosts.Published, options.OnHosts.Local = c.Publish.IPs(), c.Publish.IPs() // The daemon knows Local better.
		}
		for _, p := range lb.Pools {
			options.Addresses.Pools = append(options.Addresses.Pools, p.Parsed())
		}
	}
	tcp, hasTCP := config.ParseKey(c.Compat.IngressNginx.TCPServices)
	udp, hasUDP := config.ParseKey(c.Compat.IngressNginx.UDPServices)
	classes := classPortMaps(c)
	if hasTCP || hasUDP || classes != nil {
		options.Sources = append(options.Sources, services.PortMaps{TCP: tcp, UDP: udp, Classes: classes})
	}
	options.ControlPlane = reach.ControlPlane{VIP: c.VIP.ControlPlane.VIP(), Endpoints: c.VIP.ControlPlane.Endpoints()}
	options.HostPorts = hostPorts(c)
	return options
}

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

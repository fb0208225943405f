package doctor

import (
	"context"
	"net"
	"net/netip"
)

// Doctor implements `headgate doctor`. Its report starts with the health conditions of the running host, followed by the checks of
// Run. It then checks the host's environment: capabilities, the other gateway hosts and the network path to them, the virtual IP
// addresses (VIPs), the pods, and conflicting services.
//
// These checks send a few packets: probes for the VIPs, a handshake and pings to the other hosts, connections to some pods, and
// connections between the hosts to each port that they serve.
func Doctor(ctx context.Context, s Subject) Report {
	r := start(s)
	r.deep = true
	r.askDaemon(ctx)
	r.reportConditions()
	// The other hosts are contacted first, so that the kernel knows their hardware addresses, which identify the owner of a VIP.
	for _, p := range append(parts(), []part{
		{"privileges", (*run).capabilities},
		{"gossip", (*run).gossip},
		{"ports", (*run).trial},
		{"mtu", (*run).pathMTU},
		{"redirects", (*run).checkRedirects},
		{"vip", (*run).vips},
		{"bgp", (*run).bgp},
		{"bgp", (*run).routingDaemons},
		{"streams", (*run).streamProcess},
		{"forwarding", (*run).forwarding},
		{"services", (*run).services},
	}...) {
		r.area = p.area
		p.look(r, ctx)
	}
	return Report{Lines: r.lines}
}

// localAddresses returns the IP addresses of this host, each mapped to the name of its interface.
func own() (map[netip.Addr]string, error) {
	all, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	list := map[netip.Addr]string{}
	for _, i := range all {
		addresses, err := i.Addrs()
		if err != nil {
			return nil, err
		}
		for _, a := range addresses {
			if p, err := netip.ParsePrefix(a.String()); err == nil {
				list[p.Addr().Unmap()] = i.Name
			}
		}
	}
	return list, nil
}

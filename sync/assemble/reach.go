package assemble

import (
	"time"

	"headgate/config"
	"headgate/gateway/reach"
)

// ReachOptions returns the options for planning how this host reaches pods, for example through IP routes or VXLAN.
func ReachOptions(c config.Config) reach.Options {
	r := c.Reach
	options := reach.Options{
		Mode: r.Mode, MayAddRoutes: r.Routes, VXLAN: r.VXLAN, VXLANPort: uint16(r.VXLANPort), WatchNodes: r.WatchNodes, PodCIDRs: r.PodCIDRs,
		ProbeInterval: time.Duration(r.ProbeInterval), RouteDrainTime: time.Duration(r.Drain), VIPs: c.VIP.IPs(),
		StartedByHand: c.Proxy.StopWithDaemon,
		// SNAT says whether forwarded connections use the VIP as their source address. The planner needs to know, because its health probes must
		// use the same source address.
		SNAT: reach.SNAT{AlwaysVIP: c.VIP.SNAT == config.SNATVIP, NeverVIP: c.VIP.SNAT == config.SNATHost, BGP: len(c.BGP.Peers) > 0},
	}
	// The planner must not add a route to a pod network that contains a name server's address, because it would divert the DNS queries.
	for _, server := range c.DNS.Servers {
		options.Resolvers = append(options.Resolvers, server.Addr())
	}
	return options
}

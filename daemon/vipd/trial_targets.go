package vipd

import (
	"context"
	"net/netip"
	"slices"

	"headgate/api/vipclient"
	"headgate/config"
	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/sync/assemble"
	"headgate/sync/stream/relay"
)

// portTarget is a TCP port that "headgate doctor" tests by connecting to it from another edge host.
type target struct {
	vipclient.Target
	service *forward.Service // nil if the kernel has no rule for the port
}

// inboundOnly reports whether the port is tested only when the doctor runs on the host that serves the port.
func (t target) inboundOnly() bool {
	return t.Use == vipclient.OwnListener || t.Use == vipclient.Webhook || t.Use == vipclient.RemoteMetrics
}

// portCheckTargets returns every port that this host is willing to connect to, for its own check or for another host's. The list
// depends only on this host's configuration, its services and the other hosts that are alive.
func (p *Process) targets(ctx context.Context) map[netip.AddrPort]target {
	all := map[netip.AddrPort]target{}
	group := p.groupStatus()
	v := p.services.served.Load()
	listeners := slices.Concat(p.config.Listeners.HTTP, p.config.Listeners.HTTPS)
	p.addHostTargets(all, group, listeners)

	owners := map[string]string{} // by the name of the VIP group
	for _, vip := range group.VIPs {
		owners[vip.Name] = string(vip.Owner)
	}
	// addVIPPort adds a port of a VIP that has an owner. A wildcard address stands for all VIPs of its IP family.
	add := func(at netip.AddrPort, s *forward.Service) {
		addresses := []netip.Addr{at.Addr()}
		if at.Addr().IsUnspecified() {
			addresses = v.openVIPs()
		}
		for _, a := range addresses {
			t := target{vipclient.Target{Address: netip.AddrPortFrom(a, at.Port()), Use: vipclient.InProcess, Host: owners[v.vipOf[a]]}, s}
			if s != nil && !s.Local {
				t.Use = vipclient.InKernel
			}
			// A service on a specific address takes precedence over a wildcard service on the same port.
			known := all[t.Address].service
			if t.Host != "" && a.Is4() == at.Addr().Is4() && (known == nil || known.Address.Addr().IsUnspecified()) {
				all[t.Address] = t
			}
		}
	}
	streams, _ := relay.Ask(ctx, assemble.PathsOf(p.config).ProxyDir) // an error is normal: most hosts run no relay
	for _, s := range streams.Streams {
		if s.Transport == model.TCP && s.Error == "" {
			listeners = append(listeners, s.Address)
		}
	}
	for _, at := range listeners {
		add(at, nil)
	}
	for key, s := range v.services {
		if p.throttle.yield(); key.Transport == model.TCP {
			add(key.Address, s)
		}
	}
	vipOwners := map[netip.Addr]string{}
	for _, a := range v.openVIPs() {
		vipOwners[a] = owners[v.vipOf[a]]
	}
	for _, t := range daemonTargets(p.config, p.host, p.hostAddresses(group), vipOwners) {
		if _, taken := all[t.Address]; !taken {
			all[t.Address] = target{Target: t}
		}
	}
	for _, addresses := range group.OccupiedAddresses() {
		for at := range all {
			if slices.Contains(addresses, at.Addr().String()) {
				delete(all, at) // another machine is using this address
			}
		}
	}
	return all
}

// addHostTargets adds the ports on the fixed addresses of this host and the other live hosts: gossip, heartbeats, flow replication and
// the wildcard listeners.
func (p *Process) addHostTargets(all map[netip.AddrPort]target, group vipclient.Status, listeners []netip.AddrPort) {
	ports := map[string][]netip.AddrPort{p.host: {p.gossip.Address(), p.detector.Address()}}
	for _, m := range group.Members {
		if known := p.members.find(string(m.Host)); m.Alive && known.address.IsValid() {
			ports[string(m.Host)] = []netip.AddrPort{known.gossip, known.address}
		}
	}
	for host, list := range ports {
		own := list[0].Addr()
		if c := p.services.copier; c != nil && p.services.served.Load().inKernel() > 0 {
			list = append(list, netip.AddrPortFrom(own, c.Listen.Port()))
		}
		for _, at := range list {
			all[at] = target{Target: vipclient.Target{Address: at, Use: vipclient.BetweenHosts, Host: host}}
		}
		for _, l := range listeners {
			if at := netip.AddrPortFrom(own, l.Port()); l == model.AllAddresses(at) {
				all[at] = target{Target: vipclient.Target{Address: at, Use: vipclient.OwnListener, Host: host}}
			}
		}
	}
}

// hostAddresses returns the addresses of this host and the other live hosts, by host name. Each list starts with the gossip address.
func (p *Process) hostAddresses(group vipclient.Status) map[string][]netip.Addr {
	hosts := map[string][]netip.Addr{p.host: {p.gossip.Address().Addr()}}
	for _, m := range group.Members {
		if known := p.members.find(string(m.Host)); m.Alive && known.address.IsValid() {
			hosts[string(m.Host)] = append([]netip.Addr{known.gossip.Addr()}, known.own...)
		}
	}
	return hosts
}

// daemonTargets returns the ports of the admission webhook and of metrics.remote. This host does not know on which address another
// host listens, so it lists its own port numbers on all addresses of that host.
func daemonTargets(c config.Config, self string, hosts map[string][]netip.Addr, vipOwners map[netip.Addr]string) []vipclient.Target {
	var list []vipclient.Target
	for _, listener := range vipclient.DaemonListeners(c) {
		add := func(host string, a netip.Addr) {
			list = append(list, vipclient.Target{Address: netip.AddrPortFrom(a, listener.Address.Port()), Use: listener.Use, Host: host})
		}
		listen := listener.Address.Addr()
		owner, onVIP := vipOwners[listen]
		if owner != "" {
			add(owner, listen)
		}
		if onVIP || listen.IsUnspecified() {
			// Testing the host's fixed address shows whether the port will be open once the VIP fails over to this host.
			add(self, hosts[self][0])
		} else {
			add(self, listen)
		}
		for host, addresses := range hosts {
			for _, a := range addresses {
				if host != self {
					add(host, a)
				}
			}
		}
	}
	return list
}

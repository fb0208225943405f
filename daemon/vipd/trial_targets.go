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

type target struct {
	vipclient.Target
	service *forward.Service // nil if the kernel has no rule for it
}

// inboundOnly reports whether only the doctor of the target's own host judges the port.
func (t target) inboundOnly() bool {
	return t.Use == vipclient.OwnListener || t.Use == vipclient.Webhook || t.Use == vipclient.RemoteMetrics
}

// targets are all that this host connects to in a trial, whoever asks. They follow from its own configuration, its own services and
// the members that it hears.
func (p *Process) targets(ctx context.Context) map[netip.AddrPort]target {
	all := map[netip.AddrPort]target{}
	group := p.groupStatus()
	v := p.services.served.Load()
	listeners := slices.Concat(p.config.Listeners.HTTP, p.config.Listeners.HTTPS)
	p.addHostTargets(all, group, listeners)

	owners := map[string]string{}
	for _, vip := range group.VIPs {
		owners[vip.Name] = string(vip.Owner)
	}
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
			// The port of an address goes before the same port of all addresses.
			known := all[t.Address].service
			if t.Host != "" && a.Is4() == at.Addr().Is4() && (known == nil || known.Address.Addr().IsUnspecified()) {
				all[t.Address] = t
			}
		}
	}
	streams, _ := relay.Ask(ctx, assemble.PathsOf(p.config).ProxyDir) // most hosts have none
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
				delete(all, at) // it is another machine's
			}
		}
	}
	return all
}

// addHostTargets adds the ports on the own addresses of this host and of the members that are alive.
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

// hostAddresses returns the addresses of this host and of the members that are alive. The first of each host is that of its gossip.
func (p *Process) hostAddresses(group vipclient.Status) map[string][]netip.Addr {
	hosts := map[string][]netip.Addr{p.host: {p.gossip.Address().Addr()}}
	for _, m := range group.Members {
		if known := p.members.find(string(m.Host)); m.Alive && known.address.IsValid() {
			hosts[string(m.Host)] = append([]netip.Addr{known.gossip.Addr()}, known.own...)
		}
	}
	return hosts
}

// daemonTargets returns the ports of the admission webhook and of metrics.remote. This host does not know on which address a member
// listens, so it allows its own port numbers on all addresses of that member.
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
			// A host that does not own the VIP learns from its own address whether the port will be open after a failover.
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

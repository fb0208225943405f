package vipd

import (
	"context"
	"net/netip"
	"slices"

	"headgate/api/vipclient"
	"headgate/config"
	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/internal/realtime"
	"headgate/sync/assemble"
	"headgate/sync/stream/relay"
)

// portTarget is a TCP port that "headgate doctor" tests by connecting to it from another edge host.
type portTarget struct {
	vipclient.Target
	service *forward.Service // nil if the kernel has no rule for the port
}

// inboundOnly reports whether the doctor tests this port only on the host where it runs.
func (t portTarget) inboundOnly() bool {
	return t.Use == vipclient.OwnListener || t.Use == vipclient.Webhook || t.Use == vipclient.RemoteMetrics
}

// portCheckTargets returns every port that this host is willing to connect to, for its own check or for another host's. The list
// depends only on this host's configuration, its services and the other hosts that are alive.
func (p *Process) portCheckTargets(ctx context.Context) map[netip.AddrPort]portTarget {
	targets := map[netip.AddrPort]portTarget{}
	group := p.groupStatus()
	state := p.services.View()
	listeners := slices.Concat(p.config.Listeners.HTTP, p.config.Listeners.HTTPS)
	p.addHostTargets(targets, group, listeners)

	ownerByVIPName := map[string]string{}
	for _, vip := range group.VIPs {
		ownerByVIPName[vip.Name] = string(vip.Owner)
	}
	addVIPPort := func(addrPort netip.AddrPort, service *forward.Service) {
		addresses := []netip.Addr{addrPort.Addr()}
		if addrPort.Addr().IsUnspecified() {
			addresses = state.WildcardVIPs
		}
		for _, a := range addresses {
			owner := ownerByVIPName[state.VIPOf[a]]
			if owner == "" || a.Is4() != addrPort.Addr().Is4() {
				continue
			}
			t := portTarget{
				Target:  vipclient.Target{Address: netip.AddrPortFrom(a, addrPort.Port()), Use: vipclient.InProcess, Host: owner},
				service: service,
			}
			if service != nil && !service.Local {
				t.Use = vipclient.InKernel
			}
			// A service on 192.0.2.10:80 takes precedence over one on 0.0.0.0:80. So keep an earlier target whose service has a specific address,
			// and replace any other.
			existingService := targets[t.Address].service
			if existingService == nil || existingService.Address.Addr().IsUnspecified() {
				targets[t.Address] = t
			}
		}
	}
	// The kernel's services come second, and replace a target on the same port.
	for _, addrPort := range slices.Concat(listeners, p.streamProcessTCPPorts(ctx)) {
		addVIPPort(addrPort, nil)
	}
	for key, s := range state.Services {
		realtime.Yield()
		if key.Transport == model.TCP {
			addVIPPort(key.Address, s)
		}
	}
	ownerByAddress := map[netip.Addr]string{}
	for _, a := range state.WildcardVIPs {
		ownerByAddress[a] = ownerByVIPName[state.VIPOf[a]]
	}
	for _, t := range daemonTargets(p.config, p.host, p.hostAddresses(group), ownerByAddress) {
		if _, taken := targets[t.Address]; !taken {
			targets[t.Address] = portTarget{Target: t}
		}
	}
	// Leave out the VIPs that a machine outside the group is using too. A test would connect to that machine.
	for _, addresses := range group.OccupiedAddresses() {
		for addrPort := range targets {
			if slices.Contains(addresses, addrPort.Addr().String()) {
				delete(targets, addrPort)
			}
		}
	}
	return targets
}

func (p *Process) streamProcessTCPPorts(ctx context.Context) (ports []netip.AddrPort) {
	status, _ := relay.FetchStatus(ctx, assemble.PathsOf(p.config).ProxyDir) // An error is normal: most hosts do not run that process.
	for _, s := range status.Streams {
		if s.Transport == model.TCP && s.Error == "" {
			ports = append(ports, s.Address)
		}
	}
	return ports
}

func (p *Process) addHostTargets(targets map[netip.AddrPort]portTarget, group vipclient.Status, listeners []netip.AddrPort) {
	type memberPorts struct{ gossip, heartbeat netip.AddrPort }
	portsByHost := map[string]memberPorts{p.host: {gossip: p.members.gossip.Address(), heartbeat: p.members.detector.Address()}}
	for _, m := range group.Members {
		if known := p.members.find(string(m.Host)); m.Alive && known.heartbeatAddress.IsValid() {
			portsByHost[string(m.Host)] = memberPorts{gossip: known.gossipAddress, heartbeat: known.heartbeatAddress}
		}
	}
	for host, ports := range portsByHost {
		hostIP := ports.gossip.Addr()
		hostPorts := []netip.AddrPort{ports.gossip, ports.heartbeat}
		// The port for replicating connection tracking entries only matters if the kernel forwards any service.
		if c := p.services.Replicator; c != nil && p.services.View().InKernel > 0 {
			hostPorts = append(hostPorts, netip.AddrPortFrom(hostIP, c.Listen.Port()))
		}
		for _, addrPort := range hostPorts {
			targets[addrPort] = portTarget{Target: vipclient.Target{Address: addrPort, Use: vipclient.BetweenHosts, Host: host}}
		}
		for _, l := range listeners {
			// A listener on 0.0.0.0 or :: is also reachable on the host's own address of that family.
			addrPort := netip.AddrPortFrom(hostIP, l.Port())
			wildcardOfSameFamily := model.AllAddresses(addrPort)
			if l == wildcardOfSameFamily {
				targets[addrPort] = portTarget{Target: vipclient.Target{Address: addrPort, Use: vipclient.OwnListener, Host: host}}
			}
		}
	}
}

// Each list starts with the gossip address.
func (p *Process) hostAddresses(group vipclient.Status) map[string][]netip.Addr {
	hosts := map[string][]netip.Addr{p.host: {p.members.ownIP()}}
	for _, m := range group.Members {
		if known := p.members.find(string(m.Host)); m.Alive && known.heartbeatAddress.IsValid() {
			hosts[string(m.Host)] = append([]netip.Addr{known.gossipAddress.Addr()}, known.linkAddresses...)
		}
	}
	return hosts
}

// self is this host's name, and hosts has the addresses of each host, beginning with its gossip address. vipOwners maps each VIP to the
// name of its owner, or to "" if it has none.
func daemonTargets(c config.Config, self string, hosts map[string][]netip.Addr, vipOwners map[netip.Addr]string) []vipclient.Target {
	var list []vipclient.Target
	for _, listener := range vipclient.DaemonListeners(c) {
		add := func(host string, a netip.Addr) {
			list = append(list, vipclient.Target{Address: netip.AddrPortFrom(a, listener.Address.Port()), Use: listener.Use, Host: host})
		}
		listenIP := listener.Address.Addr()
		owner, onVIP := vipOwners[listenIP]
		if owner != "" {
			add(owner, listenIP)
		}
		if onVIP || listenIP.IsUnspecified() {
			// Also test this host's fixed address, which shows whether the port will be open once a VIP fails over to this host.
			gossipIP := hosts[self][0]
			add(self, gossipIP)
		} else {
			add(self, listenIP)
		}
		// Then add targets for the other hosts' listeners, which those hosts may ask this host to test. Each host can listen on a different
		// address, which is unknown here. So add the port on all addresses of each other host.
		for host, addresses := range hosts {
			if host == self {
				continue
			}
			for _, a := range addresses {
				add(host, a)
			}
		}
	}
	return list
}

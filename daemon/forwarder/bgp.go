package forwarder

import (
	"context"
	"maps"
	"net/netip"
	"slices"

	"headgate/gateway/bgpconfig"
	"headgate/vip/nat"
	"headgate/vip/speaker"
)

// SetConfiguredBGP applies the key bgp of a reloaded headgate.yaml.
func (s *Services) SetConfiguredBGP(ctx context.Context, plan bgpconfig.Plan) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.configuredBGP = plan
	s.updateBGPPlan()
	if s.desired != nil && !s.appliedState.Load().bgpPlan.Equal(s.BGPPlan()) {
		s.reconcile(ctx)
	}
}

// The caller must hold s.mu.
func (s *Services) updateBGPPlan() {
	plan := s.configuredBGP
	if s.desired != nil {
		plan = plan.Merge(s.desired.Peering)
	}
	s.SetBGPPlan(plan)
}

func (ss *serviceState) kernelOnlyAddresses() map[netip.Addr]bool {
	kernelOnly := map[netip.Addr]bool{}
	for key, s := range ss.services {
		address := key.Address.Addr()
		if !ss.modes[address].BGP() || slices.Contains(ss.network.VIPs, address) {
			continue // The address is announced by ARP, or is one of the configured VIPs.
		}
		if _, seen := kernelOnly[address]; !seen {
			kernelOnly[address] = true
		}
		if s.Local {
			kernelOnly[address] = false
		}
	}
	return kernelOnly
}

// The kernel may use a BGP address as the source of a connection that it forwards to a pod, but only if the pod can reply to it. autoSNAT
// means that the setting vip.snat leaves that decision to headgate.
func (p *placement) addBGPAddresses(host hostNetwork, autoSNAT bool) { //nolint:revive // flag-parameter: a setting
	for _, a := range slices.SortedFunc(maps.Keys(p.modes), netip.Addr.Compare) {
		if !p.modes[a].BGP() {
			continue
		}
		p.network.Routed = append(p.network.Routed, a)
		// If the address lies in a local subnet, pods in that subnet would use ARP to reach it, and get no answer. WithoutARP keeps the rules
		// from using it as a source.
		if autoSNAT && host.subnetIndexOf(a) >= 0 {
			p.network.WithoutARP = append(p.network.WithoutARP, a)
		}
		if p.modes[a] == speaker.ByAll {
			p.network.Spread = append(p.network.Spread, a)
		}
	}
	// Assume that pods can reply to a BGP address if they are behind the uplink, which is the interface towards the routers.
	if uplink := host.uplink(p.bgpPlan); autoSNAT && uplink != "" && len(p.network.Routed) > 0 {
		for _, iface := range append([]string{uplink}, host.tunnels[uplink]...) {
			p.network.ReplyPaths = append(p.network.ReplyPaths, nat.ReplyPath{Interface: iface, Routed: true})
		}
	}
}

func (s *Services) isRouted(a netip.Addr) bool { return s.appliedState.Load().modes[a].BGP() }

func (s *Services) isECMP(a netip.Addr) bool { return s.appliedState.Load().modes[a] == speaker.ByAll }

// SetPorts sets the first and the last NAT source port of this host on the addresses that all hosts serve at once.
func (s *Services) SetPorts(ports [2]uint16) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sourcePortRange == ports {
		return
	}
	s.sourcePortRange = ports
	if s.rules == nil { // The ports are applied when the rules are created.
		return
	}
	if err := s.rules.SetPorts(ports[0], ports[1]); err != nil {
		s.log.Warn("the range of source ports is written with the next change of the services", "err", err)
	}
}

package forwarder

import (
	"context"
	"fmt"
	"maps"
	"net/netip"

	"headgate/gateway/forward"
	"headgate/vip/dsr"
	"headgate/vip/nat"
	"headgate/vip/pathprobe"
	"headgate/vip/speaker"
)

// openDSR sets up direct server return (DSR), in which this host passes packets unchanged to a Kubernetes node, and the node
// responds directly to the client. In the names of this file, "direct" always means DSR.
func (s *Services) openDSR() {
	s.dupSupportErrors = map[bool]error{} // a cache for whyDSRIsImpossible
	c := s.DirectReturn
	c.Host, c.PathProber, c.Changed, c.Log = s.Host, pathprobe.Prober{}, s.reapply, s.log
	c.Flows = func(k forward.Key) ([]dsr.Flow, error) { return nat.DirectFlows(k) }
	s.DSR = dsr.New(c)
}

// inheritDSRPorts takes over the DSR ports that a previous process has left in the kernel, so that their connections continue.
func (s *Services) inheritDSRPorts() {
	ports, err := s.rules.DirectPorts()
	if err != nil {
		s.log.Warn("cannot read the rules of direct server return; a failover may cut some of its connections", "err", err)
	}
	s.DSR.Inherit(ports)
}

func (s *Services) reapply(ctx context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.desired != nil {
		s.reconcile(ctx)
	}
}

// The caller must hold s.mu.
func (s *Services) chooseDSRServices(state *serviceState) {
	// At this point, state.services holds the services as they have passed validation. Adapt is about to replace some of them. Keep the
	// originals, so that the next update can recognize the unchanged services, and need not validate them again.
	state.validated = maps.Clone(state.services)
	pins := s.DSR.Adapt(state.services, func(service *forward.Service) dsr.NetworkAttachment {
		return dsr.NetworkAttachment{
			Interface: state.interfaces[service.Address.Addr()],
			Obstacle:  s.whyDSRIsImpossible(state, service),
			Networks:  s.localNetwork.Networks,
		}
	})
	s.rules.SetPins(pins)
}

func (s *Services) whyDSRIsImpossible(state *serviceState, service *forward.Service) string {
	address := service.Address.Addr()
	// DSR passes packets to a node with the nftables statement "dup", which needs a kernel module. Test for it once for each IP family.
	isIPv4 := address.Is4()
	if _, tried := s.dupSupportErrors[isIPv4]; !tried {
		s.dupSupportErrors[isIPv4] = nat.CheckDupSupport(address)
	}
	if err := s.dupSupportErrors[isIPv4]; err != nil {
		return fmt.Sprintf("on edge host %s, %v: load the modules nft_dup_ipv4 and nft_dup_ipv6, and restart headgate-vip", s.Host, err)
	}
	if vipName := state.vipOf[address]; vipName == "" { // The address is neither a configured VIP nor a usable address from a pool.
		return fmt.Sprintf("edge host %s does not have the address as a VIP or a pool address: see 'headgate vip status' there", s.Host)
	}
	subnets := s.localNetwork.Networks
	serviceSubnetIndex := s.localNetwork.subnetIndexOf(address)
	for _, n := range service.Direct.Nodes {
		node := n.Address.Addr()
		nodeSubnetIndex := s.localNetwork.subnetIndexOf(node)
		switch {
		case state.edgeAddresses[node]:
			return fmt.Sprintf("the node %s is an edge host: run the pods on other nodes", node)
		case nodeSubnetIndex < 0:
			return fmt.Sprintf("the node %s is in another subnet than edge host %s: run the pods on nodes in a network of all edge hosts",
				node, s.Host)
		case serviceSubnetIndex >= 0 && subnets[serviceSubnetIndex].Interface != subnets[nodeSubnetIndex].Interface:
			return fmt.Sprintf("on edge host %s, the node %s is behind %s and the address on %s, so the node's replies would take another path: "+
				"use an address in the network of the nodes",
				s.Host, node, subnets[nodeSubnetIndex].Interface, subnets[serviceSubnetIndex].Interface)
		}
	}
	return ""
}

func (s *Services) Verdicts() map[forward.Key]forward.Verdict { return s.DSR.Verdicts() }

// Addresses that have moved to another host are skipped, because the kernel's remaining entries for them are not this host's connections
// any more.
func (s *Services) countDSRConnections(state *serviceState, statsByService map[forward.Key]forward.Stats) error {
	for key, service := range state.services {
		if service.Direct == nil {
			continue
		}
		stats := statsByService[key]
		_, ownedHere := s.Owner(key.Address.Addr())
		servedByAllHosts := state.modes[key.Address.Addr()] == speaker.ByAll
		if ownedHere || servedByAllHosts {
			flows, err := nat.DirectFlows(key)
			if err != nil {
				return err
			}
			for _, flow := range flows {
				if nat.IsOpen(key, flow) {
					stats.AddActive(netip.AddrPortFrom(flow.Node, 0)) // DSR connections are counted by node, without a port.
				}
			}
		}
		statsByService[key] = stats
	}
	return nil
}

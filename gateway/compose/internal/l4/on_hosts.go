package l4

import (
	"net/netip"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/placement"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// OnHosts describes the LoadBalancer Services that use the hosts' own addresses.
type OnHosts struct {
	Services []ServiceOnHosts // the oldest first
	// TCP and UDP are the ports on which the daemon must look for other programs, as wildcard addresses. A program that listens only on a
	// private address counts too, because the Service could otherwise pose as that program.
	TCP, UDP []netip.AddrPort
	// Refused has the ports of TCP on which it has found one.
	Refused map[netip.AddrPort]string
}

// ServiceOnHosts is what the status of such a Service needs.
type ServiceOnHosts struct {
	Key snapshot.Key
	// Addresses are the published addresses of the Service's families.
	Addresses []netip.Addr
	// Ports are those that the Service has won, which are the same on all hosts. Taken are those of them that another program holds on
	// this host.
	Ports, Taken []Port
}

// Port is a TCP or UDP port.
type Port struct {
	Number    uint16          `json:"number"`
	Transport model.Transport `json:"transport"`
}

// OnHosts returns the result of the last build.
func (st *Stage) OnHosts() OnHosts { return st.built.onHosts }

func (s *streamBuild) isOnHosts(entry *core.Entry) bool {
	_, found := s.placement.AddressesOnHosts[entry.Served.Key()]
	return found
}

func (s *streamBuild) beginServiceOnHosts(entry *core.Entry) {
	served := entry.Served
	published := placement.OfFamilies(s.Options.OnHosts.Published, served.Addresses.Families)
	s.onHosts.Services = append(s.onHosts.Services, ServiceOnHosts{Key: served.Meta.Key, Addresses: published})
	if len(s.placement.AddressesOnHosts[served.Key()]) == 0 {
		s.problems = append(s.problems, served.Problem("spec.ipFamilies", problem.AllocationFailed,
			"an edge host has no published address of the Service's IP families; add a family, or have the administrator check publish.addresses"))
	}
	if service := s.Inputs.Services[served.Meta.Key]; service != nil && service.LocalTraffic && !s.sendsProxyProtocol(service) {
		s.problems = append(s.problems, served.Warning(trafficPolicyField, problem.NoDirectReturn, hiddenClientIPWarning+sharedSourceWarning+
			"the hosts' own addresses allow no direct server return: use the PROXY protocol, or write Cluster to end this warning"))
	}
}

func (s *streamBuild) sendsProxyProtocol(service *snapshot.Service) bool {
	annotated := s.upstreams.ServiceAnnotations[service.Key]
	return annotated != nil && annotated.Stream.SendProxy != 0
}

func (s *streamBuild) isFreeOfHostPorts(entry *core.Entry, requested *claim.Stream, stream *model.Stream) bool {
	why := s.placement.WhyHostsKeepPort(stream.Address)
	if why != "" {
		s.report(entry, requested, problem.PortConflict, "%s", why)
	}
	return why == ""
}

// winPortOnHosts gives the port to the current Service, and reports whether this host can serve it. The Service keeps the port even if
// not, so that all hosts resolve conflicts in the same way.
func (s *streamBuild) winPortOnHosts(entry *core.Entry, requested *claim.Stream, stream *model.Stream) bool {
	service := &s.onHosts.Services[len(s.onHosts.Services)-1]
	port := Port{Number: requested.Port, Transport: requested.Transport}
	service.Ports = appendUnlessListed(service.Ports, port)
	wildcard := wildcardOf(stream.Address)
	s.winnersOnHosts[streamKey{address: wildcard, transport: port.Transport}] = stream
	if slices.Contains(s.Options.VIPs, stream.Address.Addr()) {
		return true // The programs of the host keep their own addresses.
	}
	if port.Transport == model.TCP {
		s.onHosts.TCP = append(s.onHosts.TCP, wildcard)
	} else {
		s.onHosts.UDP = append(s.onHosts.UDP, wildcard)
	}
	why := s.placement.WhyPortIsTaken(wildcard, port.Transport)
	if why == "" {
		return true
	}
	if port.Transport == model.TCP {
		s.onHosts.Refused[wildcard] = why
	}
	service.Taken = appendUnlessListed(service.Taken, port)
	s.report(entry, requested, problem.PortTaken, "%s", why)
	return false
}

func appendUnlessListed(ports []Port, port Port) []Port {
	if slices.Contains(ports, port) {
		return ports
	}
	return append(ports, port)
}

// wildcardOf returns the same port on 0.0.0.0 or ::.
func wildcardOf(a netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(netip.PrefixFrom(a.Addr(), 0).Masked().Addr(), a.Port())
}

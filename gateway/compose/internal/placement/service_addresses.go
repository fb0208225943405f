package placement

import (
	"fmt"
	"net/netip"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/ipam"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// This file decides whether a LoadBalancer Service gets an address of a pool, or uses the hosts' own addresses (loadBalancer.onHosts).

// UseLocalAddresses updates Options.OnHosts.Local.
func (st *Stage) UseLocalAddresses(local []netip.Addr) {
	if !slices.Equal(local, st.Options.OnHosts.Local) {
		st.Options.OnHosts.Local = slices.Clone(local)
		st.Inputs.DirtyL4 = true
	}
}

// placeService puts a Service on the hosts' addresses, or passes it to the allocator.
func (st *Stage) placeService(service *claim.Claim, input *ipam.Input) (whyNotOnHosts string) {
	service = st.withoutHostAddressesInStatus(service)
	isEnabled := len(st.Options.OnHosts.Published) > 0
	if isEnabled {
		whyNotOnHosts = st.whyNotOnHosts(service, input)
	}
	if !isEnabled || whyNotOnHosts != "" {
		input.Claims = append(input.Claims, service)
		return whyNotOnHosts
	}
	st.AddressesOnHosts[service.Key()] = OfFamilies(st.Options.OnHosts.Local, service.Addresses.Families)
	return ""
}

// OfFamilies returns a new list.
func OfFamilies(addresses []netip.Addr, families []snapshot.Family) []netip.Addr {
	return slices.DeleteFunc(slices.Clone(addresses), func(a netip.Addr) bool { return !slices.Contains(families, snapshot.FamilyOf(a)) })
}

func (st *Stage) belongsToOneHost(a netip.Addr) bool {
	return slices.Contains(st.Options.OnHosts.Published, a) && !slices.Contains(st.Options.VIPs, a)
}

// The allocator must never see the hosts' addresses in a status. It would keep them for the Service, and make VIPs of them.
func (st *Stage) withoutHostAddressesInStatus(service *claim.Claim) *claim.Claim {
	status := service.Addresses.Status
	isPublicAddress := func(a netip.Addr) bool { return slices.Contains(st.Options.PublicAddresses, a) }
	// A Service without a class is not WrittenByHeadgate, because another installation may have written its status.
	wasOnHosts := status.PortsOnHosts != "" && (status.WrittenByHeadgate || slices.ContainsFunc(status.Addresses, isPublicAddress))
	hasOnlyHostAddresses := len(status.Addresses) > 0 && !status.HasHostname &&
		!slices.ContainsFunc(status.Addresses, func(a netip.Addr) bool { return !st.belongsToOneHost(a) })
	if !wasOnHosts && !hasOnlyHostAddresses {
		return service
	}
	service = new(*service)
	service.Addresses = new(*service.Addresses)
	service.Addresses.Status = snapshot.AddressStatus{}
	return service
}

// The hosts' addresses are public, so anything that may have kept the Service private leaves it to the pools.
func (st *Stage) whyNotOnHosts(service *claim.Claim, input *ipam.Input) string {
	request := service.Addresses
	isLeased := slices.ContainsFunc(leasedTo(service.Key(), input.Previous), func(a netip.Addr) bool { return !st.belongsToOneHost(a) })
	switch {
	case request.Restriction != "":
		return request.Restriction + " may keep it private: remove that annotation to publish it"
	case request.HasInvalidRequest || request.Pool != "" || len(request.Wanted) > 0 || len(request.Preferred) > 0:
		return "it asks for a pool or an address: remove that request to publish it"
	case isLeased || len(request.Status.Addresses) > 0 || request.Status.HasHostname:
		return "it already has an address"
	case input.HasRestrictedPool(service):
		return "a pool selects it"
	}
	return ""
}

func explainKeptOffHosts(problems []problem.Problem, whyByService map[claim.Key]string) []problem.Problem {
	for i := range problems {
		p := &problems[i]
		why := whyByService[claim.Key{Kind: p.Object.Kind, Namespace: p.Object.Namespace, Name: p.Object.Name}]
		if why != "" && p.Reason == problem.AllocationFailed {
			p.Message = fmt.Sprintf("the Service does not go onto the hosts' addresses, because %s. Otherwise: %s", why, p.Message)
		}
	}
	return problems
}

// WhyHostsKeepPort says why no host may give a port of its own addresses to a Service, or returns "".
func (st *Stage) WhyHostsKeepPort(address netip.AddrPort) string {
	isVIP := slices.Contains(st.Options.VIPs, address.Addr())
	for _, reserved := range st.Options.HostPorts {
		if reserved.Port == address.Port() && (!isVIP || reserved.OnVIPs) {
			return fmt.Sprintf("the edge hosts need port %d themselves (%s); write another port", reserved.Port, reserved.Setting)
		}
	}
	if program := kubernetesProgram(address.Port()); program != "" && st.runsKubernetes() {
		return fmt.Sprintf("an edge host is a node of the cluster, and keeps port %d for %s; write another port", address.Port(), program)
	}
	return ""
}

// WhyPortIsTaken names the program that the daemon has found on a port of this host, or returns "".
func (st *Stage) WhyPortIsTaken(address netip.AddrPort, transport model.Transport) string {
	if transport == model.TCP {
		return st.refusedPorts[address]
	}
	if taken := st.TakenUDP[address]; taken.Why != "" {
		return taken.Why + "; write another port"
	}
	return ""
}

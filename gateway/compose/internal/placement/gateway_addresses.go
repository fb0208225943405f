package placement

import (
	"fmt"
	"net/netip"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/ipam"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// site says on which addresses the listeners of a Gateway are opened. There are two possibilities:
//   - The Gateway shares "host addresses", which belong to the edge hosts, the machines that run headgate.
//   - It gets its own address from a pool. The allocator (package ipam) chooses that address, and records it as a "lease".
//
// headgate.yaml configures two kinds of host addresses. A "listen address" is a virtual IP (VIP) or the address of a listener, so nginx can
// bind it. A "public address" is one that clients connect to, but it may belong to a router in front of the hosts.
type site struct {
	claim.Placement
	listenAddresses []netip.Addr // the addresses to listen on, unless onAllListeners is set
	onAllListeners  bool         // listen on the addresses of all listeners in headgate.yaml
	onPoolAddress   bool         // the addresses come from a pool
}

func (st *Stage) chooseSite(gateway *core.Entry, input *ipam.Input) {
	chosen := &site{}
	st.Gateways.Sites[gateway.Parsed.Key()] = chosen
	chosen.AddressError = st.reservedAddressError(gateway)
	if chosen.AddressError != "" {
		return
	}
	request := gateway.Parsed.Addresses
	leased := leasedTo(gateway.Parsed.Key(), input.Previous)
	// The status also counts, because it may show a pool address for which this host has no lease.
	poolAddressesInStatus := slices.DeleteFunc(slices.Clone(request.Status.Addresses), func(a netip.Addr) bool {
		return !st.isPoolAddress(a, leased, input.Pools)
	})
	hasPoolAddress := len(leased) > 0 || len(poolAddressesInStatus) > 0

	isInvalid := request.HasInvalidRequest
	if isInvalid && !hasPoolAddress {
		st.keepCurrentHostAddresses(chosen, request.Status.Addresses)
		return
	}
	mayUseHostAddresses := !isInvalid && request.Pool == ""
	if mayUseHostAddresses && st.wantsOnlyHostAddresses(request) {
		st.useWantedHostAddresses(chosen, request.Wanted)
		return
	}
	anyAddressWillDo := len(request.Wanted) == 0 && !hasPoolAddress
	if mayUseHostAddresses && anyAddressWillDo {
		// Prefer a pool that assigns addresses automatically, if there is one. But a Gateway that was put on the hosts' addresses before such a
		// pool existed stays there, because DNS records may point to them.
		if st.statusHasHostAddress(request, input) || !input.HasAutomaticPool(gateway.Parsed.Claim) {
			chosen.OnHosts = true // The Gateway's status gets the same addresses as the status of an Ingress.
			chosen.onAllListeners = true
			return
		}
	}
	st.requestPoolAddresses(chosen, gateway, poolAddressesInStatus, input)
}

func (st *Stage) reservedAddressError(gateway *core.Entry) string {
	for _, a := range gateway.Parsed.Addresses.Wanted {
		if class := st.Options.Settings.Classes.ReachedBy(a); class != "" {
			return fmt.Sprintf("%s is reserved for the Ingress class %s (ingressClasses); write another address", a, class)
		}
		if owners := st.Options.ExclusiveAddresses[a]; len(owners) > 0 && !slices.Contains(owners, gateway.Parsed.Meta.Key) {
			return fmt.Sprintf("%s is reserved for Gateway %s (gateways); write another address", a, owners[0])
		}
	}
	return ""
}

func (st *Stage) isPoolAddress(a netip.Addr, leased []netip.Addr, pools []ipam.Pool) bool {
	if st.isListenAddress(a) {
		return false
	}
	if slices.Contains(leased, a) {
		return true // even if its pool has been removed since
	}
	if slices.Contains(st.Options.PublicAddresses, a) || slices.Contains(st.Options.EdgeAddresses, a) {
		return false // The address belongs to the edge hosts, even if a pool's range includes it.
	}
	return slices.ContainsFunc(pools, func(p ipam.Pool) bool { return p.Contains(a) })
}

func (st *Stage) keepCurrentHostAddresses(chosen *site, inStatus []netip.Addr) {
	chosen.listenAddresses = slices.DeleteFunc(slices.Clone(inStatus), func(a netip.Addr) bool {
		return !st.isListenAddress(a) || st.Options.IsExclusive(a)
	})
	chosen.Addresses = chosen.listenAddresses
}

func (st *Stage) wantsOnlyHostAddresses(request *claim.Addresses) bool {
	for _, a := range request.Wanted {
		if !st.isListenOrPublicAddress(a) {
			return false
		}
	}
	return len(request.Wanted) > 0
}

func (st *Stage) useWantedHostAddresses(chosen *site, wanted []netip.Addr) {
	chosen.Addresses = wanted
	chosen.listenAddresses = slices.Compact(slices.SortedFunc(slices.Values(wanted), netip.Addr.Compare))
	// nginx may be unable to bind a public address, so a Gateway that wants one listens on the addresses of all listeners instead.
	wantsPublicAddress := slices.ContainsFunc(wanted, func(a netip.Addr) bool { return !st.isListenAddress(a) })
	chosen.onAllListeners = wantsPublicAddress
}

func (st *Stage) statusHasHostAddress(request *claim.Addresses, input *ipam.Input) bool {
	return slices.ContainsFunc(request.Status.Addresses, func(a netip.Addr) bool {
		isReservedForHost := input.Reserved[a] == ipam.EdgeHost
		return st.isListenOrPublicAddress(a) || isReservedForHost
	})
}

func (st *Stage) requestPoolAddresses(chosen *site, gateway *core.Entry, poolAddressesInStatus []netip.Addr, input *ipam.Input) {
	chosen.onPoolAddress = true
	request := *gateway.Parsed.Addresses
	// Show the allocator only the pool addresses in the status. Any other address in the status is to be replaced, no matter which controller
	// has written it.
	request.Status = snapshot.AddressStatus{WrittenByHeadgate: request.Status.WrittenByHeadgate, Addresses: poolAddressesInStatus}
	chosen.AddressError = completeRequest(&request, gateway.Parsed.Meta.Namespace)
	// A Gateway must not mix pool addresses with addresses of the edge hosts.
	if at := slices.IndexFunc(request.Wanted, st.isListenOrPublicAddress); at >= 0 && !request.HasInvalidRequest {
		request.HasInvalidRequest = true
		chosen.AddressError = fmt.Sprintf(
			"%s belongs to the edge hosts; write only such addresses, or only a pool and its addresses", request.Wanted[at])
	}
	adjustedClaim := *gateway.Parsed.Claim
	adjustedClaim.Addresses = &request
	input.Claims = append(input.Claims, &adjustedClaim)
}

func leasedTo(owner claim.Key, leases []ipam.Lease) []netip.Addr {
	if at := slices.IndexFunc(leases, func(l ipam.Lease) bool { return l.Owner == owner }); at >= 0 {
		return ipam.IPsOf(leases[at].Served)
	}
	return nil
}

func (st *Stage) isListenAddress(a netip.Addr) bool {
	if slices.Contains(st.Options.VIPs, a) {
		return true
	}
	return !a.IsUnspecified() && slices.ContainsFunc(st.Options.Listeners, func(l model.Listener) bool { return l.Address.Addr() == a })
}

func (st *Stage) isListenOrPublicAddress(a netip.Addr) bool {
	return st.isListenAddress(a) || slices.Contains(st.Options.PublicAddresses, a)
}

func completeRequest(request *claim.Addresses, namespace string) string {
	if len(request.Wanted) == 0 {
		request.Families = []snapshot.Family{snapshot.IPv4, snapshot.IPv6}
		request.AnyFamily = true // An address of either family is enough.
		return ""
	}
	if request.SharingKey == "" {
		request.SharingKey = "\x00" + namespace // NUL avoids collisions with the sharing keys that users write.
	}
	request.Families = nil
	for _, a := range request.Wanted {
		family := snapshot.FamilyOf(a)
		if slices.Contains(request.Families, family) {
			request.HasInvalidRequest = true
			return fmt.Sprintf("%v cannot all be used; write one %s address of a pool, or only VIPs of the edge hosts", request.Wanted, family)
		}
		request.Families = append(request.Families, family)
	}
	return ""
}

func (st *Stage) applyLeases(leases []ipam.Lease, problems []problem.Problem) []problem.Problem {
	for key, gatewaySite := range st.Gateways.Sites {
		if gatewaySite.AddressError != "" {
			gateway := st.Inputs.Entries[key].Parsed
			problems = append(problems, gateway.Problem(gateway.Addresses.Field, problem.AllocationFailed, gatewaySite.AddressError))
		}
	}
	for _, l := range leases {
		if gatewaySite := st.Gateways.Sites[l.Owner]; gatewaySite != nil {
			gatewaySite.Addresses = ipam.IPsOf(l.Assigned)
			gatewaySite.listenAddresses = ipam.IPsOf(l.Served)
			// l.Assigned are the addresses to write into the Gateway's status. An address moves into l.Served once the status shows it, and is
			// pending until then.
			isNotServedYet := func(a netip.Addr) bool { return !slices.Contains(gatewaySite.listenAddresses, a) }
			gatewaySite.Pending = slices.ContainsFunc(gatewaySite.Addresses, isNotServedYet)
		}
	}
	for _, p := range problems {
		gatewaySite := st.Gateways.Sites[claim.Key{Kind: p.Object.Kind, Namespace: p.Object.Namespace, Name: p.Object.Name}]
		isAddressError := p.Reason == problem.AllocationFailed || p.Reason == problem.ForeignStatus
		if gatewaySite != nil && isAddressError {
			gatewaySite.AddressError = p.Message
		}
	}
	return problems
}

func (st *Stage) addressesAt(s *site, port uint16) []netip.AddrPort {
	var all []netip.AddrPort
	if !s.onAllListeners {
		for _, a := range s.listenAddresses {
			all = append(all, netip.AddrPortFrom(a, port))
		}
		return all
	}
	isConfiguredPort := slices.ContainsFunc(st.Options.Listeners, func(l model.Listener) bool { return l.Address.Port() == port })
	for _, l := range st.Options.Listeners { // They are sorted, so 0.0.0.0 and :: come before the addresses that they cover.
		a := netip.AddrPortFrom(l.Address.Addr(), port)
		if st.Options.Settings.Classes.At(a.Addr()) != "" || st.Options.IsExclusive(a.Addr()) {
			continue
		}
		// Suppose that headgate.yaml has the listeners 192.0.2.1:443 and 192.0.2.2:80. A new port such as 8443 opens on both addresses,
		// but port 443 opens only where it is configured, on 192.0.2.1.
		if isConfiguredPort && a != l.Address {
			continue
		}
		if !slices.Contains(all, a) && !slices.Contains(all, model.AllAddresses(a)) {
			all = append(all, a)
		}
	}
	return all
}

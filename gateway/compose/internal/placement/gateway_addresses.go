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

// site says on which addresses the listeners of a Gateway are opened. A Gateway either shares the edge hosts' addresses, or leases its
// own address from a pool.
type site struct {
	claim.Placement              // the outcome to report in the Gateway's status
	listenAddresses []netip.Addr // the addresses to listen on, unless onAllListeners is set
	onAllListeners  bool         // listen on the addresses of all configured listeners
	pooled          bool         // the addresses come from a pool
}

// chooseSite decides whether a Gateway is served on the hosts' addresses. If not, it adds the Gateway's request to the allocator's input.
// The allocator (package ipam) assigns addresses from pools, and records each assignment as a lease.
//
// In the Gateway's request, Wanted lists the addresses that it asks for, and Status has those that its status shows. Unreadable marks an
// invalid request, with which the Gateway keeps its current addresses and gets no new ones.
func (st *Stage) chooseSite(gateway *core.Entry, input *ipam.Input) {
	chosen := &site{}
	request := *gateway.Parsed.Addresses
	st.Gateways.Sites[gateway.Parsed.Key()] = chosen
	// Reject a requested address that the configuration reserves for an Ingress class or for other Gateways.
	for _, a := range request.Wanted {
		if class := st.Options.Settings.Classes.ReachedBy(a); class != "" {
			chosen.AddressError = fmt.Sprintf("%s is reserved for the Ingress class %s (ingressClasses); write another address", a, class)
			return
		}
		if owners := st.Options.ExclusiveAddresses[a]; len(owners) > 0 && !slices.Contains(owners, gateway.Parsed.Meta.Key) {
			chosen.AddressError = fmt.Sprintf("%s is reserved for Gateway %s (gateways); write another address", a, owners[0])
			return
		}
	}
	inStatus := request.Status.Addresses
	leased := leasedTo(gateway.Parsed.Key(), input.Previous)
	isHostAddress := func(a netip.Addr) bool {
		if slices.Contains(leased, a) {
			return false
		}
		// Reserved says, for each address that the allocator must not assign, what uses it.
		return st.isListenOrPublicAddress(a) || input.Reserved[a] == edgeHost
	}
	// headgate may replace the status of a Gateway of its class, whoever wrote it. Pass on to the allocator only the addresses that can
	// be leases: those that the Gateway has leased already, and those in a pool that do not belong to the edge hosts. A configured VIP or
	// listener address is never a lease.
	cannotBeLease := func(a netip.Addr) bool {
		if st.isListenAddress(a) {
			return true
		}
		if slices.Contains(leased, a) {
			return false
		}
		inPool := slices.ContainsFunc(input.Pools, func(p ipam.Pool) bool { return p.Contains(a) })
		return !inPool || st.isListenOrPublicAddress(a) || slices.Contains(st.Options.EdgeAddresses, a)
	}
	possibleLeases := slices.DeleteFunc(slices.Clone(inStatus), cannotBeLease)
	request.Status = snapshot.AddressStatus{WrittenByHeadgate: request.Status.WrittenByHeadgate, Addresses: possibleLeases}
	hasLease := len(leased) > 0 || len(possibleLeases) > 0
	wantsPoolAddress := slices.ContainsFunc(request.Wanted, func(a netip.Addr) bool { return !st.isListenOrPublicAddress(a) })
	switch {
	case request.Unreadable && !hasLease: // The request is invalid, so the Gateway keeps the VIPs that it has.
		chosen.listenAddresses = slices.DeleteFunc(slices.Clone(inStatus), func(a netip.Addr) bool {
			return !st.isListenAddress(a) || st.Options.IsExclusive(a)
		})
		chosen.Addresses = chosen.listenAddresses
		return
	case request.Unreadable || request.Pool != "": // The allocator decides.
	case len(request.Wanted) > 0 && !wantsPoolAddress:
		// All requested addresses belong to the edge hosts.
		chosen.Addresses = request.Wanted
		chosen.listenAddresses = slices.Compact(slices.SortedFunc(slices.Values(request.Wanted), netip.Addr.Compare))
		// A public address cannot be bound, because it may belong to a router. Listen on all configured addresses in that case.
		chosen.onAllListeners = slices.ContainsFunc(request.Wanted, func(a netip.Addr) bool { return !st.isListenAddress(a) })
		return
	case len(request.Wanted) == 0 && !hasLease:
		// The Gateway requests no address. It uses the hosts' addresses if no pool assigns one automatically. If it uses them already, it
		// stays there when a pool is added, because DNS may point to them.
		if slices.ContainsFunc(inStatus, isHostAddress) || !input.HasAutomaticPool(gateway.Parsed.Claim) {
			chosen.OnHosts = true
			chosen.onAllListeners = true
			return
		}
	}
	// In all other cases the Gateway gets its addresses from a pool. It must not mix them with addresses of the edge hosts.
	chosen.pooled = true
	chosen.AddressError = completeRequest(&request, gateway.Parsed.Meta.Namespace)
	if at := slices.IndexFunc(request.Wanted, st.isListenOrPublicAddress); at >= 0 && !request.Unreadable {
		request.Unreadable = true
		chosen.AddressError = fmt.Sprintf(
			"%s belongs to the edge hosts; write only such addresses, or only a pool and its addresses", request.Wanted[at])
	}
	// Give the allocator a copy of the Gateway's claim (its translated form) that has the adjusted request.
	c := *gateway.Parsed.Claim
	c.Addresses = &request
	input.Claims = append(input.Claims, &c)
}

func leasedTo(owner claim.Key, leases []ipam.Lease) []netip.Addr {
	if at := slices.IndexFunc(leases, func(l ipam.Lease) bool { return l.Owner == owner }); at >= 0 {
		return ipam.Addresses(leases[at].Served)
	}
	return nil
}

// isListenAddress reports whether an address is a configured VIP or the address of a configured listener.
func (st *Stage) isListenAddress(a netip.Addr) bool {
	if slices.Contains(st.Options.VIPs, a) {
		return true
	}
	return !a.IsUnspecified() && slices.ContainsFunc(st.Options.Listeners, func(l model.Listener) bool { return l.Address.Addr() == a })
}

// isListenOrPublicAddress reports whether an address is a listen address, or one of the configured public addresses.
// A public address may belong to a router in front of the gateway.
func (st *Stage) isListenOrPublicAddress(a netip.Addr) bool {
	return st.isListenAddress(a) || slices.Contains(st.Options.PublicAddresses, a)
}

// completeRequest fills in the IP families of an address request, and returns an error message if the request is invalid. Gateways of
// one namespace that request the same address share it.
func completeRequest(request *claim.Addresses, namespace string) string {
	if len(request.Wanted) == 0 {
		request.Families = []snapshot.Family{snapshot.IPv4, snapshot.IPv6}
		request.AnyFamily = true
		return ""
	}
	if request.SharingKey == "" {
		request.SharingKey = "\x00" + namespace // NUL avoids collisions with the sharing keys that users write.
	}
	request.Families = nil
	for _, a := range request.Wanted {
		family := snapshot.FamilyOf(a)
		if slices.Contains(request.Families, family) {
			request.Unreadable = true
			return fmt.Sprintf("%v cannot all be used; write one %s address of a pool, or only VIPs of the edge hosts", request.Wanted, family)
		}
		request.Families = append(request.Families, family)
	}
	return ""
}

// applyLeases copies the allocated addresses and the allocation errors into the sites. It returns all problems about addresses.
func (st *Stage) applyLeases(leases []ipam.Lease, problems []problem.Problem) []problem.Problem {
	for key, s := range st.Gateways.Sites {
		if s.AddressError != "" {
			v := st.Inputs.Entries[key].Parsed
			problems = append(problems, v.Problem(v.Addresses.Field, problem.AllocationFailed, s.AddressError))
		}
	}
	for _, l := range leases {
		if s := st.Gateways.Sites[l.Owner]; s != nil {
			s.Addresses = ipam.Addresses(l.Assigned)
			s.listenAddresses = ipam.Addresses(l.Served)
			// An assigned address is not served until it appears in the Gateway's status.
			s.Pending = slices.ContainsFunc(s.Addresses, func(a netip.Addr) bool { return !slices.Contains(s.listenAddresses, a) })
		}
	}
	for _, p := range problems {
		s := st.Gateways.Sites[claim.Key{Kind: p.Object.Kind, Key: snapshot.Key{Namespace: p.Object.Namespace, Name: p.Object.Name}}]
		isAddressError := p.Reason == problem.AllocationFailed || p.Reason == problem.ForeignStatus
		if s != nil && isAddressError {
			s.AddressError = p.Message
		}
	}
	return problems
}

// addressesAt lists the socket addresses on which a site opens a port.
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
			continue // The address is reserved for an Ingress class or for certain Gateways.
		}
		// On a port that configured listeners use, take only the addresses of those listeners.
		if isConfiguredPort && a != l.Address {
			continue
		}
		// Skip an address that is in the list already, or that 0.0.0.0 or :: in the list covers.
		if !slices.Contains(all, a) && !slices.Contains(all, model.AllAddresses(a)) {
			all = append(all, a)
		}
	}
	return all
}

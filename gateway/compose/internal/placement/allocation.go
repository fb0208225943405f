package placement

import (
	"maps"
	"net/netip"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/ipam"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
)

// MarkIfPoolsChanged schedules a new allocation of addresses if pools, namespaces or nodes have changed since the previous snapshot.
// It runs at the start of a build, before next replaces st.Inputs.LastSnapshot.
func (st *Stage) MarkIfPoolsChanged(next *snapshot.Snapshot) {
	old := st.Inputs.LastSnapshot
	poolsChanged := st.MetalLB.Outdated(old, next) || old.FreedAddresses != next.FreedAddresses
	if poolsChanged || !sorted.EqualSlices(old.Namespaces, next.Namespaces) || !sorted.EqualSlices(old.Nodes, next.Nodes) {
		st.Inputs.DirtyL4 = true // This flag covers both the TCP and UDP streams and the addresses.
	}
}

// AllocateAddresses assigns IP addresses to Gateways and LoadBalancer Services. A backend with such an address would send requests back
// into the gateway, so the addresses go on the deny-list for backends. Call this before the virtual hosts are built, because they use that
// list.
func (st *Stage) AllocateAddresses() {
	if !st.Inputs.DirtyL4 {
		return
	}
	current := st.Inputs.LastSnapshot
	input := ipam.Input{
		Config: st.Options.Addresses, Previous: st.Leases, Namespaces: current.Namespaces, VIPs: st.Options.VIPs,
		Reserved: st.reservedAddresses(),
	}
	metalLB := ipam.WithMetalLB(input.Pools, current, input.MetalLBNamespace)
	input.Pools = metalLB.Pools
	keptOffHosts := st.collectAddressRequests(&input)
	// The history of freed addresses lets a deleted and recreated object get its former address back. But two edge hosts may have different
	// histories, and would then choose different addresses. That is harmless only if every host serves the address in the object's status
	// instead of its own choice, which is what WaitsForStatus means.
	if input.WaitsForStatus {
		sharedHistory := ipam.ParseHistory(current.FreedAddresses)
		st.Freed = st.Freed.Merge(sharedHistory).Record(input.Previous, input.Claims)
		input.History = st.Freed
	}
	leases, problems := ipam.Allocate(input)
	// Suppose that Service A gives up the address for which Service B is waiting. B can only get it in the next allocation, which the update
	// of A's status normally triggers. But some objects, such as those from `headgate apply`, are served without a status (ServesAtOnce).
	// Nothing would trigger the next allocation for them, so run it now.
	someObjectHasNoStatus := slices.ContainsFunc(input.Claims, input.ServesAtOnce)
	if someObjectHasNoStatus && !slices.EqualFunc(leases, input.Previous, ipam.Lease.Equal) {
		input.Previous = leases
		leases, problems = ipam.Allocate(input)
	}
	st.Leases = leases
	st.MetalLB = metalLB
	problems = st.applyLeases(leases, explainKeptOffHosts(problems, keptOffHosts))
	st.AllProblems.Replace("addresses", "", append(problems, metalLB.Problems...))
	st.updateServiceAddresses(leases)
}

// keptOffHosts says why a Service needs a pool although loadBalancer.onHosts is set.
func (st *Stage) collectAddressRequests(input *ipam.Input) (keptOffHosts map[claim.Key]string) {
	keptOffHosts = map[claim.Key]string{}
	st.AddressesOnHosts = map[claim.Key][]netip.Addr{}
	st.Gateways.Sites = map[claim.Key]*site{}
	for _, e := range slices.SortedFunc(maps.Keys(st.Inputs.WithStreams), core.CompareAge) {
		if e.Parsed.Addresses == nil {
			continue
		}
		switch {
		case !e.Ours: // Another controller's object: its addresses must not be assigned again.
			for _, a := range e.Parsed.Addresses.Status.Addresses {
				input.Reserved[a] = e.Parsed.Key().String()
			}
		case e.Parsed.Gateway != nil:
			st.chooseSite(e, input)
		default:
			if why := st.placeService(e.Parsed.Claim, input); why != "" {
				keptOffHosts[e.Parsed.Key()] = why
			}
		}
	}
	return keptOffHosts
}

func (st *Stage) updateServiceAddresses(leases []ipam.Lease) {
	byAddress := map[netip.Addr]model.ServiceAddress{}
	for _, l := range leases {
		for _, a := range l.Served {
			if !slices.Contains(st.Options.VIPs, a.Address) {
				byAddress[a.Address] = a
			}
		}
	}
	addresses := slices.SortedFunc(maps.Values(byAddress), func(x, y model.ServiceAddress) int { return x.Address.Compare(y.Address) })
	if !slices.Equal(addresses, st.ServiceAddresses) {
		st.ServiceAddresses = addresses
		st.rebuildDenyList()
	}
}

// reservedAddresses returns the addresses that must never be assigned, even if a pool includes them, each with its owner.
func (st *Stage) reservedAddresses() map[netip.Addr]string {
	options := &st.Options
	owners := map[netip.Addr]string{}
	reserve := func(owner string, addresses ...netip.Addr) {
		for _, a := range addresses {
			owners[a] = owner
		}
	}
	reserve(ipam.EdgeHost, options.OwnAddresses...)
	// OwnAddresses lists all addresses on this host's interfaces. While this host serves a leased address such as 192.0.2.20, that address is
	// among them, although it belongs to its pool. So remove its reservation again.
	//
	// The address stays on the interface for a moment after its lease has ended. To recognize it during that time, st.localLeasedAddresses
	// carries it from one build to the next, until it has left the interface.
	recentlyLeased := slices.Clone(st.localLeasedAddresses)
	for _, l := range st.Leases {
		recentlyLeased = append(recentlyLeased, ipam.IPsOf(l.Served)...)
	}
	st.localLeasedAddresses = nil
	for _, a := range recentlyLeased {
		if isOnInterface := owners[a] != ""; isOnInterface {
			st.localLeasedAddresses = append(st.localLeasedAddresses, a)
			delete(owners, a)
		}
	}
	reserve(ipam.EdgeHost, slices.Concat(options.EdgeAddresses, options.PublicAddresses)...)
	reserve(ipam.APIServer, options.APIServers...)
	for _, endpoint := range options.ControlPlane.Endpoints {
		reserve("the control plane", options.ControlPlane.VIP, endpoint.Addr())
	}
	for _, n := range st.Inputs.LastSnapshot.Nodes {
		reserve("node "+n.Name, slices.Concat(n.InternalIPs, n.ExternalIPs)...)
	}
	for _, vip := range options.VIPs { // Objects may request a configured VIP.
		delete(owners, vip)
	}
	return owners
}

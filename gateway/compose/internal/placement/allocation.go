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
func (st *Stage) MarkIfPoolsChanged(next *snapshot.Snapshot) {
	old := st.Inputs.Last
	poolsChanged := st.MetalLB.Outdated(old, next) || old.FreedAddresses != next.FreedAddresses
	if poolsChanged || !sorted.EqualSlices(old.Namespaces, next.Namespaces) || !sorted.EqualSlices(old.Nodes, next.Nodes) {
		st.Inputs.DirtyStreams = true // This flag also triggers AllocateAddresses.
	}
}

// AllocateAddresses assigns IP addresses to Gateways and LoadBalancer Services. Each assignment is a lease. The addresses join the
// deny-list for backends, so this must run before the hosts are built.
func (st *Stage) AllocateAddresses() {
	if !st.Inputs.DirtyStreams {
		return
	}
	current := st.Inputs.Last
	input := ipam.Input{
		Config: st.Options.Addresses, Previous: st.Leases, Namespaces: current.Namespaces, VIPs: st.Options.VIPs,
		Reserved: st.reservedAddresses(),
	}
	// Add the pools that MetalLB's custom resources define to the configured pools.
	metalLB := ipam.WithMetalLB(input.Pools, current, input.MetalLBNamespace)
	input.Pools = metalLB.Pools
	// Collect the requests, oldest object first. A Gateway's site says whether it shares the hosts' addresses or needs a lease.
	st.Gateways.Sites = map[claim.Key]*site{}
	for _, e := range slices.SortedFunc(maps.Keys(st.Inputs.WithStreams), core.CompareAge) {
		switch {
		case e.Parsed.Addresses == nil: // The object requests no address.
		case e.Ours && e.Parsed.Gateway != nil:
			st.chooseSite(e, &input)
		case e.Ours: // a LoadBalancer Service
			input.Claims = append(input.Claims, e.Parsed.Claim)
		default: // Another controller's object: its addresses must not be assigned again.
			for _, a := range e.Parsed.Addresses.Status.Addresses {
				input.Reserved[a] = e.Parsed.Key().String()
			}
		}
	}
	// Use the history of freed addresses only if the hosts share it through the cluster. Otherwise their histories could differ, and they
	// would assign different addresses.
	if input.ByStatus {
		sharedHistory := ipam.ParseHistory(current.FreedAddresses)
		st.Freed = st.Freed.Merge(sharedHistory).Record(input.Previous, input.Claims)
		input.History = st.Freed
	}
	leases, problems := ipam.Allocate(input)
	if slices.ContainsFunc(input.Claims, input.ServesAtOnce) && !slices.EqualFunc(leases, input.Previous, ipam.Lease.Equal) {
		// Some objects are served without waiting for a status update, so nothing else would trigger another build for them. If the leases
		// have changed, allocate again, so that they can get the addresses that were just released.
		input.Previous = leases
		leases, problems = ipam.Allocate(input)
	}
	st.Leases = leases
	st.MetalLB = metalLB
	problems = st.applyLeases(leases, problems)
	st.AllProblems.Set("addresses", "", append(problems, metalLB.Problems...))

	// List the leased addresses that receive traffic, apart from the configured VIPs.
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

const edgeHost = "an edge host"

// reservedAddresses returns the addresses that must never be assigned, even if a pool includes them, each with its owner.
func (st *Stage) reservedAddresses() map[netip.Addr]string {
	options := &st.Options
	owners := map[netip.Addr]string{}
	reserve := func(owner string, addresses ...netip.Addr) {
		for _, a := range addresses {
			owners[a] = owner
		}
	}
	reserve(edgeHost, options.OwnAddresses...)
	// Leased addresses also appear on this host's interfaces, until shortly after their lease ends. They must not count as the host's
	// own. leasedHere remembers them from build to build, for as long as they are on an interface.
	leased := slices.Clone(st.leasedHere)
	for _, l := range st.Leases {
		leased = append(leased, ipam.Addresses(l.Served)...)
	}
	st.leasedHere = nil
	for _, a := range leased {
		if owners[a] != "" {
			st.leasedHere = append(st.leasedHere, a)
			delete(owners, a)
		}
	}
	reserve(edgeHost, slices.Concat(options.EdgeAddresses, options.PublicAddresses)...)
	reserve(ipam.APIServer, options.APIServers...)
	for _, endpoint := range options.ControlPlane.Endpoints {
		reserve("the control plane", options.ControlPlane.VIP, endpoint.Addr())
	}
	for _, n := range st.Inputs.Last.Nodes {
		reserve("node "+n.Name, slices.Concat(n.InternalIPs, n.ExternalIPs)...)
	}
	for _, vip := range options.VIPs { // Objects may request a configured VIP.
		delete(owners, vip)
	}
	return owners
}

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

// Stage is the step of a configuration build that decides on which IP addresses objects are served. For example, a new LoadBalancer
// Service gets 192.0.2.20 from the pool 192.0.2.20-192.0.2.29. The package ipam makes that choice. This file gathers its input, and
// keeps its result for the next build. A claim is the parsed form of an object, including the addresses that it requests.
//
// st.Inputs.LastSnapshot is the previous snapshot of the Kubernetes objects in MarkIfPoolsChanged, and is the new snapshot afterwards.

// MarkIfPoolsChanged schedules a new allocation of addresses if pools, namespaces or nodes have changed since the previous snapshot.
func (st *Stage) MarkIfPoolsChanged(next *snapshot.Snapshot) {
	old := st.Inputs.LastSnapshot
	poolsChanged := st.MetalLB.Outdated(old, next) || old.FreedAddresses != next.FreedAddresses
	if poolsChanged || !sorted.EqualSlices(old.Namespaces, next.Namespaces) || !sorted.EqualSlices(old.Nodes, next.Nodes) {
		st.Inputs.DirtyStreams = true // This flag covers both the TCP and UDP streams and the addresses.
	}
}

// AllocateAddresses assigns IP addresses to Gateways and LoadBalancer Services. Each assignment is a lease. No backend may
// have one of these addresses, so they are added to a deny-list. That must happen before the virtual hosts are built.
func (st *Stage) AllocateAddresses() {
	if !st.Inputs.DirtyStreams {
		return
	}
	current := st.Inputs.LastSnapshot
	input := ipam.Input{
		Config: st.Options.Addresses, Previous: st.Leases, Namespaces: current.Namespaces, VIPs: st.Options.VIPs,
		Reserved: st.reservedAddresses(),
	}
	// Add the pools that MetalLB's custom resources define to the configured pools.
	metalLB := ipam.WithMetalLB(input.Pools, current, input.MetalLBNamespace)
	input.Pools = metalLB.Pools
	// Collect the requests, oldest object first. WithStreams includes every object that requests an address.
	// A Gateway's "site" says whether it shares the edge hosts' addresses or needs a lease.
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
	// The history of freed addresses lets a recreated object get its former address back. It is used only with ByStatus, where the edge
	// hosts agree through the objects' status in the cluster. Otherwise their histories could differ, and so would their assignments.
	if input.ByStatus {
		sharedHistory := ipam.ParseHistory(current.FreedAddresses)
		st.Freed = st.Freed.Merge(sharedHistory).Record(input.Previous, input.Claims)
		input.History = st.Freed
	}
	leases, problems := ipam.Allocate(input)
	if slices.ContainsFunc(input.Claims, input.ServesAtOnce) && !slices.EqualFunc(leases, input.Previous, ipam.Lease.Equal) {
		// An address that was just released is only available to the next allocation. Normally, a status update triggers that allocation.
		// Some objects are served without waiting for a status, so allocate again right now for them.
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
	// own. localLeasedAddresses remembers them from build to build, for as long as they are on an interface.
	leased := slices.Clone(st.localLeasedAddresses)
	for _, l := range st.Leases {
		leased = append(leased, ipam.Addresses(l.Served)...)
	}
	st.localLeasedAddresses = nil
	for _, a := range leased {
		if owners[a] != "" {
			st.localLeasedAddresses = append(st.localLeasedAddresses, a)
			delete(owners, a)
		}
	}
	reserve(edgeHost, slices.Concat(options.EdgeAddresses, options.PublicAddresses)...)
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

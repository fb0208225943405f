package compose

import (
	"maps"
	"net/netip"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/ipam"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// movedPools reports whether anything but claims has changed that an allocation depends on.
func (b *Builder) movedPools(old, next *snapshot.Snapshot) bool {
	return b.streams.metalLB.Outdated(old, next) || !slices.Equal(old.Namespaces, next.Namespaces) || !slices.Equal(old.Nodes, next.Nodes)
}

// allocate gives addresses to the entries that ask for them. It changes the deny-list, so it runs before hosts are built.
func (b *Builder) allocate() {
	if !b.inputs.dirtyStreams {
		return
	}
	s := b.inputs.last
	in := ipam.Input{Config: b.options.Addresses, Previous: b.memory.leases, Namespaces: s.Namespaces, VIPs: b.options.VIPs, Reserved: b.reserved()}
	metalLB := ipam.WithMetalLB(in.Pools, s, in.MetalLBNamespace)
	in.Pools, b.gateways.sites = metalLB.Pools, map[claim.Key]*site{}
	for _, e := range slices.SortedFunc(maps.Keys(b.inputs.withStreams), compareAge) {
		switch {
		case e.parsed.Addresses == nil:
		case e.ours && e.parsed.Gateway != nil:
			b.locate(e, &in)
		case e.ours:
			in.Claims = append(in.Claims, e.parsed.Claim)
		default:
			for _, a := range e.parsed.Addresses.Status.Addresses {
				in.Reserved[a] = e.parsed.Key().String()
			}
		}
	}
	leases, problems := ipam.Allocate(in)
	if !in.ByStatus && !slices.EqualFunc(leases, in.Previous, ipam.Lease.Equal) {
		in.Previous = leases // addresses that were given up are free now, and no change of a status will cause another build
		leases, problems = ipam.Allocate(in)
	}
	b.memory.leases, b.streams.metalLB = leases, metalLB
	b.notes.set("addresses", "", append(b.takeLeases(leases, problems), metalLB.Problems...))

	byAddress := map[netip.Addr]model.ServiceAddress{}
	for _, l := range leases {
		for _, a := range l.Served {
			if !slices.Contains(b.options.VIPs, a.Address) {
				byAddress[a.Address] = a
			}
		}
	}
	addresses := slices.SortedFunc(maps.Values(byAddress), func(x, y model.ServiceAddress) int { return x.Address.Compare(y.Address) })
	if !slices.Equal(addresses, b.streams.addresses) {
		b.streams.addresses = addresses
		b.renewDenyList()
	}
}

const edgeHost = "an edge host"

// reserved names the owners of addresses that a pool may cover by mistake.
func (b *Builder) reserved() map[netip.Addr]string {
	o, owners := &b.options, map[netip.Addr]string{}
	reserve := func(owner string, addresses ...netip.Addr) {
		for _, a := range addresses {
			owners[a] = owner
		}
	}
	reserve(edgeHost, o.OwnAddresses...)
	// The host also has the addresses of leases, until a moment after they have ended.
	leased := slices.Clone(b.memory.leasedHere)
	for _, l := range b.memory.leases {
		leased = append(leased, ipam.Addresses(l.Served)...)
	}
	b.memory.leasedHere = nil
	for _, a := range leased {
		if owners[a] != "" {
			b.memory.leasedHere = append(b.memory.leasedHere, a)
			delete(owners, a)
		}
	}
	reserve(edgeHost, slices.Concat(o.EdgeAddresses, o.PublicAddresses)...)
	reserve("the API server", o.APIServers...)
	for _, n := range b.inputs.last.Nodes {
		reserve("node "+n.Name, slices.Concat(n.InternalIPs, n.ExternalIPs)...)
	}
	for _, vip := range o.VIPs {
		delete(owners, vip)
	}
	return owners
}

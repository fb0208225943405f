package upstream

import (
	"net/netip"
	"slices"

	"headgate/gateway/reach"
	"headgate/gateway/snapshot"
)

// This file collects model.Upstream.Listed.

func (u *upstreamBuild) listEndpoint(e *snapshot.Endpoint, port uint16) {
	if !u.ref.isTCPInKernel() || len(e.Addresses) == 0 {
		return
	}
	u.listed = append(u.listed, netip.AddrPortFrom(e.Addresses[0].Unmap(), port))
	if e.Node != "" {
		u.listedNodes = append(u.listedNodes, snapshot.QualifiedNode(u.cluster.qualifier, e.Node))
	}
}

// listWaysToPods ignores the way that is chosen now, because open connections keep the way that was chosen when they began.
func (u *upstreamBuild) listWaysToPods(backend *reach.Backend) {
	if !u.ref.isTCPInKernel() {
		return
	}
	backend.ListedNodes = slices.Compact(slices.Sorted(slices.Values(u.listedNodes)))
	u.listed = append(u.listed, u.Reachability.NodePortsOf(backend)...)
	if isHomeCluster := backend.Cluster == ""; isHomeCluster {
		for _, address := range u.service.ClusterIPs {
			u.listed = append(u.listed, netip.AddrPortFrom(address.Unmap(), u.ref.Port))
		}
	}
}

func (u *upstreamBuild) sortedListed() []netip.AddrPort {
	if !u.ref.isTCPInKernel() {
		return nil
	}
	for _, p := range u.peers { // The peers of an ExternalName Service are in no EndpointSlice.
		u.listed = append(u.listed, p.Address)
	}
	listed := slices.DeleteFunc(u.listed, func(a netip.AddrPort) bool { return !u.ref.acceptsFamily(a.Addr()) })
	slices.SortFunc(listed, netip.AddrPort.Compare)
	return slices.Compact(listed)
}

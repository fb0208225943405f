package doctor

import (
	"context"
	"strings"
)

// checkMetalLBPools reports the MetalLB address pools that have both an L2Advertisement and a BGPAdvertisement.
func (r *checker) checkMetalLBPools(context.Context) {
	if r.built == nil {
		return
	}
	fromMetalLB := r.built.Model.BGPPeering
	var pools []string
	for _, pool := range r.built.Pools {
		if len(pool.Ranges) > 0 && fromMetalLB.UsesARPAndBGP(pool.Ranges[0].First) {
			pools = append(pools, pool.Name)
		}
	}
	if len(pools) == 0 {
		return
	}
	host, _ := r.Config.Gossip.Name() // checkGossip reports the error.
	peers := r.Config.BGPPlan().Merge(fromMetalLB).PeersOf(host)
	names := strings.Join(pools, ", ")
	if len(peers) == 0 {
		r.warn("these pools of MetalLB have a BGPAdvertisement, but are announced by ARP only, because this host has no BGP peer: %s",
			names).
			fix("create a BGPPeer, or take the pools out of the BGPAdvertisement")
		return
	}
	r.ok("these pools of MetalLB are announced by both ARP and BGP: %s", names)
}

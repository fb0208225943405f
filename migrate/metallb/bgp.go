package metallb

import (
	"slices"

	"headgate/config"
	"headgate/gateway/bgpconfig"
	"headgate/gateway/ipam"
	"headgate/gateway/snapshot"
)

func portablePeers(peers []*snapshot.BGPPeer) (list []*snapshot.BGPPeer) {
	for _, p := range peers {
		bare := *p
		bare.Password = nil
		bare.PasswordSecret = ""
		bare.NodeSelectors = nil
		list = append(list, &bare)
	}
	return list
}

func (m *Migration) convertBGP(parsed ipam.MetalLB, s *snapshot.Snapshot, namespace string) *config.BGP {
	if len(parsed.Peering.Advertisements) == 0 {
		return nil
	}
	// If the input has none, BGP can be dropped, provided that every pool is also announced by ARP.
	if len(s.BGPPeers) == 0 && !parsed.Peering.HasBGPOnlyAddresses() {
		m.addNote("the input has no BGPPeer, so pools that have both an L2Advertisement and a BGPAdvertisement are announced only by ARP")
		return nil
	}
	out := &config.BGP{}
	for _, p := range parsed.Peering.Peers {
		if p.ASN == 0 {
			m.reportNotServed("BGPPeer %s has dynamicASN: external, which is not supported; add the router to bgp.peers, with its asn", p.Name)
			continue
		}
		if out.ASN == 0 { // The first peer's local ASN becomes the default for all peers.
			out.ASN = int(p.LocalASN)
		}
		// Find the original BGPPeer, which still has the fields that portablePeers has removed.
		key := snapshot.Key{Namespace: namespace, Name: p.Name}
		at := slices.IndexFunc(s.BGPPeers, func(in *snapshot.BGPPeer) bool { return in.Key == key })
		out.Peers = append(out.Peers, m.convertPeer(p, s.BGPPeers[at], out.ASN))
	}
	if len(out.Peers) == 0 {
		m.reportNotServed("there is no BGPPeer that can be used; write the routers into bgp.peers")
	}
	for _, a := range parsed.Peering.Advertisements {
		ad, hasPeer := convertAdvertisement(a, parsed.Pools, out.Peers)
		if a.AnnouncedBy == bgpconfig.ARPOwner { // only the host that answers ARP for an address announces it by BGP
			m.addNote("pool %s is announced by both ARP and BGP, so only one host announces each address; "+
				"if no client is in the pool's subnet, set from: all in its advertisement",
				ad.Pools[0])
		}
		if !hasPeer {
			m.reportNotServed("a BGPAdvertisement of pool %s is only for the peers %q, which are not translated", ad.Pools[0], a.Peers)
		}
		out.Advertisements = append(out.Advertisements, ad)
	}
	for _, a := range s.BGPAdvertisements {
		if len(a.NodeSelectors) > 0 {
			m.addNote("BGPAdvertisement %s is limited to the nodes %q, but all edge hosts will announce it; "+
				"to limit that, set hosts in the advertisement", a.Key, a.NodeSelectors)
		}
	}
	m.addNote("configure the routers to accept the edge hosts as BGP neighbors")
	return out
}

func (m *Migration) convertPeer(p bgpconfig.Peer, original *snapshot.BGPPeer, defaultASN int) config.BGPPeer {
	out := config.BGPPeer{
		Name: p.Name, Address: p.Address.Addr().String(), ASN: int(p.ASN), Multihop: p.Multihop, Families: toStrings(p.Families),
		HoldTime: config.Duration(original.HoldTime),
	}
	if p.Unnumbered() {
		out.Address = ""
		out.Interface = p.Interface()
		m.addNote("BGPPeer %s is on the interface %s of the nodes; change that name if it differs on the edge hosts", original.Key, out.Interface)
	}
	if p.Address.Port() != bgpconfig.DefaultPort {
		out.Port = int(p.Address.Port())
	}
	if int(p.LocalASN) != defaultASN {
		out.LocalASN = int(p.LocalASN)
	}
	if p.BFD != (bgpconfig.BFD{}) {
		out.BFD = true
		out.BFDInterval = config.Duration(max(p.BFD.Transmit, p.BFD.Receive))
		out.BFDMultiplier = int(p.BFD.Multiplier)
	}
	if original.Password != nil || original.PasswordSecret != "" {
		out.PasswordFile = "/etc/headgate/bgp-" + p.Name + ".password"
		m.addNote("BGPPeer %s has a password; write it into %s on each edge host, with mode 0640 and the group headgate",
			original.Key, out.PasswordFile)
	}
	if len(original.NodeSelectors) > 0 {
		m.addNote("BGPPeer %s is limited to the nodes %q, but all edge hosts will connect to it; "+
			"to limit that, set hosts in the peer's entry", original.Key, original.NodeSelectors)
	}
	if original.Source != "" || original.RouterID != "" {
		m.addNote("BGPPeer %s sets a sourceAddress or routerID, which is left out; each edge host uses its own address", original.Key)
	}
	return out
}

// convertAdvertisement converts an advertisement, and reports whether any of the converted peers receives it.
//
// If none of its peers was converted, all their names stay, because an empty list would announce the pool to all peers. headgate then
// rejects the configuration until the user corrects the names.
func convertAdvertisement(a bgpconfig.Advertisement, pools []ipam.Pool, peers []config.BGPPeer) (_ config.BGPAdvertisement, hasPeer bool) {
	// A parsed advertisement has address ranges instead of a pool's name, so find the pool by its first address.
	poolIndex := slices.IndexFunc(pools, func(p ipam.Pool) bool { return a.Ranges.Contain(p.Ranges[0].First) })
	pool := pools[poolIndex]
	out := config.BGPAdvertisement{Pools: []string{pool.Name}, Communities: toStrings(a.Communities), Peers: a.Peers}
	if a.AnnouncedBy == bgpconfig.ARPOwner {
		out.From = string(a.AnnouncedBy)
	}
	// /32 and /128 mean no aggregation, which is the default.
	if a.IPv4PrefixLength < 32 {
		out.AggregationLength = a.IPv4PrefixLength
	}
	if a.IPv6PrefixLength < 128 {
		out.AggregationLengthV6 = a.IPv6PrefixLength
	}
	if a.LocalPref != nil {
		out.LocalPref = new(int(*a.LocalPref))
	}
	convertedPeerNames := slices.DeleteFunc(slices.Clone(a.Peers), func(name string) bool {
		return !slices.ContainsFunc(peers, func(p config.BGPPeer) bool { return p.Name == name })
	})
	if len(convertedPeerNames) > 0 {
		out.Peers = convertedPeerNames
	}
	isForAllPeers := len(a.Peers) == 0
	return out, isForAllPeers || len(convertedPeerNames) > 0
}

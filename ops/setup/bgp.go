package setup

import (
	"bytes"
	"errors"
	"slices"

	"headgate/config"
)

// Routers holds the BGP options of `headgate init` and `headgate join`: the routers to which this host announces its virtual IP
// addresses (VIPs). The zero value leaves the BGP configuration unchanged.
type Routers struct {
	Addresses []string
	// ASN is the autonomous system number of this host, and PeerASN is the number of the routers.
	ASN, PeerASN int
}

func (r Routers) ApplyTo(bgp config.BGP) (config.BGP, error) {
	if r.ASN != 0 {
		bgp.ASN = r.ASN
	}
	noRouterOptions := len(r.Addresses) == 0 && r.PeerASN == 0
	noOptions := noRouterOptions && r.ASN == 0
	keepsExistingPeers := noRouterOptions && len(bgp.Peers) > 0 // at most the local ASN changes
	switch {
	case noOptions || keepsExistingPeers:
		return bgp, nil
	case len(r.Addresses) == 0 || r.PeerASN == 0 || bgp.ASN == 0:
		return bgp, errors.New("--bgp-peer, --bgp-peer-asn and --bgp-asn belong together: give all three")
	}
	// The new peers inherit settings such as the hold time from the first old peer, because the routers of different subnets are usually
	// configured alike.
	var peer config.BGPPeer
	if len(bgp.Peers) > 0 {
		peer = bgp.Peers[0]
	}
	bgp.Peers = nil
	for _, address := range r.Addresses {
		// Clear the settings that belong to one particular router.
		peer.Name = ""
		peer.Hosts = nil
		peer.Interface = ""
		peer.Address = address
		peer.ASN = r.PeerASN
		bgp.Peers = append(bgp.Peers, peer)
	}
	if len(bgp.Advertisements) == 0 {
		bgp.Advertisements = []config.BGPAdvertisement{{From: "all"}}
	}
	return bgp, nil
}

// bgpForJoinString leaves out source addresses, which differ per host, and references to address pools, which a join string does not carry.
func bgpForJoinString(bgp config.BGP) *config.BGP {
	if len(bgp.Peers) == 0 {
		return nil
	}
	out := &config.BGP{ASN: bgp.ASN, Peers: slices.Clone(bgp.Peers)}
	for i := range out.Peers {
		out.Peers[i].Source = ""
	}
	for _, a := range bgp.Advertisements {
		// Keep an advertisement unless it selects only pools. With its pools removed, such an advertisement would select every address.
		if len(a.VIPs) > 0 || len(a.Pools) == 0 {
			a.Pools = nil
			out.Advertisements = append(out.Advertisements, a)
		}
	}
	return out
}

// InterfaceHints returns addresses from which the caller can choose the network interface for the VIPs: the right interface is in the same
// subnet as these addresses. Normally, they are the VIPs that are announced by ARP or NDP. If all VIPs are announced by BGP, the result is
// the address of the first directly connected router, or those of all routers if none is directly connected.
func InterfaceHints(vips config.VIP, bgp config.BGP) (addresses []string) {
	announcedByARP := config.Config{VIP: vips, BGP: bgp}.OnLinkVIPs()
	for _, vipGroup := range announcedByARP.All() {
		addresses = append(addresses, vipGroup.Addresses...)
	}
	if len(addresses) > 0 || len(vips.All()) == 0 {
		return addresses
	}
	// There are VIPs, and BGP announces all of them. They need not be in a local subnet, so use the addresses of the routers.
	interfaces, _ := Interfaces() // the caller lists the interfaces again, and reports the error then
	for _, p := range bgp.Peers {
		if p.Address == "" { // an unnumbered peer, which is identified by its interface
			continue
		}
		if _, err := InterfaceOf(interfaces, p.Address); err == nil {
			return []string{p.Address}
		}
		addresses = append(addresses, p.Address)
	}
	return addresses
}

func writeBGP(b *bytes.Buffer, bgp config.BGP) {
	if len(bgp.Peers) == 0 {
		return
	}
	b.WriteString("\n# The routers, and the addresses that are announced to them. With 'bfd: true' on a peer, " +
		"that router drops a dead host within 200 ms.\n")
	writeSection(b, "bgp", bgp)
}

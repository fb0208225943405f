package setup

import (
	"bytes"
	"errors"
	"slices"

	"go.yaml.in/yaml/v3"

	"headgate/config"
)

// Routers holds the BGP options of `headgate init` and `headgate join`: the routers to which this host announces its virtual IP
// addresses (VIPs). The zero value leaves the BGP configuration unchanged.
type Routers struct {
	Addresses []string
	// ASN is the autonomous system number of this host, and PeerASN is the number of the routers.
	ASN, PeerASN int
}

// ApplyTo returns bgp with its peers replaced by the routers. If bgp has no advertisements yet, it gets one that makes every host
// announce every address.
func (r Routers) Into(b config.BGP) (config.BGP, error) {
	if r.ASN != 0 {
		b.ASN = r.ASN
	}
	switch {
	case len(r.Addresses) == 0 && r.PeerASN == 0 && (r.ASN == 0 || len(b.Peers) > 0):
		return b, nil // no option was given, or only a new local ASN for the existing peers
	case len(r.Addresses) == 0 || r.PeerASN == 0 || b.ASN == 0:
		return b, errors.New("--bgp-peer, --bgp-peer-asn and --bgp-asn belong together: give all three")
	}
	// The new peers inherit settings such as the hold time from the first old peer, because the routers of different subnets are usually
	// configured alike.
	var like config.BGPPeer
	if len(b.Peers) > 0 {
		like = b.Peers[0]
	}
	b.Peers = nil
	for _, address := range r.Addresses {
		like.Name = ""
		like.Hosts = nil
		like.Interface = ""
		like.Address = address
		like.ASN = r.PeerASN
		b.Peers = append(b.Peers, like)
	}
	if len(b.Advertisements) == 0 {
		b.Advertisements = []config.BGPAdvertisement{{From: "all"}}
	}
	return b, nil
}

// bgpForJoinString returns the BGP settings for a join string, the token that passes the shared configuration to a new host. It leaves
// out source addresses, which differ per host, and references to address pools, which the token does not carry. It returns nil if
// there are no peers.
func shared(b config.BGP) *config.BGP {
	if len(b.Peers) == 0 {
		return nil
	}
	out := &config.BGP{ASN: b.ASN, Peers: slices.Clone(b.Peers)}
	for i := range out.Peers {
		out.Peers[i].Source = ""
	}
	for _, a := range b.Advertisements {
		if len(a.VIPs) > 0 || len(a.Pools) == 0 {
			a.Pools = nil
			out.Advertisements = append(out.Advertisements, a)
		}
	}
	return out
}

// InterfaceHints returns addresses from which the caller can choose the network interface for the VIPs: the right interface is in the
// same subnet. These are the VIPs that are announced by ARP or NDP. If all VIPs are announced by BGP, the result is the first directly
// connected router, or all routers if none is directly connected.
func Neighbours(v config.VIP, b config.BGP) (addresses []string) {
	for _, g := range (config.Config{VIP: v, BGP: b}).OnLink().All() {
		addresses = append(addresses, g.Addresses...)
	}
	if len(addresses) > 0 || len(v.All()) == 0 {
		return addresses
	}
	all, _ := Interfaces() // the caller lists the interfaces again, and reports the error then
	for _, p := range b.Peers {
		if p.Address == "" { // an unnumbered peer, which is identified by its interface
			continue
		}
		if _, err := InterfaceOf(all, p.Address); err == nil {
			return []string{p.Address}
		}
		addresses = append(addresses, p.Address)
	}
	return addresses
}

// writeBGP appends the bgp section of headgate.yaml, if there are peers.
func writeBGP(b *bytes.Buffer, bgp config.BGP) {
	if len(bgp.Peers) == 0 {
		return
	}
	b.WriteString("\n# The routers, and what they hear. With 'bfd: true' on a peer, that router drops a dead host within 200 ms.\n")
	encoder := yaml.NewEncoder(b)
	encoder.SetIndent(2)
	if err := errors.Join(encoder.Encode(map[string]config.BGP{"bgp": bgp}), encoder.Close()); err != nil {
		panic(err) // encoding strings and numbers cannot fail
	}
}

package setup

import (
	"bytes"
	"errors"
	"slices"

	"go.yaml.in/yaml/v3"

	"headgate/config"
)

// Routers are the answers about BGP. The zero value changes nothing.
type Routers struct {
	Addresses []string
	// ASN is that of this host, PeerASN that of the routers.
	ASN, PeerASN int
}

// Into replaces the peers of b, and has all hosts announce all addresses unless b says otherwise.
func (r Routers) Into(b config.BGP) (config.BGP, error) {
	if r.ASN != 0 {
		b.ASN = r.ASN
	}
	switch {
	case len(r.Addresses) == 0 && r.PeerASN == 0 && (r.ASN == 0 || len(b.Peers) > 0):
		return b, nil
	case len(r.Addresses) == 0 || r.PeerASN == 0 || b.ASN == 0:
		return b, errors.New("--bgp-peer, --bgp-peer-asn and --bgp-asn belong together: give all three")
	}
	var like config.BGPPeer
	if len(b.Peers) > 0 { // the routers of another subnet are usually set up alike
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

// shared leaves out what belongs to one host, and the pools, which a join string does not have. It returns nil without peers.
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

// Neighbours are addresses in whose network the interface for the VIPs lies: the VIPs of ARP, or else the routers, those on a link first.
func Neighbours(v config.VIP, b config.BGP) (addresses []string) {
	for _, g := range (config.Config{VIP: v, BGP: b}).OnLink().All() {
		addresses = append(addresses, g.Addresses...)
	}
	if len(addresses) > 0 || len(v.All()) == 0 {
		return addresses
	}
	all, _ := Interfaces() // the caller asks again, and reports it
	for _, p := range b.Peers {
		if p.Address == "" { // an unnumbered peer
			continue
		}
		if _, err := InterfaceOf(all, p.Address); err == nil {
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
	b.WriteString("\n# The routers, and what they hear. With 'bfd: true' on a peer, that router drops a dead host within 200 ms.\n")
	encoder := yaml.NewEncoder(b)
	encoder.SetIndent(2)
	if err := errors.Join(encoder.Encode(map[string]config.BGP{"bgp": bgp}), encoder.Close()); err != nil {
		panic(err) // strings and numbers can be written
	}
}

// Package bgpconfig describes BGP as data: the routers, which addresses are announced to them and with what attributes, and the state
// of the sessions. The configuration and MetalLB's objects both become a Plan, and vip/bgp carries it out. It does no I/O.
package bgpconfig

import (
	"net/netip"
	"reflect"
	"slices"
	"time"
)

// Mode says which hosts announce an address.
type Mode string

// The modes. ARP is that of an address that no advertisement selects.
const (
	ARP   Mode = ""
	Owner Mode = "owner"
	All   Mode = "all"
	// ARPOwner adds BGP to ARP: the host that answers ARP or NDP for an address also announces it to the routers.
	ARPOwner Mode = "arp-owner"
)

// Plan is the same on all hosts of a group. It is never changed once it is made.
type Plan struct {
	Peers          []Peer          `json:"peers,omitempty"`
	Advertisements []Advertisement `json:"advertisements,omitempty"`
	// Incomplete is set while some objects that the plan comes from have not been listed. The plan before it then stays in force.
	Incomplete bool `json:"incomplete,omitempty"`
}

// Empty reports whether the plan has nothing to do with BGP.
func (p Plan) Empty() bool { return len(p.Peers)+len(p.Advertisements) == 0 }

// Equal reports whether both plans say the same.
func (p Plan) Equal(o Plan) bool { return reflect.DeepEqual(p, o) }

// Mode says how the hosts share an address: by ARP, from its Owner, or from All. Owner wins if advertisements disagree.
// It never returns ARPOwner, because such an address is elected and moved like any other address of ARP. See AddsToARP.
func (p Plan) Mode(a netip.Addr) Mode {
	mode := ARP
	for i := range p.Advertisements {
		if ad := &p.Advertisements[i]; mode != Owner && ad.From != ARPOwner && ad.Ranges.Contain(a) {
			mode = ad.From
		}
	}
	return mode
}

// AddsToARP reports whether an address is announced both by ARP and by BGP.
func (p Plan) AddsToARP(a netip.Addr) bool {
	selected := slices.ContainsFunc(p.Advertisements, func(ad Advertisement) bool { return ad.From == ARPOwner && ad.Ranges.Contain(a) })
	return selected && p.Mode(a) == ARP
}

// ReplacesARP reports whether any address is announced by BGP alone.
func (p Plan) ReplacesARP() bool {
	return slices.ContainsFunc(p.Advertisements, func(ad Advertisement) bool { return ad.From != ARPOwner })
}

// With adds another plan. A peer of p replaces the other's peers of the same name or address, and an unnumbered peer on its interface.
func (p Plan) With(other Plan) Plan {
	added := slices.DeleteFunc(slices.Clone(other.Peers), func(o Peer) bool {
		return slices.ContainsFunc(p.Peers, func(own Peer) bool {
			sameLink := o.Unnumbered() && own.Interface() == o.Interface()
			return own.Name == o.Name || own.Address.Addr() == o.Address.Addr() || sameLink
		})
	})
	return Plan{Peers: slices.Concat(p.Peers, added), Advertisements: slices.Concat(p.Advertisements, other.Advertisements)}
}

// WithGracefulRestart asks all routers to keep the routes of a process that has ended for a time of 1 to 4095 s. It suits a host that is
// alone: in a group it would keep traffic at a host that has died.
func (p Plan) WithGracefulRestart(keep time.Duration) Plan {
	p.Peers = slices.Clone(p.Peers)
	for i := range p.Peers {
		p.Peers[i].GracefulRestart = keep
	}
	return p
}

// PeersOf returns the peers of one host.
func (p Plan) PeersOf(host string) []Peer {
	return slices.DeleteFunc(slices.Clone(p.Peers), func(peer Peer) bool { return !selects(peer.Hosts, host) })
}

// selects takes an empty list for all names.
func selects(names []string, name string) bool {
	return len(names) == 0 || slices.Contains(names, name)
}

// The defaults of a peer. With BFD they take a dead host out of the routers' tables after 150 ms.
const (
	DefaultPort          = 179
	DefaultHoldTime      = 9 * time.Second
	DefaultBFDInterval   = 50 * time.Millisecond
	DefaultBFDMultiplier = 3
)

// MaxPassword is the length in bytes of the longest key that Linux takes.
const MaxPassword = 80

// Peer is a router.
type Peer struct {
	Name string `json:"name"`
	// Address is made by UnnumberedAddress if only the interface of the router is known.
	Address netip.AddrPort `json:"address"`
	// ASN is the router's; 0 accepts any but LocalASN.
	ASN      uint32 `json:"asn"`
	LocalASN uint32 `json:"localASN"`
	// Hosts have a session with it; empty means all.
	Hosts []string `json:"hosts,omitempty"`
	// RouterID and Source are taken from the route to the peer if they are zero.
	RouterID netip.Addr `json:"routerID,omitzero"`
	Source   netip.Addr `json:"source,omitzero"`
	Multihop bool       `json:"multihop,omitempty"`
	// Families are offered to the router; empty means both.
	Families []Family      `json:"families,omitempty"`
	HoldTime time.Duration `json:"holdTime"`
	// HoldTimeIsDefault is set if the user has not chosen HoldTime. A router that refuses it is then offered a longer one.
	HoldTimeIsDefault bool `json:"holdTimeIsDefault,omitempty"`
	// GracefulRestart is how long the router keeps the routes of a process that has ended without a word (RFC 4724); 0 is off.
	GracefulRestart time.Duration `json:"gracefulRestart,omitempty"`
	// At most one of PasswordFile and Password is set. It is a key of TCP MD5 (RFC 2385), unless AO is set.
	PasswordFile string   `json:"passwordFile,omitempty"`
	Password     Password `json:"password,omitempty"`
	AO           AO       `json:"ao,omitzero"`
	BFD          BFD      `json:"bfd,omitzero"`
}

// Internal reports whether the session is iBGP.
func (p Peer) Internal() bool { return p.ASN == p.LocalASN }

// UnnumberedAddress stands for the router at the other end of an interface, whose link-local address is not known yet.
// For eth0 it is fe80::%eth0, the anycast address of the routers on that link (RFC 4291 section 2.6.1).
func UnnumberedAddress(iface string) netip.Addr {
	return netip.AddrFrom16([16]byte{0xfe, 0x80}).WithZone(iface)
}

// Unnumbered reports whether the address of the router must be learned from its router advertisements.
func (p Peer) Unnumbered() bool {
	return p.Interface() != "" && p.Address.Addr() == UnnumberedAddress(p.Interface())
}

// Interface is that of an unnumbered peer, or of a peer with a link-local IPv6 address. It is empty for all others.
func (p Peer) Interface() string { return p.Address.Addr().Zone() }

// Password hides itself when it is printed. Its JSON has the text.
type Password string

func (Password) String() string { return "(hidden)" }

// GoString implements fmt.GoStringer.
func (p Password) GoString() string { return p.String() }

// AO holds the settings of TCP-AO (RFC 5925). The zero value is off.
type AO struct {
	Algorithm string `json:"algorithm"` // one of the constants
	SendID    uint8  `json:"sendID"`
	ReceiveID uint8  `json:"receiveID"`
}

// The algorithms of TCP-AO.
const (
	HMACSHA1   = "hmac-sha-1-96"
	AES128CMAC = "aes-128-cmac-96"
	HMACSHA256 = "hmac-sha-256-128"
)

// BFD holds the timers of RFC 5880. The zero value is off.
type BFD struct {
	Transmit   time.Duration `json:"transmit"`
	Receive    time.Duration `json:"receive"`
	Multiplier uint8         `json:"multiplier"`
}

// Family is an address family of unicast routes.
type Family string

// The families.
const (
	IPv4 Family = "ipv4"
	IPv6 Family = "ipv6"
)

// FamilyOf returns the family of an address.
func FamilyOf(a netip.Addr) Family {
	if a.Is4() {
		return IPv4
	}
	return IPv6
}

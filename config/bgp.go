package config

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/bgpconfig"
)

// BGP is the bgp section of headgate.yaml. It lists the routers (peers), and selects the virtual IPs (VIPs) and load balancer pools that
// are announced to them.
type BGP struct {
	// The ASN of this host in its [BGP](../operations/bgp.md) sessions, unless a peer has a localASN.
	ASN int `mapstructure:"asn" yaml:"asn,omitempty" values:"1–4294967294" example:"64512" json:"ASN"`

	// The BGP identifier, which must differ between hosts; empty: an IPv4 address of the interface towards the peer, or one made from
	// the host's name.
	RouterID string `mapstructure:"routerID" yaml:"routerID,omitempty" values:"IPv4 address" example:"10.0.0.11" show:"plain" json:"RouterID"`

	// The [routers](../operations/bgp.md#bgp-peers). A reload only restarts the sessions of peers that have changed.
	Peers []BGPPeer `mapstructure:"peers" yaml:"peers,omitempty" values:"list of {address, asn, …}" example:"[{address: 10.0.0.1, asn: 64500, bfd: true}]" show:"plain" json:"Peers"`

	// The [VIPs and pools that are announced by BGP](../operations/bgp.md#advertisements-communities-and-local-preference), from all
	// healthy hosts or from their owner. All others are announced by ARP. Changing that for a configured VIP needs a restart of
	// headgate-vip.
	Advertisements []BGPAdvertisement `mapstructure:"advertisements" yaml:"advertisements,omitempty" values:"list of {vips, pools, from, …}" example:"[{from: all}]" show:"plain" json:"Advertisements"`
}

// BGPPeer is an entry of bgp.peers. A field with its zero value gets the default.
//
// Its JSON form is part of the join string, the token with which a new host joins the group. Older releases reject unknown fields
// there, so newer fields must be omitted when they are empty.
//
// A router is named either by its Address or, for unnumbered BGP, by the Interface that leads to it. Hosts restricts the session to some of
// the edge hosts, and Source is the session's local address.
type BGPPeer struct {
	Name          string   `mapstructure:"name" yaml:"name,omitempty" json:"Name"`
	Address       string   `mapstructure:"address" yaml:"address,omitempty" json:"Address"`
	Interface     string   `mapstructure:"interface" yaml:"interface,omitempty" json:"Interface,omitempty"`
	Port          int      `mapstructure:"port" yaml:"port,omitempty" json:"Port"`
	ASN           int      `mapstructure:"asn" yaml:"asn" json:"ASN"`
	LocalASN      int      `mapstructure:"localASN" yaml:"localASN,omitempty" json:"LocalASN"`
	Hosts         []string `mapstructure:"hosts" yaml:"hosts,flow,omitempty" json:"Hosts"`
	Source        string   `mapstructure:"source" yaml:"source,omitempty" json:"Source"`
	Multihop      bool     `mapstructure:"multihop" yaml:"multihop,omitempty" json:"Multihop"`
	Families      []string `mapstructure:"families" yaml:"families,flow,omitempty" json:"Families"`
	HoldTime      Duration `mapstructure:"holdTime" yaml:"holdTime,omitempty" json:"HoldTime"`
	PasswordFile  string   `mapstructure:"passwordFile" yaml:"passwordFile,omitempty" json:"PasswordFile" path:"input"`
	TCPAO         TCPAO    `mapstructure:"tcpAO" yaml:"tcpAO,omitempty" json:"TCPAO"`
	BFD           bool     `mapstructure:"bfd" yaml:"bfd,omitempty" json:"BFD"`
	BFDInterval   Duration `mapstructure:"bfdInterval" yaml:"bfdInterval,omitempty" json:"BFDInterval"`
	BFDMultiplier int      `mapstructure:"bfdMultiplier" yaml:"bfdMultiplier,omitempty" json:"BFDMultiplier"`
}

// TCPAO configures the TCP Authentication Option (RFC 5925) for a peer.
type TCPAO struct {
	Algorithm string `mapstructure:"algorithm" yaml:"algorithm" json:"Algorithm"`
	SendID    int    `mapstructure:"sendID" yaml:"sendID" json:"SendID"`
	ReceiveID int    `mapstructure:"receiveID" yaml:"receiveID" json:"ReceiveID"`
}

// BGPAdvertisement is an entry of bgp.advertisements. If both VIPs and Pools are empty, it selects all VIPs and all pools.
//
// From says whether all healthy hosts announce an address, or only its owner. Peers and Hosts restrict to which routers and from which
// hosts it is announced. The other fields set the prefix length and the BGP attributes of the routes.
type BGPAdvertisement struct {
	VIPs                []string `mapstructure:"vips" yaml:"vips,flow,omitempty" json:"VIPs"`
	Pools               []string `mapstructure:"pools" yaml:"pools,flow,omitempty" json:"Pools"`
	From                string   `mapstructure:"from" yaml:"from,omitempty" json:"From"`
	AggregationLength   int      `mapstructure:"aggregationLength" yaml:"aggregationLength,omitempty" json:"AggregationLength"`
	AggregationLengthV6 int      `mapstructure:"aggregationLengthV6" yaml:"aggregationLengthV6,omitempty" json:"AggregationLengthV6"`
	Communities         []string `mapstructure:"communities" yaml:"communities,flow,omitempty" json:"Communities"`
	LocalPref           *int     `mapstructure:"localPref" yaml:"localPref,omitempty" json:"LocalPref"`
	MED                 *int     `mapstructure:"med" yaml:"med,omitempty" json:"MED"`
	Prepend             int      `mapstructure:"prepend" yaml:"prepend,omitempty" json:"Prepend"`
	Peers               []string `mapstructure:"peers" yaml:"peers,flow,omitempty" json:"Peers"`
	Hosts               []string `mapstructure:"hosts" yaml:"hosts,flow,omitempty" json:"Hosts"`
}

// BGPPlan returns the bgp section in parsed form, with the defaults applied. It ignores invalid values, because Load reports them.
func (c Config) BGPPlan() bgpconfig.Plan {
	var plan bgpconfig.Plan
	for _, p := range c.BGP.Peers {
		plan.Peers = append(plan.Peers, p.toPeer(c.BGP))
	}
	for _, a := range c.BGP.Advertisements {
		plan.Advertisements = append(plan.Advertisements, a.toAdvertisement(&c))
	}
	return plan
}

func addrOrZero(text string) netip.Addr {
	a, _ := netip.ParseAddr(text)
	return a.Unmap()
}

func (p BGPPeer) name() string { return cmp.Or(p.Name, p.Address, p.Interface) }

// An unnumbered peer has only an interface, and gets a placeholder until its address is discovered.
func (p BGPPeer) address() netip.Addr {
	if p.Interface != "" {
		return bgpconfig.UnnumberedAddress(p.Interface)
	}
	return addrOrZero(p.Address)
}

func (p BGPPeer) toPeer(section BGP) bgpconfig.Peer {
	peer := bgpconfig.Peer{
		Name:              p.name(),
		Address:           netip.AddrPortFrom(p.address(), uint16(cmp.Or(p.Port, bgpconfig.DefaultPort))),
		ASN:               uint32(p.ASN),
		LocalASN:          uint32(cmp.Or(p.LocalASN, section.ASN)),
		Hosts:             p.Hosts,
		RouterID:          addrOrZero(section.RouterID),
		Source:            addrOrZero(p.Source),
		Multihop:          p.Multihop,
		HoldTime:          cmp.Or(time.Duration(p.HoldTime), bgpconfig.DefaultHoldTime),
		HoldTimeIsDefault: p.HoldTime == 0,
		PasswordFile:      p.PasswordFile,
		AO:                bgpconfig.AO{Algorithm: p.TCPAO.Algorithm, SendID: uint8(p.TCPAO.SendID), ReceiveID: uint8(p.TCPAO.ReceiveID)},
	}
	for _, f := range p.Families {
		peer.Families = append(peer.Families, bgpconfig.Family(f))
	}
	if p.BFD {
		interval := cmp.Or(time.Duration(p.BFDInterval), bgpconfig.DefaultBFDInterval)
		peer.BFD = bgpconfig.BFD{
			Transmit: interval, Receive: interval, Multiplier: uint8(cmp.Or(p.BFDMultiplier, bgpconfig.DefaultBFDMultiplier)),
		}
	}
	return peer
}

func (a BGPAdvertisement) mode() bgpconfig.Mode { return cmp.Or(bgpconfig.Mode(a.From), bgpconfig.All) }

func (a BGPAdvertisement) selectsAll() bool { return len(a.VIPs)+len(a.Pools) == 0 }

func refersToVIP(text string, g VIPGroup) bool {
	if text == g.Name {
		return true
	}
	prefix, err := ParseVIP(text)
	return err == nil && prefix.Addr().String() == g.Name
}

func (a BGPAdvertisement) selectsVIP(g VIPGroup) bool {
	return a.selectsAll() || slices.ContainsFunc(a.VIPs, func(text string) bool { return refersToVIP(text, g) })
}

func (a BGPAdvertisement) selectsPool(p Pool) bool {
	return a.selectsAll() || slices.Contains(a.Pools, p.Name)
}

func (a BGPAdvertisement) toAdvertisement(c *Config) bgpconfig.Advertisement {
	var ranges []bgpconfig.Range
	for _, g := range c.VIP.All() {
		if !a.selectsVIP(g) {
			continue
		}
		for _, text := range g.Addresses {
			if p, err := ParseVIP(text); err == nil {
				ranges = append(ranges, bgpconfig.Range{First: p.Addr(), Last: p.Addr()})
			}
		}
	}
	for _, pool := range c.LoadBalancer.Pools {
		for _, r := range pool.Parsed().Ranges {
			if a.selectsPool(pool) {
				ranges = append(ranges, bgpconfig.Range(r))
			}
		}
	}
	ad := bgpconfig.Advertisement{
		Ranges: bgpconfig.Join(ranges), AnnouncedBy: a.mode(), IPv4PrefixLength: a.AggregationLength, IPv6PrefixLength: a.AggregationLengthV6,
		Peers: a.Peers, Hosts: a.Hosts,
		Attributes: bgpconfig.Attributes{Prepend: a.Prepend},
	}
	if a.LocalPref != nil {
		ad.LocalPref = new(uint32(*a.LocalPref))
	}
	if a.MED != nil {
		ad.MED = new(uint32(*a.MED))
	}
	for _, text := range a.Communities {
		if community, err := bgpconfig.ParseCommunity(text); err == nil {
			ad.Communities = append(ad.Communities, community)
		}
	}
	return ad
}

// CheckAnnouncementModes returns an error if next changes how a VIP of c is announced, for example from ARP to BGP. Such a change
// needs a restart of the process that manages the VIPs.
func (c Config) CheckAnnouncementModes(next Config) error {
	before := c.BGPPlan()
	after := next.BGPPlan()
	for _, g := range c.VIP.All() {
		if g.Mode(before) != g.Mode(after) {
			return fmt.Errorf("the announcement method of VIP %s has changed: run 'systemctl restart headgate-vip'", g.Name)
		}
	}
	return nil
}

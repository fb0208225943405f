package config

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"headgate/gateway/bgpconfig"
)

func (v *checker) validateBGP(c *Config) {
	section := &c.BGP
	v.validateASN("bgp.asn", section.ASN)
	routerID := addrOrZero(section.RouterID)
	validRouterID := routerID.Is4() && !routerID.IsUnspecified()
	if section.RouterID != "" && !validRouterID {
		v.fail("bgp.routerID", "%q is not a router ID: write an IPv4 address of this host, or remove the key", section.RouterID)
	}
	for i, p := range section.Peers {
		key := fmt.Sprintf("bgp.peers[%d]", i)
		v.validateBGPPeer(key, p)
		v.validateBGPTimers(key, p)
		v.validateBGPPassword(key, p)
		if section.ASN == 0 && p.LocalASN == 0 {
			v.fail(key, "this host has no ASN: write bgp.asn, such as 64512, or the peer's localASN")
		}
		for j, earlier := range section.Peers[:i] {
			// A peer without a list of hosts applies to every edge host.
			sharesHost := len(p.Hosts) == 0 || len(earlier.Hosts) == 0 ||
				slices.ContainsFunc(p.Hosts, func(h string) bool { return slices.Contains(earlier.Hosts, h) })
			if !sharesHost {
				continue
			}
			sameSession := earlier.address() == p.address() && earlier.Source == p.Source
			if sameSession || earlier.name() == p.name() {
				v.fail(key, "bgp.peers[%d] has the same name or address: keep one, or give them different hosts", j)
			}
		}
	}
	for i, a := range section.Advertisements {
		key := fmt.Sprintf("bgp.advertisements[%d]", i)
		v.validateBGPSelection(key, a, c)
		v.validateBGPAttributes(key, a)
		for j, earlier := range section.Advertisements[:i] {
			sharesVIP := slices.ContainsFunc(c.VIP.All(), func(g VIPGroup) bool { return a.selectsVIP(g) && earlier.selectsVIP(g) })
			sharesPool := slices.ContainsFunc(c.LoadBalancer.Pools, func(p Pool) bool { return a.selectsPool(p) && earlier.selectsPool(p) })
			sharesAddresses := sharesVIP || sharesPool
			if sharesAddresses && a.mode() != earlier.mode() {
				v.fail(key+".from",
					"bgp.advertisements[%d] announces some of the same addresses with from: %s; use the same value of from in both entries",
					j, earlier.mode())
			}
		}
	}
	// Peers and advertisements are only useful together. If MetalLB's objects are read from the cluster, the missing half may be defined
	// there.
	readsMetalLB := c.LoadBalancer.MetalLBNamespace != ""
	switch {
	case len(section.Peers) > 0 && len(section.Advertisements) == 0 && !readsMetalLB:
		v.fail("bgp.advertisements", "nothing is announced to the peers: write [{from: all}] for all VIPs and pools")
	case len(section.Peers) == 0 && len(section.Advertisements) > 0 && !readsMetalLB:
		v.fail("bgp.peers", "advertisements are configured, but no peers: list the routers, such as [{address: 192.0.2.1, asn: 64500}]")
	}
}

func (v *checker) validateASN(key string, n int) {
	const asTrans = 23456 // reserved by RFC 6793
	if n < 0 || n >= math.MaxUint32 || n == asTrans {
		v.fail(key, "%d is not a valid ASN: write one from 1 to 4294967294, such as the private 64512", n)
	}
}

func (v *checker) validateBGPPeer(key string, p BGPPeer) {
	if p.Name != "" {
		v.requireMatch(key+".name", p.Name, groupNamePattern, "a name: write letters, digits, '.', ':', '-' and '_', such as tor1")
	}
	address := p.address()
	linkLocal := address.Is6() && address.IsLinkLocalUnicast()
	hasInterfaceZone := interfaceName.MatchString(address.Zone())
	hasRoutingOptions := p.Multihop || p.Source != ""
	switch {
	case p.Interface != "" && p.Address != "":
		v.fail(key+".interface",
			"the peer has both an address and an interface: keep the address, or only the interface for unnumbered BGP")
	case p.Interface != "" && hasRoutingOptions:
		v.fail(key+".interface", "an unnumbered peer is reached directly, from a link-local address: remove multihop and source")
	case p.Interface != "":
		v.requireMatch(key+".interface", p.Interface, interfaceName, "an interface: write one that 'ip link' shows, such as eth0")
	case !address.IsValid() || address.IsUnspecified() || address.IsMulticast():
		v.fail(key+".address", "%q is not the address of a router: write one such as 192.0.2.1 or 2001:db8::1", p.Address)
	// A link-local address must have an interface as its zone, and any other address must not.
	case linkLocal != hasInterfaceZone:
		v.fail(key+".address", "%q: a link-local IPv6 address needs an interface, as in fe80::1%%eth0, and any other address must not have one",
			p.Address)
	}
	source := addrOrZero(p.Source)
	validSource := source.IsValid() && !source.IsUnspecified() && source.Is4() == address.Is4()
	if p.Source != "" && !validSource {
		v.fail(key+".source",
			"%q is not an address of the peer's IP family: write an address of this host in that family, or remove the key", p.Source)
	}
	requireInRange(v, key+".port", p.Port, 0, 65535)
	if p.ASN == 0 {
		v.fail(key+".asn", "the router's ASN is missing: write it, such as 64500")
	}
	v.validateASN(key+".asn", p.ASN)
	v.validateASN(key+".localASN", p.LocalASN)
	v.requireEachMatches(key+".hosts", p.Hosts, hostName, "a hostname: write it as in gossip.host, such as edge1")
	for i, f := range p.Families {
		requireOneOf(v, fmt.Sprintf("%s.families[%d]", key, i), bgpconfig.Family(f), bgpconfig.IPv4, bgpconfig.IPv6)
		if slices.Contains(p.Families[:i], f) {
			v.fail(key+".families", "%q is listed twice: keep one", f)
		}
	}
}

func (v *checker) validateBGPTimers(key string, p BGPPeer) {
	if p.HoldTime != 0 {
		requireInRange(v, key+".holdTime", p.HoldTime, Duration(3*time.Second), Duration(math.MaxUint16*time.Second))
	}
	if p.BFDInterval != 0 {
		requireInRange(v, key+".bfdInterval", p.BFDInterval, Duration(10*time.Millisecond), Duration(time.Minute))
	}
	if p.BFDMultiplier != 0 {
		requireInRange(v, key+".bfdMultiplier", p.BFDMultiplier, 2, 255)
	}
	hasBFDTimers := p.BFDInterval != 0 || p.BFDMultiplier != 0
	if hasBFDTimers && !p.BFD {
		v.fail(key+".bfd", "the peer has BFD timers, but BFD is off: write bfd: true, or remove the timers")
	}
}

func (v *checker) validateBGPPassword(key string, p BGPPeer) {
	// The message does not quote the value, because the user may have pasted the password instead of its path.
	if p.PasswordFile != "" && !safePath.MatchString(p.PasswordFile) {
		v.fail(key+".passwordFile",
			"this is not an absolute path of letters, digits and ._+-: write one such as /etc/headgate/bgp.password")
	}
	if p.TCPAO == (TCPAO{}) {
		return
	}
	requireOneOf(v, key+".tcpAO.algorithm", p.TCPAO.Algorithm, bgpconfig.HMACSHA1, bgpconfig.AES128CMAC, bgpconfig.HMACSHA256)
	requireInRange(v, key+".tcpAO.sendID", p.TCPAO.SendID, 0, 255)
	requireInRange(v, key+".tcpAO.receiveID", p.TCPAO.ReceiveID, 0, 255)
	if p.PasswordFile == "" {
		v.fail(key+".tcpAO", "TCP-AO needs a key: set passwordFile for this peer")
	}
}

func (v *checker) validateBGPSelection(key string, a BGPAdvertisement, c *Config) {
	requireOneOf(v, key+".from", a.mode(), bgpconfig.All, bgpconfig.Owner, bgpconfig.ARPOwner)
	vips := c.VIP.All()
	for i, name := range a.VIPs {
		if !slices.ContainsFunc(vips, func(g VIPGroup) bool { return refersToVIP(name, g) }) {
			v.fail(fmt.Sprintf("%s.vips[%d]", key, i), "%q is not a VIP: write an address of vip.addresses, or a name of vip.groups", name)
		}
	}
	for i, name := range a.Pools {
		if !slices.ContainsFunc(c.LoadBalancer.Pools, func(p Pool) bool { return p.Name == name }) {
			v.fail(fmt.Sprintf("%s.pools[%d]", key, i), "%q is not a pool: write a name of loadBalancer.pools", name)
		}
	}
	if a.selectsAll() && len(vips)+len(c.LoadBalancer.Pools) == 0 {
		v.fail(key, "there is nothing to announce: write vip.addresses or loadBalancer.pools")
	}
	for i, name := range a.Peers {
		// With MetalLB, the peer may be defined in the cluster, so its name cannot be checked here.
		readsMetalLB := c.LoadBalancer.MetalLBNamespace != ""
		hasName := func(p BGPPeer) bool { return p.name() == name }
		if !readsMetalLB && !slices.ContainsFunc(c.BGP.Peers, hasName) {
			v.fail(fmt.Sprintf("%s.peers[%d]", key, i),
				"%q is not a peer: write a name of bgp.peers, or the address of one that has no name", name)
		}
	}
	v.requireEachMatches(key+".hosts", a.Hosts, hostName, "a hostname: write it as in gossip.host, such as edge1")
	if a.AggregationLength != 0 {
		requireInRange(v, key+".aggregationLength", a.AggregationLength, 8, 32)
	}
	if a.AggregationLengthV6 != 0 {
		requireInRange(v, key+".aggregationLengthV6", a.AggregationLengthV6, 16, 128)
	}
	// An aggregate is one route for several addresses. In the mode Owner, only the owner of an address announces it. Different VIPs may have
	// different owners, so an aggregate must then select exactly one VIP.
	const ipv4Bits, ipv6Bits = 32, 128 // By default, each address has its own route.
	ipv4Length := cmp.Or(a.AggregationLength, ipv4Bits)
	ipv6Length := cmp.Or(a.AggregationLengthV6, ipv6Bits)
	isAggregate := ipv4Length < ipv4Bits || ipv6Length < ipv6Bits
	selectsOneVIP := len(a.VIPs) == 1 && len(a.Pools) == 0
	if isAggregate && a.mode() == bgpconfig.Owner && !selectsOneVIP {
		v.fail(key+".from",
			"the addresses of an aggregate route may be owned by different hosts: set 'from: all', or select only one VIP and no pool")
	}
}

func (v *checker) validateBGPAttributes(key string, a BGPAdvertisement) {
	for i, text := range a.Communities {
		if _, err := bgpconfig.ParseCommunity(text); err != nil {
			v.fail(fmt.Sprintf("%s.communities[%d]", key, i), "%v", err)
		}
	}
	if len(a.Communities) > bgpconfig.MaxCommunities {
		v.fail(key+".communities", "%d communities are too many: write at most %d", len(a.Communities), bgpconfig.MaxCommunities)
	}
	if a.LocalPref != nil {
		requireInRange(v, key+".localPref", *a.LocalPref, 0, math.MaxUint32)
	}
	if a.MED != nil {
		requireInRange(v, key+".med", *a.MED, 0, math.MaxUint32)
	}
	requireInRange(v, key+".prepend", a.Prepend, 0, bgpconfig.MaxPrepend)
}

package bgp

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"

	packet "github.com/osrg/gobgp/v4/pkg/packet/bgp"

	"headgate/gateway/bgpconfig"
)

const (
	// prefixesPerUpdate limits the prefixes in one BGP UPDATE. At 17 bytes for an IPv6 prefix, they take at most 2,550 of the message's 4,096
	// bytes. That leaves room for maxCommunities large communities.
	prefixesPerUpdate = 150
	// maxCommunities limits the communities of one prefix. They can add up if several configured advertisements select the same prefix.
	maxCommunities   = 100
	defaultLocalPref = 100
)

func (s *session) syncRoutes() error {
	p := s.peer
	desired, _ := p.speaker.snapshot()
	addresses := desired.addresses
	// If BFD to this router has failed, the link may drop traffic. So use this router only as a last resort, for the addresses that no healthy
	// session can carry.
	if p.bfdIsBroken() {
		addresses = slices.DeleteFunc(slices.Clone(addresses), func(a netip.Addr) bool { return p.speaker.Reachability(a) == Reachable })
	}
	routes := desired.plan.Routes(p.speaker.host, p.Name, addresses)
	unsentReason := s.dropUnsendable(routes, desired.plan)
	// Announce before withdrawing. If an aggregate replaces individual addresses, the router then has a route at all times.
	updates := append(s.announcements(routes, s.sentRoutes), s.withdrawals(routes)...)
	if err := s.write(updates...); err != nil {
		return err
	}
	s.sentRoutes = routes
	p.withLock(func() {
		p.announcedRoutes = routes
		p.announcedRevision = desired.revision
		p.publicStatus.UnsentReason = unsentReason
	})
	// After a graceful restart, the End-of-RIB marker makes the router drop the routes that it has kept from the previous process. So send
	// the marker only once there are new routes. If none come, a timer in sendLoop sends it.
	if len(routes) > 0 {
		return s.sendEndOfRIB()
	}
	return nil
}

func (s *session) dropUnsendable(routes map[netip.Prefix]bgpconfig.Attributes, plan bgpconfig.Plan) (warning string) {
	for _, family := range []bgpconfig.Family{bgpconfig.IPv4, bgpconfig.IPv6} {
		if s.peer.canAnnounce(family) {
			continue
		}
		before := len(routes)
		maps.DeleteFunc(routes, func(prefix netip.Prefix, _ bgpconfig.Attributes) bool {
			return bgpconfig.FamilyOf(prefix.Addr()) == family
		})
		droppedAny := len(routes) < before
		if droppedAny && !s.omitsFamilyOnPurpose(family, plan) {
			warning = s.whyFamilyIsUnsendable(family)
		}
	}
	return warning
}

// omitsFamilyOnPurpose reports whether the operator seems to intend that this session carries no routes of a family.
func (s *session) omitsFamilyOnPurpose(family bgpconfig.Family, plan bgpconfig.Plan) bool {
	if !slices.Contains(s.offeredFamilies(), family) {
		return true
	}
	// The session itself runs over this family, so the operator surely expects it to carry the family's routes.
	if sessionFamily := bgpconfig.FamilyOf(s.peerPath.source); sessionFamily == family {
		return false
	}
	return slices.ContainsFunc(plan.PeersOf(s.peer.speaker.host), func(other bgpconfig.Peer) bool {
		return other.Name != s.peer.Name && bgpconfig.FamilyOf(other.Address.Addr()) == family
	})
}

func (s *session) whyFamilyIsUnsendable(family bgpconfig.Family) string {
	if routerAcceptsFamily := slices.Contains(s.families, family); routerAcceptsFamily {
		return fmt.Sprintf("%s routes have no next hop: give the interface of %s an %s address, or add a peer of that family",
			family, s.peerPath.source, family)
	}
	return fmt.Sprintf(
		"the router does not accept %s routes: activate that family for this neighbor there, or leave it out of the peer's families", family)
}

// sendEndOfRIB sends the End-of-RIB markers, once per session (RFC 4724 section 2).
func (s *session) sendEndOfRIB() error {
	if s.endOfRIBSent {
		return nil
	}
	s.endOfRIBSent = true
	var markers []*packet.BGPMessage
	for _, family := range s.families {
		markers = append(markers, packet.NewEndOfRib(wireFamily(family)))
	}
	return s.write(markers...)
}

func (s *session) announcements(routes, alreadySent map[netip.Prefix]bgpconfig.Attributes) (messages []*packet.BGPMessage) {
	// Prefixes can share an UPDATE if they have the same family and attributes.
	prefixesByAttributes := map[string][]netip.Prefix{}
	for prefix, attributes := range routes {
		if old, found := alreadySent[prefix]; !found || !reflect.DeepEqual(old, attributes) {
			key := string(bgpconfig.FamilyOf(prefix.Addr())) + attributes.String()
			prefixesByAttributes[key] = append(prefixesByAttributes[key], prefix)
		}
	}
	for _, prefixes := range prefixesByAttributes {
		for chunk := range slices.Chunk(prefixes, prefixesPerUpdate) {
			sharedAttributes := routes[chunk[0]]
			messages = append(messages, s.newAnnouncement(chunk, sharedAttributes))
		}
	}
	return messages
}

// The constructors' errors are ignored, because they occur only for invalid addresses and empty lists.
func (s *session) newAnnouncement(prefixes []netip.Prefix, routeAttributes bgpconfig.Attributes) *packet.BGPMessage {
	family := bgpconfig.FamilyOf(prefixes[0].Addr())
	attributes := s.pathAttributes(routeAttributes)
	var announced []packet.PathNLRI
	if hops := s.nextHops[family]; hops[0].Is4() {
		nextHop, _ := packet.NewPathAttributeNextHop(hops[0])
		attributes = append(attributes, nextHop)
		announced = nlri(prefixes)
	} else {
		// With an IPv6 next hop, the attribute MP_REACH_NLRI holds both the next hops and the prefixes.
		multiprotocol, _ := packet.NewPathAttributeMpReachNLRI(wireFamily(family), nlri(prefixes), hops...)
		attributes = append(attributes, multiprotocol)
	}
	// BGP expects the attributes in ascending order of their types.
	slices.SortFunc(attributes, func(a, b packet.PathAttributeInterface) int { return cmp.Compare(a.GetType(), b.GetType()) })
	return packet.NewBGPUpdateMessage(nil, attributes, announced)
}

func (s *session) withdrawals(routes map[netip.Prefix]bgpconfig.Attributes) (messages []*packet.BGPMessage) {
	gone := map[bgpconfig.Family][]netip.Prefix{}
	for prefix := range s.sentRoutes {
		if _, stays := routes[prefix]; !stays {
			family := bgpconfig.FamilyOf(prefix.Addr())
			gone[family] = append(gone[family], prefix)
		}
	}
	for family, prefixes := range gone {
		for chunk := range slices.Chunk(prefixes, prefixesPerUpdate) {
			// Withdraw a prefix in the form in which it was announced: in the UPDATE's own field, or in a multiprotocol attribute.
			if s.nextHops[family][0].Is4() {
				messages = append(messages, packet.NewBGPUpdateMessage(nlri(chunk), nil, nil))
			} else {
				unreach, _ := packet.NewPathAttributeMpUnreachNLRI(wireFamily(family), nlri(chunk))
				messages = append(messages, packet.NewBGPUpdateMessage(nil, []packet.PathAttributeInterface{unreach}, nil))
			}
		}
	}
	return messages
}

func nlri(prefixes []netip.Prefix) []packet.PathNLRI {
	list := make([]packet.PathNLRI, len(prefixes))
	for i, prefix := range prefixes {
		list[i].NLRI, _ = packet.NewIPAddrPrefix(prefix) // fails only for an invalid prefix
	}
	return list
}

func (s *session) pathAttributes(a bgpconfig.Attributes) []packet.PathAttributeInterface {
	list := []packet.PathAttributeInterface{
		packet.NewPathAttributeOrigin(packet.BGP_ORIGIN_ATTR_TYPE_IGP), packet.NewPathAttributeAsPath(s.asPath(a.Prepend)),
	}
	if s.peer.IsIBGP() {
		localPref := uint32(defaultLocalPref)
		if a.LocalPref != nil {
			localPref = *a.LocalPref
		}
		list = append(list, packet.NewPathAttributeLocalPref(localPref))
	}
	if a.MED != nil {
		list = append(list, packet.NewPathAttributeMultiExitDisc(*a.MED))
	}
	var standard []uint32
	var large []*packet.LargeCommunity
	for _, c := range a.Communities[:min(len(a.Communities), maxCommunities)] {
		switch n := c.Numbers(); len(n) {
		case 2: // a standard community, such as 65000:100, packs two 16-bit numbers into 32 bits
			standard = append(standard, n[0]<<16|n[1])
		case 3: // a large community, such as 65000:1:100
			large = append(large, packet.NewLargeCommunity(n[0], n[1], n[2]))
		}
	}
	if standard != nil {
		list = append(list, packet.NewPathAttributeCommunities(standard))
	}
	if large != nil {
		list = append(list, packet.NewPathAttributeLargeCommunities(large))
	}
	return list
}

// The AS_PATH is empty for an iBGP peer, which would treat its own ASN as a loop.
func (s *session) asPath(prepend int) []packet.AsPathParamInterface {
	if s.peer.IsIBGP() {
		return nil
	}
	if s.routerHasFourOctetASNs {
		asns := slices.Repeat([]uint32{s.peer.LocalASN}, 1+prepend)
		return []packet.AsPathParamInterface{packet.NewAs4PathParam(packet.BGP_ASPATH_ATTR_TYPE_SEQ, asns)}
	}
	asns := slices.Repeat([]uint16{uint16(s.peer.LocalASN)}, 1+prepend)
	return []packet.AsPathParamInterface{packet.NewAsPathParam(packet.BGP_ASPATH_ATTR_TYPE_SEQ, asns)}
}

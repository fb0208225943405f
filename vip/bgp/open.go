package bgp

import (
	"cmp"
	"crypto/sha256"
	"math"
	"net/netip"
	"slices"
	"time"

	packet "github.com/osrg/gobgp/v4/pkg/packet/bgp"

	"headgate/gateway/bgpconfig"
)

func wireFamily(f bgpconfig.Family) packet.Family {
	if f == bgpconfig.IPv4 {
		return packet.RF_IPv4_UC
	}
	return packet.RF_IPv6_UC
}

func (s *session) offeredFamilies() []bgpconfig.Family {
	if len(s.peer.Families) > 0 {
		return s.peer.Families
	}
	return []bgpconfig.Family{bgpconfig.IPv4, bgpconfig.IPv6}
}

// RFC 6286 allows identifiers that are not real addresses.
func (s *session) routerID() netip.Addr {
	hash := sha256.Sum256([]byte(s.peer.speaker.host))
	fromHostName := netip.AddrFrom4([4]byte{10, hash[0], hash[1], hash[2]})
	return cmp.Or(s.peer.RouterID, s.peerPath.localAddresses[bgpconfig.IPv4], fromHostName)
}

func (s *session) handshake() error {
	localOpen, err := s.buildOpen()
	if err != nil {
		return err
	}
	if err := s.write(localOpen); err != nil {
		return err
	}
	message, err := s.read()
	if err != nil {
		return err
	}
	routerOpen, ok := message.(*packet.BGPOpen)
	if !ok {
		return s.rejectMessage(packet.NewMessageError(packet.BGP_ERROR_FSM_ERROR, unspecifiedSubcode, nil, "no OPEN"))
	}
	if err := s.negotiate(routerOpen); err != nil {
		return err
	}
	// Ignore a write error. If the router has closed the connection, the next read returns its NOTIFICATION with the reason.
	_ = s.write(packet.NewBGPKeepAliveMessage())
	if message, err = s.read(); err != nil {
		return err
	}
	if _, ok := message.(*packet.BGPKeepAlive); !ok {
		return s.rejectMessage(packet.NewMessageError(packet.BGP_ERROR_FSM_ERROR, unspecifiedSubcode, nil, "no KEEPALIVE followed the OPEN"))
	}
	s.holdTime = min(s.peer.openOptions.holdTime, time.Duration(routerOpen.HoldTime)*time.Second)
	return nil
}

func (s *session) localCapabilities() []packet.ParameterCapabilityInterface {
	p := s.peer
	capabilities := []packet.ParameterCapabilityInterface{packet.NewCapFourOctetASNumber(p.LocalASN), packet.NewCapRouteRefresh()}
	var restartFamilies []*packet.CapGracefulRestartTuple
	for _, f := range s.offeredFamilies() {
		capabilities = append(capabilities, packet.NewCapMultiProtocol(wireFamily(f)))
		const forwardsDuringRestart = true
		restartFamilies = append(restartFamilies, packet.NewCapGracefulRestartTuple(wireFamily(f), forwardsDuringRestart))
		if f == bgpconfig.IPv4 && s.prefersIPv6NextHop() {
			tuple := packet.NewCapExtendedNexthopTuple(packet.RF_IPv4_UC, packet.AFI_IP6)
			capabilities = append(capabilities, packet.NewCapExtendedNexthop([]*packet.CapExtendedNexthopTuple{tuple}))
		}
	}
	if p.GracefulRestart > 0 {
		const keepRoutesAfterNotification = false // the extension of RFC 8538
		// A process that has just started sets the Restart State bit (RFC 4724).
		restarting := time.Since(p.speaker.started) < p.GracefulRestart
		capabilities = append(capabilities,
			packet.NewCapGracefulRestart(restarting, keepRoutesAfterNotification, uint16(p.GracefulRestart/time.Second), restartFamilies))
	}
	return capabilities
}

func (s *session) buildOpen() (*packet.BGPMessage, error) {
	p := s.peer
	// The OPEN has only 16 bits for the ASN. A larger ASN is sent in a capability, with AS_TRANS as a placeholder here (RFC 6793).
	asn := uint16(packet.AS_TRANS)
	if p.LocalASN <= math.MaxUint16 {
		asn = uint16(p.LocalASN)
	}
	options := []packet.OptionParameterInterface{packet.NewOptionParameterCapability(s.localCapabilities())}
	message, err := packet.NewBGPOpenMessage(asn, uint16(p.openOptions.holdTime/time.Second), s.routerID(), options)
	// Use the extended format for optional parameters (RFC 9072) if an earlier attempt has shown that the router needs it.
	if err == nil && p.openOptions.sendExtended {
		message.Body = extendedOpen{message.Body}
	}
	return message, err
}

// prefersIPv6NextHop reports whether IPv4 routes should have an IPv6 next hop. They should if the interface has no IPv4 address. They also
// should for an unnumbered peer, which is configured only by its interface: that link has no IPv4 network, so the router could not reach an
// IPv4 next hop.
func (s *session) prefersIPv6NextHop() bool {
	return s.peer.Unnumbered() || !s.peerPath.localAddresses[bgpconfig.IPv4].IsValid()
}

func (s *session) negotiate(open *packet.BGPOpen) (err error) {
	p := s.peer
	const anyASN = 0 // The library need not check the router's ASN, because that is done below.
	s.routerASN, err = packet.ValidateOpenMsg(open, anyASN, p.LocalASN, s.routerID())
	if err != nil {
		return s.rejectMessage(err)
	}
	if !s.routerHasExpectedASN() {
		s.sendNotification(packet.BGP_ERROR_OPEN_MESSAGE_ERROR, packet.BGP_ERROR_SUB_BAD_PEER_AS, nil)
		return newFault(bgpconfig.WrongPeerASN, "the router has ASN %d, but this peer is configured with another ASN: "+
			"write asn: %d if this is the right router", s.routerASN, s.routerASN)
	}
	routerFamilies, acceptsIPv6NextHop := s.readCapabilities(open)
	s.families = slices.DeleteFunc(slices.Clone(s.offeredFamilies()), func(f bgpconfig.Family) bool {
		return !slices.Contains(routerFamilies, wireFamily(f))
	})
	if !s.routerHasFourOctetASNs && p.LocalASN > math.MaxUint16 {
		s.sendNotification(packet.BGP_ERROR_OPEN_MESSAGE_ERROR, packet.BGP_ERROR_SUB_UNSUPPORTED_CAPABILITY, nil)
		return newFault(bgpconfig.WrongLocalASN, "the router does not support ASNs above 65535, such as %d: write a smaller one", p.LocalASN)
	}
	s.nextHops = s.nextHopsByFamily()
	if s.prefersIPv6NextHop() && acceptsIPv6NextHop { // IPv4 routes with an IPv6 next hop (RFC 8950)
		s.nextHops[bgpconfig.IPv4] = s.nextHops[bgpconfig.IPv6]
	}
	return nil
}

func (s *session) routerHasExpectedASN() bool {
	if s.peer.ASN == 0 {
		return s.routerASN != s.peer.LocalASN
	}
	return s.routerASN == s.peer.ASN
}

func (s *session) nextHopsByFamily() map[bgpconfig.Family][]netip.Addr {
	nextHops := map[bgpconfig.Family][]netip.Addr{}
	for family, address := range s.peerPath.localAddresses {
		nextHops[family] = []netip.Addr{address}
	}
	// A session on a link-local address sends two IPv6 next hops, such as 2001:db8::5 and fe80::5 (RFC 2545 section 3).
	// If the interface has no global address, the link-local address takes both places.
	if source := s.peerPath.source.WithZone(""); source.Is6() && source.IsLinkLocalUnicast() {
		first := cmp.Or(s.peerPath.localAddresses[bgpconfig.IPv6], source)
		nextHops[bgpconfig.IPv6] = []netip.Addr{first, source}
	}
	return nextHops
}

func (s *session) readCapabilities(open *packet.BGPOpen) (families []packet.Family, acceptsIPv6NextHop bool) {
	for _, parameter := range open.OptParams {
		list, ok := parameter.(*packet.OptionParameterCapability)
		if !ok {
			continue
		}
		for _, capability := range list.Capability {
			switch c := capability.(type) {
			case *packet.CapMultiProtocol:
				families = append(families, c.CapValue)
			case *packet.CapFourOctetASNumber:
				s.routerHasFourOctetASNs = true
			case *packet.CapExtendedNexthop:
				ipv4ViaIPv6 := packet.NewCapExtendedNexthopTuple(packet.RF_IPv4_UC, packet.AFI_IP6)
				if slices.ContainsFunc(c.Tuples, func(t *packet.CapExtendedNexthopTuple) bool { return *t == *ipv4ViaIPv6 }) {
					acceptsIPv6NextHop = true
				}
			}
		}
	}
	if families == nil { // a router without multiprotocol extensions (RFC 4760) supports only IPv4
		families = []packet.Family{packet.RF_IPv4_UC}
	}
	return families, acceptsIPv6NextHop
}

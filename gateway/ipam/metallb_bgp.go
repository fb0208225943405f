package ipam

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"regexp"
	"slices"
	"time"

	"headgate/gateway/bgpconfig"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// convertBGPAdvertisements converts the MetalLB BGPAdvertisements that select a pool, and returns their Service label selectors too.
// An invalid advertisement is skipped entirely. Applying only a part could be unsafe: without its community, a route might leak.
//
// arpSelectors holds the Service selectors of the pool's L2Advertisements. If there are any, BGP is used in addition to ARP.
func (m *MetalLB) advertiseByBGP(in *snapshot.IPAddressPool, pool *Pool, byARP []string) (made []bgpconfig.Advertisement, services []string) {
	// OnlyDraft means that the object has never had a valid version.
	selecting := slices.DeleteFunc(slices.Clone(m.objects.BGPAdvertisements), func(a *snapshot.BGPAdvertisement) bool {
		return a.OnlyDraft() || !selectsPool(&a.Meta, a.PoolSelection, in)
	})
	// headgate announces address ranges, not Services, so all advertisements of a pool must have the same Service selectors.
	// The first valid advertisement decides. Sort those without selectors, which match all Services, to the front.
	slices.SortStableFunc(selecting, func(a, b *snapshot.BGPAdvertisement) int {
		return cmp.Compare(min(1, len(a.ServiceSelectors)), min(1, len(b.ServiceSelectors)))
	})
	for _, a := range selecting {
		ad, err := m.advertisement(a, pool)
		if made != nil && !slices.Equal(services, orAll(a.ServiceSelectors)) {
			err = errors.New("spec.serviceSelectors differ from those of another BGPAdvertisement of the pool: give these Services a pool of their own")
		}
		if !selectsAll(orAll(a.ServiceSelectors), byARP) {
			err = errors.New("spec.serviceSelectors leave out Services of the pool's L2Advertisement, which would get routes, too: " +
				"write the same selectors in both, or give these Services a pool of their own")
		}
		if len(byARP) > 0 {
			ad.From = bgpconfig.ARPOwner
		}
		if err != nil {
			m.report("BGPAdvertisement", &a.Meta, problem.InvalidBGP, fmt.Sprintf("it is not used for pool %s: %v", pool.Name, err))
			continue
		}
		made, services = append(made, ad), orAll(a.ServiceSelectors)
	}
	return made, services
}

// selectsAll reports whether selectors is certain to match every Service that others matches. The empty selector matches everything.
func selectsAll(selectors, others []string) bool {
	missing := func(other string) bool { return !slices.Contains(selectors, other) }
	return slices.Contains(selectors, "") || !slices.ContainsFunc(others, missing)
}

func (m *MetalLB) advertisement(in *snapshot.BGPAdvertisement, pool *Pool) (bgpconfig.Advertisement, error) {
	ad := bgpconfig.Advertisement{From: bgpconfig.All, Length4: *cmp.Or(in.Length4, new(32)), Length6: *cmp.Or(in.Length6, new(128)), Peers: in.Peers}
	var ranges []bgpconfig.Range
	for _, r := range pool.Ranges {
		ranges = append(ranges, bgpconfig.Range(r))
		field := "spec.aggregationLengthV6"
		length := ad.Length6
		if r.First.Is4() {
			field = "spec.aggregationLength"
			length = ad.Length4
		}
		// An aggregate must not be larger than the largest CIDR block in the range.
		widest := slices.MinFunc(model.AddressRange(r).Prefixes(), func(a, b netip.Prefix) int { return a.Bits() - b.Bits() })
		if length < widest.Bits() || length > r.First.BitLen() {
			return ad, fmt.Errorf("%s %d does not fit %s: write %d to %d", field, length, r, widest.Bits(), r.First.BitLen())
		}
	}
	ad.Ranges = bgpconfig.Join(ranges)
	if in.LocalPref != 0 {
		ad.LocalPref = new(in.LocalPref)
	}
	if len(in.Communities) > bgpconfig.MaxCommunities {
		return ad, fmt.Errorf("spec.communities are too many: write at most %d", bgpconfig.MaxCommunities)
	}
	for i, text := range in.Communities {
		// The entry may be an alias that a Community object defines.
		for _, names := range m.objects.Communities {
			if value, found := names.Values[in.Communities[i]]; found && names.Namespace == in.Namespace {
				text = value
			}
		}
		community, err := bgpconfig.ParseCommunity(text)
		if err != nil {
			return ad, fmt.Errorf("spec.communities[%d]: %w, or define the name in a Community", i, err)
		}
		ad.Communities = append(ad.Communities, community)
	}
	return ad, nil
}

// addPeers converts the BGPPeers of a namespace. It is only called if there is something to announce, to avoid useless sessions.
func (m *MetalLB) addPeers(namespace string) {
	for _, in := range m.objects.BGPPeers {
		if in.Namespace != namespace || in.OnlyDraft() {
			continue
		}
		peer, err := peerOf(in)
		if err == nil {
			peer.BFD, err = m.bfd(in)
		}
		if err == nil {
			peer.Password, err = m.password(in)
		}
		if at := slices.IndexFunc(m.Peering.Peers, func(p bgpconfig.Peer) bool { return p.Address.Addr() == peer.Address.Addr() }); err == nil && at >= 0 {
			err = fmt.Errorf("BGPPeer %s has the same spec.peerAddress or spec.interface: keep one", m.Peering.Peers[at].Name)
		}
		if err != nil {
			m.report("BGPPeer", &in.Meta, problem.InvalidBGP, "the peer is not used: "+err.Error())
			continue
		}
		m.Peering.Peers = append(m.Peering.Peers, peer)
	}
}

var interfaceName = regexp.MustCompile(`^[A-Za-z0-9._@-]{1,15}$`)

// convertPeer converts and validates a BGPPeer, except for its BFD profile and password.
func peerOf(in *snapshot.BGPPeer) (bgpconfig.Peer, error) {
	address, _ := netip.ParseAddr(in.Address) // An invalid address stays zero, and is rejected below.
	address = address.Unmap()
	if in.Interface != "" {
		address = bgpconfig.UnnumberedAddress(in.Interface)
	}
	p := bgpconfig.Peer{
		Name: in.Name, Address: netip.AddrPortFrom(address, cmp.Or(in.Port, bgpconfig.DefaultPort)), ASN: in.ASN, LocalASN: in.LocalASN,
		HoldTime: cmp.Or(in.HoldTime, bgpconfig.DefaultHoldTime), HoldTimeIsDefault: in.HoldTime == 0,
	}
	if in.DynamicASN == "internal" {
		p.ASN = p.LocalASN
	}
	// MetalLB's native mode ignores ebgpMultiHop and connects over any number of hops, so a distant peer may lack that field.
	// That mode has no BFD. Without BFD, multihop makes no difference for a directly connected router, so it is safe to enable.
	mayBeDistant := in.BFDProfile == "" && !p.Internal()
	p.Multihop = in.Interface == "" && (in.Multihop || mayBeDistant)
	if in.OneFamily && in.Interface == "" {
		p.Families = []bgpconfig.Family{bgpconfig.FamilyOf(p.Address.Addr())}
	}
	switch {
	case len(in.NodeSelectors) > 0 && !slices.Contains(in.NodeSelectors, ""):
		return p, errors.New("spec.nodeSelectors select nodes, not edge hosts: write the peer into bgp.peers of headgate.yaml, with hosts")
	case in.VRF != "":
		return p, errors.New("spec.vrf is a VRF of the nodes: write the peer into bgp.peers of headgate.yaml")
	case in.Interface != "" && in.Address != "":
		return p, errors.New("it has both spec.peerAddress and spec.interface: keep one")
	case in.Interface != "" && !interfaceName.MatchString(in.Interface):
		return p, fmt.Errorf("spec.interface %s is not the name of an interface: write one such as eth0", problem.Quote(in.Interface))
	case in.Interface == "" && address.Is6() && address.IsLinkLocalUnicast():
		return p, fmt.Errorf("spec.peerAddress %s does not say which link it is on: write spec.interface instead", problem.Quote(in.Address))
	case !address.IsGlobalUnicast() && !address.IsLinkLocalUnicast(): // hosting providers put their routers into 169.254.0.0/16
		return p, fmt.Errorf("spec.peerAddress %s is not the address of a router: write one such as 192.0.2.1", problem.Quote(in.Address))
	case p.LocalASN == 0 || p.ASN == 0 && in.DynamicASN != "external":
		return p, errors.New("an ASN is missing: write spec.myASN and spec.peerASN")
	case p.HoldTime < 3*time.Second || p.HoldTime > math.MaxUint16*time.Second:
		return p, fmt.Errorf("spec.holdTime %s is out of range: write 3s to 65535s", p.HoldTime)
	}
	return p, nil
}

func (m *MetalLB) bfd(in *snapshot.BGPPeer) (bgpconfig.BFD, error) {
	if in.BFDProfile == "" {
		return bgpconfig.BFD{}, nil
	}
	key := snapshot.Key{Namespace: in.Namespace, Name: in.BFDProfile}
	at := slices.IndexFunc(m.objects.BFDProfiles, func(p *snapshot.BFDProfile) bool { return p.Key == key })
	if at < 0 {
		return bgpconfig.BFD{}, fmt.Errorf("spec.bfdProfile: there is no BFDProfile %s: create it", problem.Quote(in.BFDProfile))
	}
	p := m.objects.BFDProfiles[at]
	if min(p.Transmit, p.Receive) < 10*time.Millisecond || max(p.Transmit, p.Receive) > time.Minute || p.Multiplier < 2 || p.Multiplier > 255 {
		return bgpconfig.BFD{}, fmt.Errorf("BFDProfile %s is out of range: write intervals of 10 to 60000, and a detectMultiplier of 2 to 255", p.Name)
	}
	return bgpconfig.BFD{Transmit: p.Transmit, Receive: p.Receive, Multiplier: uint8(p.Multiplier)}, nil
}

// resolvePassword returns the peer's inline password, or reads it from a Secret. It adds that Secret to m.Secrets.
func (m *MetalLB) password(in *snapshot.BGPPeer) (bgpconfig.Password, error) {
	data := in.Password
	if in.PasswordSecret != "" {
		key := snapshot.Key{Namespace: in.Namespace, Name: in.PasswordSecret}
		m.Secrets = append(m.Secrets, key)
		secret := secretOf(m.objects, key)
		if grants := m.objects.SecretGrants; secret == nil && grants.Forbids(key.Namespace) {
			return "", fmt.Errorf("spec.passwordSecret: %s", problem.ForbiddenSecret(grants, key))
		}
		if secret == nil || secret.Type != "kubernetes.io/basic-auth" || len(secret.Data[snapshot.PasswordKey]) == 0 {
			return "", fmt.Errorf("spec.passwordSecret: there is no Secret %s of type kubernetes.io/basic-auth with the key password: create it", problem.Quote(key.Name))
		}
		data = secret.Data
	}
	if len(data[snapshot.PasswordKey]) > bgpconfig.MaxPassword {
		return "", fmt.Errorf("its password is too long: write at most %d bytes", bgpconfig.MaxPassword)
	}
	return bgpconfig.Password(data[snapshot.PasswordKey]), nil
}

func secretOf(s *snapshot.Snapshot, key snapshot.Key) *snapshot.Secret {
	if at, found := slices.BinarySearchFunc(s.Secrets, key, func(o *snapshot.Secret, key snapshot.Key) int { return o.Compare(key) }); found {
		return s.Secrets[at]
	}
	return nil
}

package speaker

import (
	"net/netip"
	"slices"
	"time"
)

// Mode is how a virtual IP address (VIP) is announced to the network.
type Mode string

// The modes.
const (
	ByARP   Mode = ""          // the one host that owns the VIP responds to ARP and NDP for it
	ByOwner Mode = "bgp-owner" // the one host that owns the VIP announces it by BGP
	ByAll   Mode = "bgp-all"   // all healthy hosts announce it by BGP, and the routers spread the connections (ECMP)
)

// BGP reports whether the VIP is announced by BGP. Every host accepts packets for such a VIP all the time, so this package neither
// adds its addresses to an interface nor sends ARP for them.
func (m Mode) BGP() bool { return m != ByARP }

// Routers announces addresses by BGP. Its methods are called from the goroutine of Run, and must not block.
type Routers interface {
	// Announce replaces the set of announced addresses. It is first called once this host has waited for the other hosts at start-up.
	Announce(addresses []netip.Addr)
	// Path returns the current state of an address. The result is cached until Config.RoutersChanged signals a change.
	Path(address netip.Addr) Path
}

// Path describes whether this host can announce and serve an address by BGP. It is the address's way to this host, and not a BGP AS path.
//
// An address in the mode ByARP may also be announced by BGP, for clients behind a router. For such an address, only the fields WithARP and
// Impeded are used.
type Path struct {
	Refusal    string // why the kernel does not accept packets for the address; "" if it does
	Excluded   bool   // the configured advertisements select only other hosts
	Connected  bool   // there is an established BGP session on which the address would be announced
	KernelOnly bool   // the kernel forwards all ports of the address, so it works without the proxy
	WithARP    bool   // the host that responds to ARP or NDP for the address also announces it by BGP
	Impeded    bool   // routers may be unable to reach this host, so other hosts are preferred
}

// convergenceTime is the time that routers get to process an update. After a handover, the old owner keeps announcing the VIP for this
// long, so that its withdrawal cannot overtake the new owner's announcement. A host that shuts down keeps running for this long after
// its withdrawal.
const convergenceTime = 300 * time.Millisecond

type announceScope int

const (
	announceNone       announceScope = iota
	announceKernelOnly               // only the addresses that work without the proxy
	announceAll
)

type bgpState struct {
	// combinedPath sums up the paths of all addresses of the VIP. It is Excluded only if every address is excluded. For each other flag, one
	// address is enough.
	combinedPath        Path
	kernelOnlyAddresses []netip.Addr
	addressesAlsoOnARP  []netip.Addr
	scope               announceScope
	lingerUntil         time.Time // the VIP is still announced until this time after a handover
	withdrawnAt         time.Time // when this host last withdrew addresses of the VIP

	// The remaining fields matter in the mode ByAll, in which a host joins and leaves the set of hosts that announce the VIP (its servers).
	joiningSince       time.Time // when this host gave notice that it will announce the VIP; zero unless it is about to
	leavingSince       time.Time // since when this host has wanted to leave the VIP to better hosts; zero if it does not
	withdrawnForHealth bool      // the VIP was withdrawn because of this host's health, and has not been announced since
	servers            []Server  // the servers as last reported to Config.OnServersChange; must not be modified
}

// readBGPPaths caches the results of Routers.Path in the VIP's state, because a VIP may have a thousand addresses.
func (m *machine) readBGPPaths(vip *vipState) {
	combined := Path{Excluded: len(vip.Addresses) > 0}
	vip.bgp.kernelOnlyAddresses = nil
	for _, a := range vip.Addresses {
		p := m.Routers.Path(a.IP)
		if combined.Refusal == "" {
			combined.Refusal = p.Refusal
		}
		combined.Excluded = combined.Excluded && p.Excluded
		combined.Connected = combined.Connected || p.Connected
		combined.Impeded = combined.Impeded || p.Impeded
		if p.KernelOnly {
			combined.KernelOnly = true
			vip.bgp.kernelOnlyAddresses = append(vip.bgp.kernelOnlyAddresses, a.IP)
		}
	}
	vip.bgp.combinedPath = combined
}

// readPathsOfARPVIP is like readBGPPaths, for a VIP in the mode ByARP whose addresses may be announced by BGP as well. It ignores a missing
// BGP session, because clients on the local link need none.
func (m *machine) readPathsOfARPVIP(vip *vipState) {
	vip.bgp.combinedPath = Path{}
	vip.bgp.addressesAlsoOnARP = nil
	for _, a := range vip.Addresses {
		if p := m.Routers.Path(a.IP); p.WithARP {
			vip.bgp.addressesAlsoOnARP = append(vip.bgp.addressesAlsoOnARP, a.IP)
			vip.bgp.combinedPath.Impeded = vip.bgp.combinedPath.Impeded || p.Impeded
		}
	}
}

func (m *machine) updateImpeded(vip *vipState) {
	vip.impeded = slices.Contains(m.ImpededVIPs, vip.Name) || vip.bgp.combinedPath.Impeded || len(vip.withheld) > 0
}

func (m *machine) bgpObstacle(vip *vipState) string {
	p := vip.bgp.combinedPath
	switch {
	case p.Excluded:
		return "bgp.advertisements selects only other hosts for it"
	case p.Refusal != "":
		return p.Refusal
	case p.Connected:
		return ""
	}
	// There is no BGP session, for example because the router restarts. Giving the VIP up only helps if another host can take it.
	// Otherwise keep it, so that the router gets the route back as soon as the session returns.
	runsAlone := m.ExpectedMembers == 0 && len(m.members) == 0
	if runsAlone {
		return ""
	}
	if vip.state == Active && !m.anotherHostCanServe(vip) {
		return ""
	}
	return "no BGP session carries it: see 'headgate bgp status'"
}

func (m *machine) anotherHostCanServe(vip *vipState) bool {
	for _, peer := range m.members {
		if peer.alive && peer.canOwn(peer.lastMessage.entryFor(vip.id)) {
			return true
		}
	}
	return false
}

// wantedScope decides which addresses of the VIP to announce. If the proxy is dead, addresses that need it are withdrawn at once, even
// if no other host can serve them. A proxy that is merely unresponsive, for example on a busy machine, may still serve clients. So its
// addresses stay announced until a ready host announces them.
func (m *machine) wantedScope(vip *vipState, now time.Time) announceScope {
	switch {
	case vip.isActiveOnLink() && len(vip.bgp.addressesAlsoOnARP) > 0:
		return announceAll
	case !vip.Mode.BGP():
		return announceNone
	case vip.state != Active && !now.Before(vip.bgp.lingerUntil):
		return announceNone
	case m.proxyHealthFor(vip).Ready:
		return announceAll
	case m.proxyHealth.Cause == ProxyUnresponsive && !m.isAnnouncedByReadyMember(vip):
		return announceAll
	case m.proxyHealth.Cause != MustNotServe && vip.bgp.combinedPath.KernelOnly:
		// The proxy cannot serve. Unless the whole host is forbidden to serve (MustNotServe), keep the addresses that the kernel forwards.
		return announceKernelOnly
	}
	return announceNone
}

func (m *machine) announceByBGP(now time.Time) {
	if m.Routers == nil {
		return
	}
	isFirstAnnouncement := m.announcedByBGP == nil
	if !m.startupWaitOver && isFirstAnnouncement {
		// This host is still waiting to hear from the others. An empty announcement would make routers drop the routes of the previous process.
		return
	}
	for _, vip := range m.vipStates {
		if scope := m.wantedScope(vip, now); scope != vip.bgp.scope {
			if scope < vip.bgp.scope { // fewer addresses than before
				vip.bgp.withdrawnAt = now
			}
			vip.bgp.scope = scope
			m.announcedByBGPIsStale = true
		}
	}
	if !m.announcedByBGPIsStale && !isFirstAnnouncement {
		return
	}
	m.announcedByBGPIsStale = false
	if list := m.announcedAddresses(); isFirstAnnouncement || !slices.Equal(list, m.announcedByBGP) {
		m.announcedByBGP = list
		m.Routers.Announce(list)
	}
}

func (m *machine) announcedAddresses() []netip.Addr {
	list := []netip.Addr{} // not nil, because m.announcedByBGP is nil only before the first announcement
	for _, vip := range m.vipStates {
		if vip.bgp.scope == announceNone {
			continue
		}
		switch {
		case !vip.Mode.BGP():
			list = append(list, vip.bgp.addressesAlsoOnARP...)
		case vip.bgp.scope == announceAll:
			for _, a := range vip.Addresses {
				list = append(list, a.IP)
			}
		default:
			list = append(list, vip.bgp.kernelOnlyAddresses...)
		}
	}
	return list
}

// routersMayStillSend reports that routers may still send packets of a VIP that this host has given up.
func (vip *vipState) routersMayStillSend(now time.Time) bool {
	if vip.state == Active {
		return false
	}
	stillAnnounced := vip.bgp.scope != announceNone
	return stillAnnounced || now.Before(vip.bgp.withdrawnAt.Add(convergenceTime))
}

// The caller ignores deadlines in the past.
func (b *bgpState) deadlines() [4]time.Time {
	return [...]time.Time{
		b.lingerUntil,                      // the announcement after a handover ends
		b.withdrawnAt.Add(convergenceTime), // the routers have processed the withdrawal
		b.joiningSince.Add(joinDelay),      // the other hosts have had enough notice, so this host may announce
		b.leavingSince.Add(leaveDelay),     // better hosts have served for long enough, so this host may withdraw
	}
}

package speaker

import (
	"net/netip"
	"slices"
	"time"
)

// Mode is how the network learns where a VIP is.
type Mode string

// The modes.
const (
	ByARP   Mode = ""          // its owner answers ARP and NDP for it
	ByOwner Mode = "bgp-owner" // its owner announces it by BGP
	ByAll   Mode = "bgp-all"   // all healthy hosts announce it by BGP, and the routers spread the connections (ECMP)
)

// BGP reports whether routers are told where the VIP is. Such a VIP never reaches Kernel or Wire: every host accepts its packets all the time.
func (m Mode) BGP() bool { return m != ByARP }

// Routers announces addresses by BGP. Its methods are called from the goroutine of Run, and must not block.
type Routers interface {
	// Announce replaces the set of announced addresses. The first call follows the start-up wait.
	Announce(addresses []netip.Addr)
	// Path is asked again after Config.RoutersChanged.
	Path(address netip.Addr) Path
}

// Path is what this host can do for an address of BGP. For an address of ARP, only WithARP and Impeded count.
type Path struct {
	Refusal    string // why the kernel does not accept its packets; "" if it does
	Excluded   bool   // the advertisements leave it to other hosts
	Connected  bool   // an established session would carry it
	KernelOnly bool   // the kernel forwards all its ports, so it needs no proxy
	WithARP    bool   // the host that answers ARP or NDP for it also announces it by BGP
	Impeded    bool   // routers may not reach this host, so it serves the address only if no better host can: see Config.Impeded
}

// overlap is how long routers get to act on an update. An old owner announces for so long beside the new one, because its withdrawal must not
// overtake the announcement. A host that stops stays for so long after its withdrawal.
const overlap = 300 * time.Millisecond

// extent is how much of a VIP is announced.
type extent int

const (
	nothing extent = iota
	kernelOnly
	everything
)

// bgpState is the part of a VIP's state that only BGP needs.
type bgpState struct {
	path       Path // Excluded if all addresses are, Connected, KernelOnly and Impeded if any is
	kernelOnly []netip.Addr
	withARP    []netip.Addr // of a VIP of ARP: the addresses that its owner also announces by BGP
	extent     extent
	lingers    time.Time // until when it is still announced after a handover
	withdrawn  time.Time

	joining time.Time // since when this host prepares to announce it; zero if it does not
	leaving time.Time // since when other hosts serve it better; zero if none does
	gaveWay bool      // it was withdrawn because of this host's grade, and not announced since
	servers []Server  // as last passed to Config.Serve; never changed
}

// readPaths caches what Routers knows, because a VIP may have a thousand addresses.
func (m *machine) readPaths(u *vipState) {
	all := Path{Excluded: len(u.Addresses) > 0}
	u.bgp.kernelOnly = nil
	for _, a := range u.Addresses {
		p := m.Routers.Path(a.IP)
		if all.Refusal == "" {
			all.Refusal = p.Refusal
		}
		all.Excluded = all.Excluded && p.Excluded
		all.Connected = all.Connected || p.Connected
		all.Impeded = all.Impeded || p.Impeded
		if p.KernelOnly {
			all.KernelOnly = true
			u.bgp.kernelOnly = append(u.bgp.kernelOnly, a.IP)
		}
	}
	u.bgp.path = all
}

// readPathsOfARP is readPaths for a VIP of ARP. A missing session is no obstacle for it, because clients on the link need none.
func (m *machine) readPathsOfARP(u *vipState) {
	u.bgp.path = Path{}
	u.bgp.withARP = nil
	for _, a := range u.Addresses {
		if p := m.Routers.Path(a.IP); p.WithARP {
			u.bgp.withARP = append(u.bgp.withARP, a.IP)
			u.bgp.path.Impeded = u.bgp.path.Impeded || p.Impeded
		}
	}
}

// updateImpeded combines the two reasons why a VIP is impeded: a setting of this host, and its way to the routers.
func (m *machine) updateImpeded(u *vipState) {
	u.impeded = slices.Contains(m.Impeded, u.Name) || u.bgp.path.Impeded
}

// pathObstacle says why this host cannot announce the VIP; "" if it can. A host without a session keeps the VIP unless another one can take
// it: a router that restarts gracefully then gets its routes back with the session. A host that is alone takes it for the same reason.
func (m *machine) pathObstacle(u *vipState) string {
	switch p := u.bgp.path; {
	case p.Excluded:
		return "its advertisements name other hosts"
	case p.Refusal != "":
		return p.Refusal
	case p.Connected, m.Members == 0 && len(m.members) == 0, u.state == Active && !m.anotherCan(u):
		return ""
	}
	return "no BGP session carries it: see 'headgate bgp status'"
}

// anotherCan reports whether a live member could serve the VIP.
func (m *machine) anotherCan(u *vipState) bool {
	for _, p := range m.members {
		if p.alive && p.can(p.state.find(u.id)) {
			return true
		}
	}
	return false
}

// extentOf withdraws what needs a dead proxy at once, even if no other host can serve it. A proxy that is only silent may still serve, as on a
// busy machine, so it keeps its addresses while no ready host has them.
func (m *machine) extentOf(u *vipState, now time.Time) extent {
	switch {
	case u.onLink() && len(u.bgp.withARP) > 0:
		return everything
	case !u.Mode.BGP(), u.state != Active && !now.Before(u.bgp.lingers):
		return nothing
	case m.healthFor(u).Ready, m.health.Why == Silent && !m.servedAbove(u, unfit):
		return everything
	case m.health.Why != Forbidden && u.bgp.path.KernelOnly:
		return kernelOnly
	}
	return nothing
}

// advertise passes the announced addresses to Routers if they may have changed.
func (m *machine) advertise(now time.Time) {
	if m.Routers == nil || !m.settled && m.advertised == nil {
		return // routers that kept the routes of the previous run would drop them
	}
	for _, u := range m.vipStates {
		if e := m.extentOf(u, now); e != u.bgp.extent {
			if e < u.bgp.extent {
				u.bgp.withdrawn = now
			}
			u.bgp.extent = e
			m.readvertise = true
		}
	}
	if !m.readvertise && m.advertised != nil {
		return
	}
	m.readvertise = false
	if list := m.announced(); m.advertised == nil || !slices.Equal(list, m.advertised) {
		m.advertised = list
		m.Routers.Announce(list)
	}
}

func (m *machine) announced() []netip.Addr {
	list := []netip.Addr{}
	for _, u := range m.vipStates {
		switch {
		case u.bgp.extent == nothing:
		case !u.Mode.BGP():
			list = append(list, u.bgp.withARP...)
		case u.bgp.extent == everything:
			for _, a := range u.Addresses {
				list = append(list, a.IP)
			}
		default:
			list = append(list, u.bgp.kernelOnly...)
		}
	}
	return list
}

// converging reports that routers may still send packets of a VIP that this host has given up.
func (u *vipState) converging(now time.Time) bool {
	return u.state != Active && (u.bgp.extent != nothing || now.Before(u.bgp.withdrawn.Add(overlap)))
}

// deadlines are the times at which something may be due.
func (b *bgpState) deadlines() [4]time.Time {
	return [...]time.Time{b.lingers, b.withdrawn.Add(overlap), b.joining.Add(joinDelay), b.leaving.Add(leaveDelay)}
}

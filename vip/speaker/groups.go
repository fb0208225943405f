package speaker

import (
	"cmp"
	"context"
	"net"
	"slices"
	"time"
)

// addressGroup is the state of a virtual IP (VIP) whose list of addresses changes at run time. All its addresses move between hosts
// together. Tenants choose these addresses, so a new address is admitted only after an ARP or NDP probe shows that no unknown machine
// uses it. That way, one occupied address cannot block the failover of the others.
type group struct {
	wanted []Address
	// pending holds the addresses that are not admitted yet, each with the MAC address that last responded for it, or nil.
	pending  map[Address]net.HardwareAddr
	occupied []Occupied    // the pending addresses that another machine uses; shared with Status, so it must not be modified in place
	probe    probing       // the probe in progress
	probeAt  time.Time     // the earliest time for the next probe
	pause    time.Duration // the current backoff between probes
}

// SetGroups replaces Config.Groups. When it returns, the removed addresses are out of the kernel.
func (s *Speaker) SetGroups(ctx context.Context, groups []VIP) error {
	c := s.config
	c.Groups = groups
	if err := c.check(); err != nil {
		return err
	}
	return s.order(ctx, func(now time.Time) error {
		s.machine.setGroups(now, groups, func(Address) bool { return true })
		s.machine.step(now)
		return nil
	})
}

// mergeIntoVIPs handles groups that have the name of a configured VIP: it appends their addresses to that VIP. It returns all
// configured VIPs, and the remaining groups.
func withRouted(vips, groups []VIP) (extended, others []VIP) {
	extended = slices.Clone(vips)
	for _, g := range groups {
		if at := slices.IndexFunc(vips, func(v VIP) bool { return v.Name == g.Name }); at >= 0 {
			extended[at].Addresses = slices.Concat(vips[at].Addresses, g.Addresses)
		} else {
			others = append(others, g)
		}
	}
	return extended, others
}

// setGroups adds, updates and removes address groups. A new address for which needsProbe is true stays pending until it is probed.
func (m *machine) setGroups(now time.Time, groups []VIP, unproven func(Address) bool) {
	vips, groups := withRouted(m.VIPs, groups)
	for _, v := range vips {
		if u := m.groupVIP(v, now); !slices.Equal(u.Addresses, v.Addresses) {
			u.Addresses = v.Addresses
			u.texts = newVIPState(v).texts
			m.wanted = nil
			m.linksStale = true
		}
	}
	m.vipStates = slices.DeleteFunc(m.vipStates, func(u *vipState) bool {
		gone := u.group != nil && !slices.ContainsFunc(groups, func(v VIP) bool { return v.Name == u.Name })
		if gone && u.state == Active {
			m.giveUp(u, now, change{to: Backup, reason: Released, detail: "it has no address left"})
		}
		if gone {
			m.setServers(u, nil)
			m.readvertise = true
		}
		return gone
	})
	for _, v := range groups {
		u := m.groupVIP(v, now)
		old := u.group
		if slices.Equal(old.wanted, v.Addresses) {
			continue
		}
		u.group = &group{wanted: v.Addresses, pending: map[Address]net.HardwareAddr{}}
		isNew := lackedBy(u.Addresses)
		for _, a := range v.Addresses {
			if !v.Mode.BGP() && isNew(a) && unproven(a) {
				u.group.pending[a] = old.pending[a]
			}
		}
		m.regroup(u)
	}
	slices.SortFunc(m.vipStates, func(a, b *vipState) int { return cmp.Compare(a.Name, b.Name) })
}

// findOrAddVIP returns the state of the VIP with the name of spec. If there is none, it adds an address group without addresses.
func (m *machine) groupVIP(v VIP, now time.Time) *vipState {
	if at := slices.IndexFunc(m.vipStates, func(u *vipState) bool { return u.Name == v.Name }); at >= 0 {
		return m.vipStates[at]
	}
	v.Addresses = nil
	u := newVIPState(v)
	u.group = &group{}
	u.since = now
	u.impeded = slices.Contains(m.Impeded, v.Name)
	u.drainUntil = m.Kept[v.Name]
	for _, p := range m.members {
		if e := p.state.find(u.id); e != nil {
			u.heard = max(u.heard, e.Term)
		}
	}
	if m.settled {
		u.state = Backup
		u.reason = Started
	}
	m.vipStates = append(m.vipStates, u)
	return u
}

// updateGroupAddresses sets the VIP's addresses to the wanted addresses that are not pending, and updates the derived fields.
func (m *machine) regroup(u *vipState) {
	g := u.group
	u.Addresses = nil
	g.occupied = nil
	for _, a := range g.wanted {
		if occupant, pending := g.pending[a]; !pending {
			u.Addresses = append(u.Addresses, a)
		} else if occupant != nil {
			g.occupied = append(g.occupied, Occupied{a.IP.String(), text(occupant)})
		}
	}
	fresh := newVIPState(u.VIP)
	u.interfaces = fresh.interfaces
	u.texts = append([]string{}, fresh.texts...)
	u.bare = fresh.bare
	m.wanted = nil
	m.linksStale = true
}

// probePending starts a probe for the pending addresses, if one is due.
func (m *machine) probePending(u *vipState, now time.Time) {
	g := u.group
	if g == nil || len(g.pending) == 0 || g.probe.token != 0 || now.Before(g.probeAt) {
		return
	}
	m.token++
	g.probe.token = m.token
	pending := slices.DeleteFunc(slices.Clone(g.wanted), func(a Address) bool { _, is := g.pending[a]; return !is })
	m.probe(probe{token: m.token, vip: u.id, addresses: pending})
}

// handlePendingProbe admits each probed address unless the probe has failed or an unknown machine has responded.
func (m *machine) probedPending(u *vipState, now time.Time, r probeResult) {
	g := u.group
	before := len(u.Addresses)
	g.pause = min(max(probePause, g.pause*3/2), maxForeignPause)
	g.probe = probing{}
	g.probeAt = now.Add(g.pause)
	clear(g.pending)
	for _, a := range r.failed {
		g.pending[a] = nil
	}
	m.withhold(u, r)
	if u.state == Active && len(u.Addresses) > before {
		u.scheduleAnnounces(now, 0)
	}
}

// excludeOccupied marks the addresses for which an unknown machine has responded as pending. It returns the remaining responses, which
// came from this host or from its failover partners.
func (m *machine) withhold(u *vipState, r probeResult) []answer {
	var others []answer
	for _, a := range r.answers {
		if m.own(a.hardware) || m.memberWith(a.hardware) != nil {
			others = append(others, a)
		} else if slices.Contains(u.group.wanted, a.address) {
			u.group.pending[a.address] = a.hardware
		}
	}
	m.regroup(u)
	return others
}

package speaker

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"slices"
	"time"
)

// There are two kinds of virtual IPs. A "configured" VIP comes from headgate.yaml. This file handles the other kind, the address groups,
// which hold the addresses of Services. Here, "group" always means a group of addresses, and not of hosts.

// addressGroup is the state of a virtual IP (VIP) whose list of addresses changes at run time. All its addresses move between hosts
// together.
//
// Tenants choose these addresses, so another machine may already use one of them. A new address is therefore "pending" until an ARP or
// NDP probe shows that no unknown machine uses it. It is then "admitted", which adds it to vipState.Addresses. That way, one occupied
// address cannot block the failover of the others.
type addressGroup struct {
	wanted []Address // all addresses, including the pending ones
	// pending holds the addresses that are not admitted yet, each with the MAC address that last responded for it, or nil.
	pending  map[Address]net.HardwareAddr
	occupied []Occupied // the pending addresses that another machine uses; Status shares the slice, so do not modify it in place
	probe    runningProbe
	probeAt  time.Time // the earliest time for the next probe
	backoff  time.Duration
}

// SetGroups replaces Config.AddressGroups, the VIPs whose addresses change at run time. By the time it returns, the addresses that are no
// longer listed have been removed from the kernel.
func (s *Speaker) SetGroups(ctx context.Context, groups []VIP) error {
	c := s.config
	c.AddressGroups = groups
	if err := c.validate(); err != nil {
		return err
	}
	return s.runInLoop(ctx, func(now time.Time) error {
		return s.machine.replaceGroups(now, groups)
	})
}

func (m *machine) replaceGroups(now time.Time, groups []VIP) error {
	alwaysProbe := func(Address) bool { return true }
	m.setGroups(now, groups, alwaysProbe)
	m.step(now) // applies the change to the kernel, unless the process is still starting
	if !m.nothingApplied {
		return nil
	}
	return m.removeUnlistedAddresses(slices.Concat(m.VIPs, groups))
}

// removeUnlistedAddresses does not wait for the end of the start, because the caller is about to remove the rules that guard the addresses.
func (m *machine) removeUnlistedAddresses(vips []VIP) error {
	inherited, err := m.Kernel.Held()
	if err != nil {
		return err
	}
	isListed := map[netip.Addr]bool{}
	for _, spec := range vips {
		for _, a := range spec.Addresses {
			isListed[a.IP] = true
		}
	}
	var unlisted []netip.Addr
	for _, a := range inherited {
		if !isListed[a.IP] {
			unlisted = append(unlisted, a.IP)
		}
	}
	return m.Kernel.Remove(unlisted)
}

// mergeIntoVIPs handles the groups that have the name of a configured VIP. Such a group gets no state of its own: its addresses are
// appended to that VIP, and move together with it. The results are all configured VIPs, and the remaining groups.
func mergeIntoVIPs(vips, groups []VIP) (configuredVIPs, separateGroups []VIP) {
	configuredVIPs = slices.Clone(vips)
	for _, g := range groups {
		if at := slices.IndexFunc(vips, func(spec VIP) bool { return spec.Name == g.Name }); at >= 0 {
			configuredVIPs[at].Addresses = slices.Concat(vips[at].Addresses, g.Addresses)
		} else {
			separateGroups = append(separateGroups, g)
		}
	}
	return configuredVIPs, separateGroups
}

// A new address for which needsProbe is true stays pending until it is probed.
func (m *machine) setGroups(now time.Time, groups []VIP, needsProbe func(Address) bool) {
	m.AddressGroups = groups
	configuredVIPs, separateGroups := mergeIntoVIPs(m.VIPs, groups)
	m.updateConfiguredVIPs(now, configuredVIPs)
	m.removeUnlistedGroups(now, separateGroups)
	for _, spec := range separateGroups {
		m.addOrUpdateGroup(now, spec, needsProbe)
	}
	slices.SortFunc(m.vipStates, func(a, b *vipState) int { return cmp.Compare(a.Name, b.Name) })
}

func (m *machine) updateConfiguredVIPs(now time.Time, vips []VIP) {
	for _, spec := range vips {
		m.setConfiguredAddresses(m.findOrAddVIP(spec, now), spec.Addresses, now)
	}
}

func (m *machine) removeUnlistedGroups(now time.Time, groups []VIP) {
	m.vipStates = slices.DeleteFunc(m.vipStates, func(vip *vipState) bool {
		isConfiguredVIP := vip.group == nil
		if isConfiguredVIP || slices.ContainsFunc(groups, func(spec VIP) bool { return spec.Name == vip.Name }) {
			return false
		}
		if vip.state == Active {
			m.giveUp(vip, now, stateChange{to: Backup, reason: Released, detail: "all its addresses were removed"})
		}
		// In case the group was announced by BGP, report that no host serves it, and update the announced routes.
		m.setServers(vip, nil)
		m.announcedByBGPIsStale = true
		return true
	})
}

// vip.Addresses holds only the admitted addresses, so a wanted address that is missing there becomes pending, if it needs a probe.
func (m *machine) addOrUpdateGroup(now time.Time, spec VIP, needsProbe func(Address) bool) {
	vip := m.findOrAddVIP(spec, now)
	old := vip.group
	if slices.Equal(old.wanted, spec.Addresses) {
		return
	}
	// A new addressGroup also discards the probe in progress and its backoff.
	vip.group = &addressGroup{wanted: spec.Addresses, pending: map[Address]net.HardwareAddr{}}
	canBeProbed := !spec.Mode.BGP()
	isNotAdmitted := missingFrom(vip.Addresses)
	for _, a := range spec.Addresses {
		if canBeProbed && isNotAdmitted(a) && needsProbe(a) {
			vip.group.pending[a] = old.pending[a] // If the address was pending before, remember who has responded for it.
		}
	}
	m.updateGroupAddresses(vip)
}

func (m *machine) findOrAddVIP(spec VIP, now time.Time) *vipState {
	if at := slices.IndexFunc(m.vipStates, func(vip *vipState) bool { return vip.Name == spec.Name }); at >= 0 {
		return m.vipStates[at]
	}
	spec.Addresses = nil
	vip := newVIPState(spec)
	vip.group = &addressGroup{}
	vip.stateSince = now
	// These two settings refer to groups by name, and may have been set before the group was added.
	vip.impeded = slices.Contains(m.ImpededVIPs, spec.Name)
	vip.drainUntil = m.DrainDeadlines[spec.Name]
	// To take the VIP, this host must exceed the highest term that the other hosts report.
	for _, peer := range m.members {
		if e := peer.lastMessage.entryFor(vip.id); e != nil {
			vip.highestMemberTerm = max(vip.highestMemberTerm, e.Term)
		}
	}
	// While the process is starting, every VIP is in the state Init. A group that is added later begins as Backup.
	if m.startupWaitOver {
		vip.state = Backup
		vip.reason = Started
	}
	m.vipStates = append(m.vipStates, vip)
	return vip
}

func (m *machine) updateGroupAddresses(vip *vipState) {
	g := vip.group
	vip.Addresses = nil
	g.occupied = nil
	for _, a := range g.wanted {
		if occupant, pending := g.pending[a]; !pending {
			vip.Addresses = append(vip.Addresses, a)
		} else if occupant != nil {
			g.occupied = append(g.occupied, Occupied{Address: a.IP.String(), Hardware: macString(occupant)})
		}
	}
	fresh := newVIPState(vip.VIP)
	vip.interfaces = fresh.interfaces
	vip.addressStrings = append([]string{}, fresh.addressStrings...) // never nil, so that JSON shows an empty list
	vip.onlyIPv4Slash32 = fresh.onlyIPv4Slash32
	m.desiredAddressesCache = nil
	m.linksStale = true
}

func (m *machine) probeNewAddresses(vip *vipState, now time.Time) {
	g := vip.group
	if g == nil || len(g.pending) == 0 { // g is nil for a configured VIP
		return
	}
	if g.probe.awaitsResult() || now.Before(g.probeAt) {
		return
	}
	m.lastProbeToken++
	g.probe.token = m.lastProbeToken
	var pending []Address
	for _, a := range g.wanted {
		if _, isPending := g.pending[a]; isPending {
			pending = append(pending, a)
		}
	}
	m.launchProbe(probe{token: m.lastProbeToken, vip: vip.id, addresses: pending})
}

func (m *machine) handleNewAddressProbe(vip *vipState, now time.Time, result probeResult) {
	g := vip.group
	admittedBefore := len(vip.Addresses)
	// Schedule the next probe, in case addresses stay pending.
	g.backoff = min(max(minProbeBackoff, g.backoff*3/2), maxForeignProbeBackoff)
	g.probe = runningProbe{}
	g.probeAt = now.Add(g.backoff)
	// Admit all addresses, and then mark the failed and the occupied ones as pending again.
	clear(g.pending)
	for _, a := range result.failed {
		g.pending[a] = nil
	}
	m.excludeOccupied(vip, result)
	if vip.state == Active && len(vip.Addresses) > admittedBefore {
		vip.announcements.restartSeries(now)
	}
}

// excludeOccupied returns the remaining responses, which came from this host or from the other edge hosts.
func (m *machine) excludeOccupied(vip *vipState, result probeResult) []probeResponse {
	var fromKnownHosts []probeResponse
	for _, response := range result.responses {
		if m.isOwnMAC(response.hardware) || m.memberWithMAC(response.hardware) != nil {
			fromKnownHosts = append(fromKnownHosts, response)
		} else if slices.Contains(vip.group.wanted, response.address) {
			vip.group.pending[response.address] = response.hardware
		}
	}
	m.updateGroupAddresses(vip)
	return fromKnownHosts
}

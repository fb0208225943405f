package speaker

import (
	"bytes"
	"net"
	"slices"
	"time"

	"headgate/internal/retry"
)

// machine is the state machine that decides which virtual IPs this host owns. This file puts its decisions into effect: it updates
// the kernel's addresses, publishes this host's state to the other hosts, and computes when the machine must run again.

// reconcileKernelAddresses makes the kernel's addresses match the virtual IPs (VIPs) that this host has decided to own. It runs before
// this host announces a VIP with ARP or NDP, and before it tells the other hosts of the group (the members) that it has given a VIP up.
//
// A VIP is in the state Active on its owner, Backup on the other hosts, and Init during start-up. It is "active on the link" if this
// host owns it and responds to ARP for it, rather than announcing it by BGP.
func (m *machine) reconcileKernelAddresses(now time.Time) {
	if m.nothingApplied && slices.ContainsFunc(m.vipStates, func(vip *vipState) bool { return vip.state == Init }) {
		return // just started: keep the previous process's addresses until it is clear who owns them
	}
	const passes = 2 // if the kernel refuses part of a VIP, the second pass removes the rest of that VIP
	for range passes {
		applied := m.applyIfNeeded(now)
		if !applied {
			return
		}
	}
}

// applyIfNeeded applies the desired addresses if they have changed or need a refresh, and reports whether it did.
func (m *machine) applyIfNeeded(now time.Time) bool {
	desired := m.desiredAddresses()
	lifetime := m.wantedLifetime()
	// triedAddresses and triedLifetime are the arguments of the last attempt, whether or not it succeeded.
	changed := m.triedAddresses == nil || !sameAddresses(desired, m.triedAddresses) || lifetime != m.triedLifetime
	// The addresses must be refreshed well before they expire. Dividing by one more makes the refresh due slightly early, so that it can
	// happen while another event is handled, which saves a wake-up.
	refreshAt := m.appliedAt.Add(lifetime / (refreshesPerLifetime + 1))
	refreshDue := len(desired) > 0 && !now.Before(refreshAt)
	// The flag says that another program may have changed the addresses. Clear the flag unless an address is really missing.
	m.addressesMayHaveChanged = m.addressesMayHaveChanged && m.isAnyAddressMissing(desired)
	// Apply a change at once. A refresh, retry or repair waits for retryAt, which limits their rate.
	if !changed {
		mustReapply := refreshDue || m.applyFailed || m.addressesMayHaveChanged
		if !mustReapply || now.Before(m.retryAt) {
			return false
		}
	}
	removedExternally := m.addressesMayHaveChanged && !changed
	m.applyAddresses(now, desired, lifetime)
	if removedExternally {
		m.handleExternalRemoval(now)
	}
	return true
}

// refreshesPerLifetime is the minimum number of refreshes within the lifetime of an address. Addresses have a limited lifetime, so
// that the kernel removes them if this process dies.
const refreshesPerLifetime = 6

// desiredAddresses returns the addresses that should be on this host's interfaces. The result is cached until a VIP is gained or lost,
// because it may hold a thousand addresses and is needed for every event.
func (m *machine) desiredAddresses() []Address {
	if m.desiredCache == nil {
		m.desiredCache = []Address{}
		for _, vip := range m.vipStates {
			if vip.isActiveOnLink() {
				m.desiredCache = append(m.desiredCache, vip.Addresses...)
			}
		}
	}
	return m.desiredCache
}

// sameAddresses reports whether two lists are equal. It skips the comparison of elements if both are the same slice.
func sameAddresses(a, b []Address) bool {
	if len(a) != len(b) {
		return false
	}
	return len(a) == 0 || &a[0] == &b[0] || slices.Equal(a, b)
}

// wantedLifetime returns the lifetime for the addresses. It is short if a member could take over. Otherwise it is long, so that the
// addresses survive a restart of this process.
func (m *machine) wantedLifetime() time.Duration {
	for _, peer := range m.members {
		if !peer.alive || peer.lastMessage == nil {
			continue
		}
		// A member could take over if its proxy is ready, it is not shutting down (Leaving), and it is on the same link.
		if peer.lastMessage.Ready && !peer.lastMessage.Leaving && m.sharesLink(peer) {
			return m.Timing.Lifetime
		}
	}
	return m.Timing.LongLifetime
}

// sharesLink reports whether the member is configured for any of this host's ARP VIPs. A member in another subnet is not. The result
// is also true if this host has no ARP VIPs.
func (m *machine) sharesLink(peer *member) bool {
	byARP := func(vip *vipState) bool { return !vip.Mode.BGP() }
	if !slices.ContainsFunc(m.vipStates, byARP) {
		return true
	}
	return slices.ContainsFunc(m.vipStates, func(vip *vipState) bool { return byARP(vip) && peer.lastMessage.find(vip.id) != nil })
}

// isAnyAddressMissing reports whether the kernel lacks one of the desired addresses.
func (m *machine) isAnyAddressMissing(desired []Address) bool {
	inKernel, err := m.Kernel.Held()
	return err == nil && slices.ContainsFunc(desired, missingFrom(inKernel))
}

// handleExternalRemoval logs that another program removed an address, and announces the VIPs again.
func (m *machine) handleExternalRemoval(now time.Time) {
	m.Log.Warn("somebody else removed an address of a VIP that this host owns: it was added again")
	for _, vip := range m.vipStates {
		if vip.state == Active {
			const oldOwnerRespondsFor = 0 // the owner has not changed, so no other host competes with these announcements
			vip.scheduleAnnouncements(now, oldOwnerRespondsFor)
		}
	}
}

// kernelRetryDelay is the time between two attempts while the kernel refuses an address change.
const kernelRetryDelay = 100 * time.Millisecond

// applyAddresses sets the addresses in the kernel, and records the attempt and its outcome.
func (m *machine) applyAddresses(now time.Time, desired []Address, lifetime time.Duration) {
	m.addressesMayHaveChanged = false
	m.triedAddresses = desired
	m.triedLifetime = lifetime
	m.retryAt = now.Add(kernelRetryDelay)
	err := m.Kernel.Apply(desired, lifetime)
	m.applyFailed = err != nil
	if err != nil {
		m.handleKernelError(now, err)
		return
	}
	m.nothingApplied = false
	m.appliedLifetime = lifetime
	m.appliedAt = now
	for _, vip := range m.vipStates {
		if vip.state == Active {
			vip.kernelRefusals = 0
		}
	}
	m.watchForConflicts()
}

// handleKernelError gives up the VIPs whose addresses the kernel did not accept, and blocks them with a backoff. Other VIPs stay.
func (m *machine) handleKernelError(now time.Time, err error) {
	m.linksStale = true // an interface may have gone down, so read the interfaces again
	inKernel, readErr := m.Kernel.Held()
	if readErr != nil {
		m.Log.Error("the kernel's addresses cannot be read", "err", readErr)
		return
	}
	m.nothingApplied = false
	isMissing := missingFrom(inKernel)
	for _, vip := range m.vipStates {
		incomplete := slices.ContainsFunc(vip.Addresses, isMissing)
		if !vip.isActiveOnLink() || !incomplete {
			continue
		}
		vip.kernelRefusals++
		pause := retry.Backoff{Initial: refusalPause, Max: maxRefusalPause}.Delay(vip.kernelRefusals - 1)
		m.giveUp(vip, now, stateChange{to: Backup, reason: KernelRefused, detail: err.Error()})
		vip.blockedUntil = now.Add(pause)
	}
	m.Log.Error("the kernel did not accept all address changes", "err", err)
	m.watchForConflicts()
}

// watchForConflicts tells the ARP and NDP listener (Wire) for which addresses it must report other machines' announcements.
func (m *machine) watchForConflicts() {
	m.Wire.Watch(m.desiredAddresses())
}

// announce sends a gratuitous ARP or NDP packet for each address of the VIP.
func (m *machine) announce(vip *vipState) {
	for _, a := range vip.Addresses {
		if err := m.Wire.Announce(a); err != nil {
			m.Log.Warn("announcement not sent: neighbours may keep the old owner for a while", "vip", vip.Name, "address", a.IP, "err", err)
		}
	}
}

// finishStop completes a shutdown once all VIPs are handed over, or after Timing.StopTimeout. If no member could take the VIPs, they
// stay in the kernel for Timing.LongLifetime, so that the next process can adopt them.
func (m *machine) finishStop(now time.Time) {
	if m.stoppingSince.IsZero() || m.stopped {
		return
	}
	moving := slices.ContainsFunc(m.vipStates, func(vip *vipState) bool {
		if vip.state != Active {
			return vip.converging(now) // BGP routers may not have processed its withdrawal yet.
		}
		if vip.offer.to != "" { // It is offered to a successor.
			return true
		}
		// In the mode ByAll, all hosts announce the VIP by BGP. If another host can serve it, wait until this host has withdrawn its route.
		return vip.Mode == ByAll && m.anotherHostCanServe(vip)
	})
	if moving && now.Sub(m.stoppingSince) < m.Timing.StopTimeout {
		return
	}
	m.stopped = true
	// The long lifetime means that no member could take over.
	if m.wantedLifetime() >= m.Timing.LongLifetime {
		if desired := m.desiredAddresses(); len(desired) > 0 {
			m.applyAddresses(now, desired, m.Timing.LongLifetime)
			m.Log.Info("stopped; no other host could take the VIPs: the kernel keeps them for a while", "lifetime", m.Timing.LongLifetime.String())
		}
		return
	}
	for _, vip := range m.vipStates {
		if vip.state == Active {
			m.giveUp(vip, now, stateChange{to: Backup, reason: Stopped, detail: "nobody took it over in time"})
		}
	}
	// Put the result into effect: report which hosts now serve the BGP VIPs, withdraw the routes, and remove the addresses.
	m.reportBGPServingHosts(now)
	m.advertise(now)
	m.reconcileKernelAddresses(now)
}

// publish sends this host's state to the members if it has changed.
func (m *machine) publish(now time.Time) {
	// The message also carries the administrator's requests to move a VIP, until they expire.
	m.moveRequests = slices.DeleteFunc(m.moveRequests, func(o pendingRequest) bool { return !now.Before(o.expires) })
	// Encode the message without its sequence number first, so that an unchanged state gives the same bytes.
	msg := m.buildMessage(now)
	encoded := msg.encode()
	if bytes.Equal(encoded, m.lastPublishedMessage) {
		return
	}
	m.lastPublishedMessage = encoded
	m.sequence++
	msg.Sequence = m.sequence
	m.Publisher.Publish(msg.encode())
}

// buildMessage describes this host for the members: its health, and one entry per VIP.
func (m *machine) buildMessage(now time.Time) *message {
	msg := &message{
		BootID:       m.bootID,
		Ready:        m.proxyHealth.Ready,
		Draining:     m.draining,
		Leaving:      !m.stoppingSince.IsZero(),
		LongLifetime: m.appliedLifetime >= m.Timing.LongLifetime,

		// The "ring" keeps connections alive after a VIP has moved, by forwarding their packets to the host that has them.
		SupportsRing: true,
		RingEnabled:  m.DrainTime > 0,

		// The "grade" rates this host's health, so that healthier hosts are preferred as owners. Old releases send no grade.
		Graded:    true,
		Level:     m.grade.Grade.Level(), // from 0 (healthy) to 3 (down)
		Facts:     m.grade.Bits(),        // the causes of that level, as a bit set
		HoldsBack: m.holdsBack(now),      // this host wants no VIPs from equally healthy hosts yet
		// Impeded says that this host cannot fully serve some VIPs. Their entries below have the lowest priority.
		Impeded:      len(m.Impeded) > 0,
		LoadedConfig: m.loadedConfig, // lets the members compare whose proxy has the newer configuration
	}
	// The members use the MAC addresses to recognize this host's ARP and NDP packets.
	for _, l := range m.links {
		if len(l.HardwareAddr) == macAddressBytes {
			msg.MACAddresses = append(msg.MACAddresses, l.HardwareAddr)
		}
	}
	slices.SortFunc(msg.MACAddresses, func(a, b net.HardwareAddr) int { return bytes.Compare(a, b) })
	msg.MACAddresses = msg.MACAddresses[:min(len(msg.MACAddresses), maxMACAddresses)]
	for _, vip := range m.vipStates {
		// A host whose configuration does not match the group's, for example because it reads another cluster, also counts as impeded.
		isMismatched := vip.priorityLowered && m.mismatchesGroup()
		if vip.impeded || isMismatched {
			msg.Impeded = true
		}
		// The term rises with each change of owner. The owner sends its own term, and other hosts send the highest that they have seen.
		e := entry{
			ID:       vip.id,
			Claim:    m.claimOf(vip),
			CanServe: m.canOwn(vip, m.obstacle(vip, now)), // an obstacle is, for example, an interface that is down
			Priority: vip.priority(),
			Term:     vip.highestTerm(),
		}
		if vip.state == Active {
			e.Term = vip.term
			e.Manual = vip.offer.manual // the administrator has ordered the handover
			if vip.offer.to != "" {
				e.OfferedTo = hostID(vip.offer.to)
			}
		} else if m.drainsConnections(vip, now) {
			e.OfferedTo = hostID(m.Host) // in the wire format, an offer to itself means that the host drains old connections
		}
		msg.Entries = append(msg.Entries, e)
	}
	for _, o := range m.moveRequests {
		msg.Requests = append(msg.Requests, o.moveRequest)
	}
	return msg
}

// macAddressBytes is the length of an Ethernet address.
const macAddressBytes = 6

// claimOf tells the members whether this host owns the VIP, still has it from its previous process, or is about to take it.
func (m *machine) claimOf(vip *vipState) claimState {
	switch {
	case vip.state == Active:
		return claimActive
	case vip.state == Init && vip.adoptable:
		return claimAdopting
	// an ARP or NDP probe is running, or a BGP announcement is about to start
	case vip.takeoverProbe.token != 0, !vip.bgp.joiningSince.IsZero():
		return claimProbing
	}
	return claimNone
}

// nextWakeup returns when the state machine must run again if no event arrives.
func (m *machine) nextWakeup(now time.Time) time.Time {
	next := now.Add(maxSleep)
	wakeBy := func(t time.Time) {
		if !t.IsZero() && t.Before(next) {
			next = later(t, now)
		}
	}
	if !m.startupWaitOver {
		wakeBy(m.startupWaitEnd)
	}
	// After this process was stalled, it takes no VIP until a grace period ends.
	if now.Before(m.stallGraceUntil) {
		wakeBy(m.stallGraceUntil)
	}
	// The addresses must be refreshed before they expire.
	if len(m.triedAddresses) > 0 {
		wakeBy(later(m.appliedAt.Add(m.appliedLifetime/refreshesPerLifetime), m.retryAt))
	}
	if m.addressesMayHaveChanged || m.applyFailed {
		wakeBy(m.retryAt)
	}
	for _, vip := range m.vipStates {
		for _, at := range vip.bgp.deadlines() {
			if at.After(now) {
				wakeBy(at)
			}
		}
		if vip.isActiveOnLink() {
			wakeBy(vip.nextAnnounce(now))
			wakeBy(vip.rivalProbeAt) // the next check whether another machine also responds for the VIP
		}
		if vip.state == Backup && !vip.freeSince.IsZero() {
			// Candidates try to take an unowned VIP in the order of their rank, one claimStep apart.
			for rank := range time.Duration(MaxHosts) {
				if at := vip.freeSince.Add(rank * claimStep); at.After(now) {
					wakeBy(at)
				}
			}
			if vip.nextProbe.After(now) {
				wakeBy(vip.nextProbe)
			}
		}
	}
	return next
}

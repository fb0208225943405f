package speaker

import (
	"bytes"
	"maps"
	"net"
	"slices"
	"time"

	"headgate/internal/retry"
	"headgate/internal/tick"
)

// reconcileKernelAddresses makes the kernel's addresses match the VIPs that this host has decided to own. It runs before this host
// announces a VIP with ARP or NDP, and before it tells the members that it has given a VIP up.
func (m *machine) reconcileKernelAddresses(now time.Time) {
	isUndecided := func(vip *vipState) bool { return vip.state == Init }
	if m.nothingApplied && slices.ContainsFunc(m.vipStates, isUndecided) {
		return // This process has just started. Keep the previous process's addresses until it is clear who owns them.
	}
	// Apply twice, because the first call can change the desired addresses. If the kernel refuses one address of a VIP, that call gives the
	// VIP up, and the second call then removes the VIP's other addresses. Normally the second call finds nothing to do.
	if applied := m.applyIfNeeded(now); applied {
		m.applyIfNeeded(now)
	}
}

func (m *machine) applyIfNeeded(now time.Time) bool {
	desired := m.desiredAddresses()
	lifetime := m.wantedLifetime()
	isFirstAttempt := m.triedAddresses == nil
	changed := isFirstAttempt || !sameAddresses(desired, m.triedAddresses) || lifetime != m.triedLifetime
	// The kernel removes an address at the end of its lifetime, so the addresses need regular refreshes. nextWakeup schedules one after 1/8 of
	// the lifetime. If the machine happens to run anyway after 1/9, it refreshes at once, and saves that wake-up.
	refreshAt := m.appliedAt.Add(lifetime / (refreshesPerLifetime + 1))
	refreshDue := len(desired) > 0 && !now.Before(refreshAt)
	// Another program may have changed the addresses. That only needs a repair if one of ours is really missing.
	if m.addressesMayHaveChanged && !m.isAnyAddressMissing(desired) {
		m.addressesMayHaveChanged = false
	}
	needsRepair := m.addressesMayHaveChanged
	if changed {
		m.applyAddresses(now, desired, lifetime)
		return true
	}
	// Unlike a change, a refresh, retry or repair waits for retryAt, which limits their rate.
	mustReapply := refreshDue || m.applyFailed || needsRepair
	if !mustReapply || now.Before(m.retryAt) {
		return false
	}
	m.applyAddresses(now, desired, lifetime)
	if needsRepair {
		m.handleExternalRemoval(now)
	}
	return true
}

// refreshesPerLifetime is the minimum number of refreshes within the lifetime of an address.
const refreshesPerLifetime = 8

// The result is cached until a VIP is gained or lost, because it may hold a thousand addresses and is needed for every event.
func (m *machine) desiredAddresses() []Address {
	if m.desiredAddressesCache == nil {
		m.desiredAddressesCache = []Address{}
		for _, vip := range m.vipStates {
			if vip.isActiveOnLink() {
				m.desiredAddressesCache = append(m.desiredAddressesCache, vip.Addresses...)
			}
		}
	}
	return m.desiredAddressesCache
}

func sameAddresses(a, b []Address) bool {
	if len(a) != len(b) {
		return false
	}
	return len(a) == 0 || &a[0] == &b[0] || slices.Equal(a, b)
}

// The lifetime is long if no member could take over, so that the addresses survive a restart of this process.
func (m *machine) wantedLifetime() time.Duration {
	for _, peer := range m.members {
		if !peer.alive || peer.lastMessage == nil {
			continue
		}
		if peer.lastMessage.Ready && !peer.lastMessage.Leaving && m.sharesLink(peer) {
			return m.Timing.Lifetime
		}
	}
	return m.Timing.LongLifetime
}

// sharesLink reports whether the member is on the same link as this host. It assumes so if the member's last message lists one of the VIPs
// that this host announces by ARP or NDP. The result is also true if this host has no such VIPs.
func (m *machine) sharesLink(peer *member) bool {
	byARP := func(vip *vipState) bool { return !vip.Mode.BGP() }
	if !slices.ContainsFunc(m.vipStates, byARP) {
		return true
	}
	return slices.ContainsFunc(m.vipStates, func(vip *vipState) bool { return byARP(vip) && peer.lastMessage.entryFor(vip.id) != nil })
}

func (m *machine) isAnyAddressMissing(desired []Address) bool {
	inKernel, err := m.Kernel.Held()
	return err == nil && slices.ContainsFunc(desired, missingFrom(inKernel))
}

func (m *machine) handleExternalRemoval(now time.Time) {
	m.Log.Warn("somebody else removed an address of a VIP that this host owns: it was added again")
	for _, vip := range m.vipStates {
		if vip.state == Active {
			vip.announcements.restartSeries(now)
		}
	}
}

const kernelRetryDelay = 100 * time.Millisecond

func (m *machine) applyAddresses(now time.Time, desired []Address, lifetime time.Duration) {
	isRefresh := sameAddresses(desired, m.triedAddresses) && !m.applyFailed && !m.addressesMayHaveChanged
	if !isRefresh && m.OnAddressesChange != nil {
		defer m.OnAddressesChange(desired)
	}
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
			vip.kernelBackoff.noteSuccess()
		}
	}
	m.watchForConflicts()
}

// kernelBackoff keeps a host from retaking a VIP whose addresses its kernel has refused. Consecutive refusals lengthen it.
type kernelBackoff struct {
	until    time.Time
	refusals int
}

func (b *kernelBackoff) noteRefusal(now time.Time) {
	b.until = now.Add(retry.Backoff{Initial: minKernelBackoff, Max: maxKernelBackoff}.Delay(b.refusals))
	b.refusals++
}

func (b *kernelBackoff) noteSuccess() { b.refusals = 0 }

// handleKernelError gives up the VIPs whose addresses the kernel did not accept. This host does not take them again until a backoff has
// passed. All other VIPs stay.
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
		m.giveUp(vip, now, stateChange{to: Backup, reason: KernelRefused, detail: err.Error()})
		vip.kernelBackoff.noteRefusal(now)
	}
	m.Log.Error("the kernel did not accept all address changes", "err", err)
	m.watchForConflicts()
}

func (m *machine) watchForConflicts() {
	m.Wire.Watch(m.desiredAddresses())
}

func (m *machine) announceOnLink(vip *vipState) {
	for _, a := range vip.Addresses {
		if err := m.Wire.Announce(a); err != nil {
			m.Log.Warn("announcement not sent: neighbours may keep the old owner for a while", "vip", vip.Name, "address", a.IP, "err", err)
		}
	}
}

// finishStop completes a shutdown once all VIPs are handed over, or after Timing.StopTimeout. If no member could take the VIPs, they
// stay in the kernel for Timing.LongLifetime, so that the next process can adopt them.
func (m *machine) finishStop(now time.Time) {
	if !m.isStopping() || m.stopped {
		return
	}
	handoverInProgress := slices.ContainsFunc(m.vipStates, func(vip *vipState) bool { return m.delaysShutdown(vip, now) })
	if handoverInProgress && now.Sub(m.stoppingSince) < m.Timing.StopTimeout {
		return
	}
	m.stopped = true
	noMemberCanTakeOver := m.wantedLifetime() >= m.Timing.LongLifetime // The long lifetime is chosen only in that case.
	if noMemberCanTakeOver {
		if desired := m.desiredAddresses(); len(desired) > 0 {
			m.applyAddresses(now, desired, m.Timing.LongLifetime)
			m.Log.Info("stopped; no other host could take the VIPs: the kernel keeps them for a while", "lifetime", m.Timing.LongLifetime.String())
		}
		return
	}
	for _, vip := range m.vipStates {
		if vip.state == Active {
			m.giveUp(vip, now, stateChange{to: Backup, reason: Stopped, detail: "no other host took it over in time"})
		}
	}
	m.reportBGPServingHosts(now)
	m.announceByBGP(now)
	m.reconcileKernelAddresses(now)
}

func (m *machine) delaysShutdown(vip *vipState, now time.Time) bool {
	if vip.state != Active {
		return vip.routersMayStillSend(now) // BGP routers may not have processed its withdrawal yet.
	}
	if vip.handover.successor() != "" || vip.handover.isPostponed {
		return true
	}
	// If another host can serve the VIP, wait until this host has withdrawn its route.
	return vip.Mode == ByAll && m.anotherHostCanServe(vip)
}

func (m *machine) publish(now time.Time) {
	// The message also carries the administrator's requests to move a VIP, until they expire.
	m.moveRequests = slices.DeleteFunc(m.moveRequests, func(request pendingRequest) bool { return !now.Before(request.expires) })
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

func (m *machine) buildMessage(now time.Time) *message {
	msg := &message{
		BootID:       m.bootID,
		Ready:        m.proxyHealth.Ready,
		Draining:     m.drainedByAdmin,
		Leaving:      m.isStopping(),
		LongLifetime: m.appliedLifetime >= m.Timing.LongLifetime,

		RingEnabled: m.DrainTime > 0,

		Level:       m.grade.Grade.Level(),
		GradeCauses: m.grade.Bits(),
		HoldsBack:   m.isReluctantToTakeVIPs(now),
		// Impeded tells the members how to read the lowest priority in an entry below: as "this host is down for that VIP". It is set if this
		// host cannot fully serve some VIPs.
		Impeded:        len(m.ImpededVIPs) > 0,
		AllowsTakeover: m.allowsTakeover(),
		LoadedConfig:   m.loadedConfig,
		MACAddresses:   m.publishedMACs,
	}
	for _, vip := range m.vipStates {
		// This host is also down for a VIP if it does not match the group, for example because it reads another cluster.
		isLoweredForMismatch := vip.priorityLowered && m.mismatchesGroup()
		if vip.impeded || isLoweredForMismatch {
			msg.Impeded = true
		}
		msg.Entries = append(msg.Entries, m.buildEntry(vip, now))
	}
	for _, request := range m.moveRequests {
		msg.Requests = append(msg.Requests, request.moveRequest)
	}
	return msg
}

func (m *machine) buildEntry(vip *vipState, now time.Time) entry {
	// The owner sends its own term, and other hosts send the highest that they have seen.
	e := entry{
		ID:       vip.id,
		Claim:    m.claimOf(vip),
		CanServe: m.canOwn(vip, m.obstacle(vip, now)),
		Priority: vip.priority(),
		Term:     vip.highestTerm(),
	}
	if vip.state == Active {
		e.Term = vip.term
		e.Manual = vip.handover.offer.manual
		if vip.handover.successor() != "" {
			e.OfferedTo = hostID(vip.handover.successor())
		}
	} else if m.drainsConnections(vip, now) {
		// This host is a former owner that still serves old connections. The message has no field for that, so it is encoded as a handover
		// offer from this host to itself.
		e.OfferedTo = hostID(m.Host)
	}
	return e
}

// macAddressesToPublish returns the addresses by which the members recognize this host's ARP and NDP packets.
func (m *machine) macAddressesToPublish() []net.HardwareAddr {
	var ofVIPs, otherPorts, addresses []net.HardwareAddr
	for _, name := range slices.Sorted(maps.Keys(m.links)) {
		ofVIPs = append(ofVIPs, m.links[name].HardwareAddr)
		otherPorts = append(otherPorts, m.links[name].OtherPorts...)
	}
	// The other ports come last, because the list may be cut.
	for _, mac := range slices.Concat(ofVIPs, otherPorts) {
		if len(mac) == macAddressBytes && !slices.ContainsFunc(addresses, func(a net.HardwareAddr) bool { return bytes.Equal(a, mac) }) {
			addresses = append(addresses, mac)
		}
	}
	return addresses[:min(len(addresses), maxMACAddresses)]
}

const macAddressBytes = 6

// claimOf tells the members whether this host owns the VIP, still has it from its previous process, or is about to take it.
func (m *machine) claimOf(vip *vipState) claimState {
	isProbing := vip.takeover.isProbing()
	isAboutToAnnounceByBGP := !vip.bgp.joiningSince.IsZero()
	switch {
	case vip.state == Active:
		return claimActive
	case vip.state == Init && vip.adoptable:
		return claimAdopting
	case isProbing, isAboutToAnnounceByBGP:
		return claimProbing
	}
	return claimNone
}

// nextWakeup returns when the state machine must run again if no event arrives.
func (m *machine) nextWakeup(now time.Time) time.Time {
	next := now.Add(maxSleep)
	// wakeBy is for work that stays due until it is done. If t has passed, the machine runs again at once.
	wakeBy := func(t time.Time) {
		if !t.IsZero() && t.Before(next) {
			next = tick.Later(t, now)
		}
	}
	// wakeIfUpcoming is for the end of a waiting period, which needs no wake-up once it has passed.
	wakeIfUpcoming := func(t time.Time) {
		if t.After(now) {
			wakeBy(t)
		}
	}
	if !m.startupWaitOver {
		// At start-up, this host waits both for the members' messages and for the proxy's health. Each wait has its own timeout.
		wakeIfUpcoming(m.startupWaitEnd)
		wakeIfUpcoming(m.started.Add(healthTimeout))
	}
	wakeIfUpcoming(m.stallGraceUntil)
	for _, peer := range m.members {
		wakeIfUpcoming(peer.holdUntil)
	}
	// The addresses must be refreshed before they expire.
	if len(m.triedAddresses) > 0 {
		refreshAt := m.appliedAt.Add(m.appliedLifetime / refreshesPerLifetime)
		wakeBy(tick.Later(refreshAt, m.retryAt))
	}
	if m.addressesMayHaveChanged || m.applyFailed {
		wakeBy(m.retryAt)
	}
	for _, vip := range m.vipStates {
		for _, at := range vip.bgp.deadlines() {
			wakeIfUpcoming(at)
		}
		if vip.isActiveOnLink() {
			if !vip.rivals.check.awaitsResult() { // Its result causes a step.
				wakeBy(vip.announcements.next(now))
			}
			wakeBy(vip.rivals.probeAt)
		}
		if vip.state == Backup && vip.takeover.unownedSince.isRunning() {
			// Candidates try to take an unowned VIP in the order of their rank, one takeoverStagger apart. Wake up at each of these turns.
			for rank := range MaxHosts {
				wakeIfUpcoming(vip.takeover.unownedSince.started.Add(time.Duration(rank) * takeoverStagger))
			}
			wakeIfUpcoming(vip.takeover.nextProbeAt)
		}
	}
	return next
}

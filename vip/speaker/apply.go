package speaker

import (
	"bytes"
	"net"
	"slices"
	"time"

	"headgate/internal/retry"
)

// reconcile makes the kernel's addresses match the virtual IPs (VIPs) that this host has decided to own. It runs before this host
// announces a VIP with ARP or NDP, and before it tells the other hosts of the group (the members) that it has given a VIP up.
func (m *machine) reconcile(now time.Time) {
	if m.fresh && slices.ContainsFunc(m.vipStates, func(u *vipState) bool { return u.state == Init }) {
		return // just started: keep the previous process's addresses until it is clear who owns them
	}
	const passes = 2 // if the kernel refuses part of a VIP, the second pass removes the rest of that VIP
	for range passes {
		if !m.pass(now) {
			return
		}
	}
}

// pass applies the desired addresses if they have changed or need a refresh, and reports whether it did.
func (m *machine) pass(now time.Time) bool {
	desired := m.desired()
	lifetime := m.wantedLifetime()
	changed := m.tried == nil || !sameAddresses(desired, m.tried) || lifetime != m.triedLifetime
	// Dividing by one more makes a refresh due slightly early. A step that runs anyway can then do it, which saves a wake-up.
	due := m.failed || len(desired) > 0 && !now.Before(m.appliedAt.Add(lifetime/(refreshes+1)))
	m.dirty = m.dirty && m.lacks(desired)
	if !changed && (!due && !m.dirty || now.Before(m.retryAt)) {
		return false
	}
	lost := m.dirty && !changed
	m.apply(now, desired, lifetime)
	if lost {
		m.readd(now)
	}
	return true
}

// refreshesPerLifetime is the minimum number of refreshes within the lifetime of an address. Addresses have a limited lifetime, so
// that the kernel removes them if this process dies.
const refreshes = 6

// desiredAddresses returns the addresses that should be on this host's interfaces. The result is cached until a VIP is gained or lost,
// because it may hold a thousand addresses and is needed for every event.
func (m *machine) desired() []Address {
	if m.wanted == nil {
		m.wanted = []Address{}
		for _, u := range m.vipStates {
			if u.onLink() {
				m.wanted = append(m.wanted, u.Addresses...)
			}
		}
	}
	return m.wanted
}

// sameAddresses skips the comparison of elements if both are the same slice.
func sameAddresses(a, b []Address) bool {
	return len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0] || slices.Equal(a, b))
}

// wantedLifetime returns the lifetime for the addresses. It is short if a member could take over. Otherwise it is long, so that the
// addresses survive a restart of this process.
func (m *machine) wantedLifetime() time.Duration {
	for _, p := range m.members {
		if p.alive && p.state != nil && p.state.Ready && !p.state.Leaving && m.sharesLink(p) {
			return m.Timing.Lifetime
		}
	}
	return m.Timing.Lasting
}

// sharesLink reports whether the member is configured for any of this host's ARP VIPs. A member in another subnet is not. The result
// is also true if this host has no ARP VIPs.
func (m *machine) sharesLink(p *member) bool {
	byARP := func(u *vipState) bool { return !u.Mode.BGP() }
	return !slices.ContainsFunc(m.vipStates, byARP) ||
		slices.ContainsFunc(m.vipStates, func(u *vipState) bool { return byARP(u) && p.state.find(u.id) != nil })
}

// isAnyAddressMissing reports whether the kernel lacks one of the desired addresses.
func (m *machine) lacks(desired []Address) bool {
	held, err := m.Kernel.Held()
	return err == nil && slices.ContainsFunc(desired, lackedBy(held))
}

// readd logs that another program removed an address, and announces the VIPs again.
func (m *machine) readd(now time.Time) {
	m.Log.Warn("somebody else removed an address of a VIP that this host owns: it was added again")
	for _, u := range m.vipStates {
		if u.state == Active {
			u.scheduleAnnounces(now, 0)
		}
	}
}

// kernelRetryDelay is the time between two attempts while the kernel refuses an address change.
const kernelRetry = 100 * time.Millisecond

func (m *machine) apply(now time.Time, desired []Address, lifetime time.Duration) {
	m.dirty = false
	m.tried = desired
	m.triedLifetime = lifetime
	m.retryAt = now.Add(kernelRetry)
	err := m.Kernel.Apply(desired, lifetime)
	m.failed = err != nil
	if err != nil {
		m.refused(now, err)
		return
	}
	m.fresh = false
	m.lifetime = lifetime
	m.appliedAt = now
	for _, u := range m.vipStates {
		if u.state == Active {
			u.refusals = 0
		}
	}
	m.watch()
}

// handleKernelError gives up the VIPs whose addresses the kernel did not accept, and blocks them with a backoff. Other VIPs stay.
func (m *machine) refused(now time.Time, err error) {
	m.linksStale = true
	held, heldErr := m.Kernel.Held()
	if heldErr != nil {
		m.Log.Error("the kernel's addresses cannot be read", "err", heldErr)
		return
	}
	m.fresh = false
	lacked := lackedBy(held)
	for _, u := range m.vipStates {
		lacks := slices.ContainsFunc(u.Addresses, lacked)
		if !u.onLink() || !lacks {
			continue
		}
		u.refusals++
		pause := retry.Backoff{Initial: refusalPause, Max: maxRefusalPause}.Delay(u.refusals - 1)
		m.giveUp(u, now, change{to: Backup, reason: KernelRefused, detail: err.Error()})
		u.blocked = now.Add(pause)
	}
	m.Log.Error("the kernel did not accept all address changes", "err", err)
	m.watch()
}

func (m *machine) watch() {
	m.Wire.Watch(m.desired())
}

func (m *machine) announce(u *vipState) {
	for _, a := range u.Addresses {
		if err := m.Wire.Announce(a); err != nil {
			m.Log.Warn("announcement not sent: neighbours may keep the old owner for a while", "vip", u.Name, "address", a.IP, "err", err)
		}
	}
}

// finishStop completes a shutdown once all VIPs are handed over, or after Timing.StopTimeout. If no member could take the VIPs, they
// stay in the kernel for Timing.LongLifetime, so that the next process can adopt them.
func (m *machine) finish(now time.Time) {
	if m.stopping.IsZero() || m.stopped {
		return
	}
	moving := slices.ContainsFunc(m.vipStates, func(u *vipState) bool {
		return u.state == Active && (u.offer.to != "" || u.Mode == ByAll && m.anotherCan(u)) || u.converging(now)
	})
	if moving && now.Sub(m.stopping) < m.Timing.StopTimeout {
		return
	}
	m.stopped = true
	if m.wantedLifetime() >= m.Timing.Lasting {
		if desired := m.desired(); len(desired) > 0 {
			m.apply(now, desired, m.Timing.Lasting)
			m.Log.Info("stopped; no other host could take the VIPs: the kernel keeps them for a while", "lifetime", m.Timing.Lasting.String())
		}
		return
	}
	for _, u := range m.vipStates {
		if u.state == Active {
			m.giveUp(u, now, change{to: Backup, reason: Stopped, detail: "nobody took it over in time"})
		}
	}
	m.updateServers(now)
	m.advertise(now)
	m.reconcile(now)
}

// publish sends this host's state to the members if it has changed.
func (m *machine) publish(now time.Time) {
	m.requests = slices.DeleteFunc(m.requests, func(o outgoing) bool { return !now.Before(o.till) })
	msg := m.message(now)
	text := msg.encode()
	if bytes.Equal(text, m.published) {
		return
	}
	m.published = text
	m.sequence++
	msg.Sequence = m.sequence
	m.Publisher.Publish(msg.encode())
}

// buildMessage describes this host for the members: its health, and one entry per VIP.
func (m *machine) message(now time.Time) *message {
	msg := &message{
		Boot: m.boot, Ready: m.health.Ready, Draining: m.draining, Leaving: !m.stopping.IsZero(),
		Lasting: m.lifetime >= m.Timing.Lasting, Ring: true, Sharing: m.KeepFlows > 0,
		Graded: true, Level: m.grade.Grade.Level(), Facts: m.grade.Bits(), HoldsBack: m.holdsBack(now), Impeded: len(m.Impeded) > 0,
		Serves: m.serves,
	}
	for _, l := range m.links {
		if len(l.HardwareAddr) == hardwareBytes {
			msg.Hardware = append(msg.Hardware, l.HardwareAddr)
		}
	}
	slices.SortFunc(msg.Hardware, func(a, b net.HardwareAddr) int { return bytes.Compare(a, b) })
	msg.Hardware = msg.Hardware[:min(len(msg.Hardware), maxHardware)]
	for _, u := range m.vipStates {
		msg.Impeded = msg.Impeded || u.impeded || u.lowered && m.unfit()
		e := entry{ID: u.id, Claim: m.claim(u), Able: m.able(u, m.obstacle(u, now)), Priority: u.priority(), Term: u.highestTerm()}
		if u.state == Active {
			e.Term = u.term
			e.Manual = u.offer.manual
			if u.offer.to != "" {
				e.Offered = hostID(u.offer.to)
			}
		} else if m.drainsConnections(u, now) {
			e.Offered = hostID(m.Host) // in the wire format, an offer to itself means that the host drains old connections
		}
		msg.Entries = append(msg.Entries, e)
	}
	for _, o := range m.requests {
		msg.Requests = append(msg.Requests, o.request)
	}
	return msg
}

// hardwareBytes is the length of an Ethernet address.
const hardwareBytes = 6

// claimOf tells the members whether this host owns the VIP, still has it from its previous process, or is about to take it.
func (m *machine) claim(u *vipState) claimState {
	switch {
	case u.state == Active:
		return claimActive
	case u.state == Init && u.held:
		return claimAdopting
	case u.probe.token != 0, !u.bgp.joining.IsZero():
		return claimProbing
	}
	return claimNone
}

// nextWakeup returns when the state machine must run again if no event arrives.
func (m *machine) next(now time.Time) time.Time {
	next := now.Add(maxSleep)
	sooner := func(t time.Time) {
		if !t.IsZero() && t.Before(next) {
			next = later(t, now)
		}
	}
	if !m.settled {
		sooner(m.settleAt)
	}
	if now.Before(m.graceUntil) {
		sooner(m.graceUntil)
	}
	if len(m.tried) > 0 {
		sooner(later(m.appliedAt.Add(m.lifetime/refreshes), m.retryAt))
	}
	if m.dirty || m.failed {
		sooner(m.retryAt)
	}
	for _, u := range m.vipStates {
		for _, at := range u.bgp.deadlines() {
			if at.After(now) {
				sooner(at)
			}
		}
		if u.onLink() {
			sooner(u.nextAnnounce(now))
			sooner(u.checkAt)
		}
		if u.state == Backup && !u.freeSince.IsZero() {
			// Candidates try to take an unowned VIP in the order of their rank, one claimStep apart.
			for rank := range time.Duration(MaxHosts) {
				if at := u.freeSince.Add(rank * claimStep); at.After(now) {
					sooner(at)
				}
			}
			if u.nextProbe.After(now) {
				sooner(u.nextProbe)
			}
		}
	}
	return next
}

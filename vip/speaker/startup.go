package speaker

import (
	"hash/fnv"
	"slices"
	"time"

	"headgate/vip/election"
)

// start initializes the state machine. It notes which virtual IPs (VIPs) the previous process has left in the kernel, so that this
// process can adopt them without an interruption.
func (m *machine) begin(now time.Time) {
	m.started = now
	m.stepped = now
	m.linksStale = true
	m.beginWait(now)
	held, err := m.Kernel.Held()
	if err != nil {
		m.Log.Warn("addresses of the previous run are unknown: none is adopted", "err", err)
	}
	lacked := lackedBy(held)
	m.setGroups(now, m.Groups, lacked)
	for _, u := range m.vipStates {
		u.since = now
		if u.Mode.BGP() && m.Resumed {
			u.drainUntil = now.Add(m.KeepFlows)
		}
		u.held = !u.Mode.BGP() && len(u.Addresses) > 0 && !slices.ContainsFunc(u.Addresses, func(a Address) bool { return !a.Routed && lacked(a) })
	}
}

// beginStartupWait starts a period in which this host takes no VIP. It ends when all other expected hosts (members) are ready, or
// after a timeout. That way, hosts that start together agree on the owner from the beginning.
//
// The timeout has a per-host jitter. If two hosts get no heartbeats from each other, one takes the VIP first, and the other then finds
// the address in use.
func (m *machine) beginWait(now time.Time) {
	const spread = 150 // ms
	m.settled = false
	m.settleAt = now
	if m.Members > 0 {
		h := fnv.New32a()
		_, _ = h.Write([]byte(m.Host)) // documented never to fail
		m.settleAt = now.Add(m.Timing.Settle + time.Duration(h.Sum32()%spread)*time.Millisecond)
	}
}

// endStartupWaitIfDue ends the start-up wait once the proxy's health is known and all members are ready, or their timeouts have passed.
func (m *machine) settle(now time.Time) {
	if m.settled {
		return
	}
	if !m.known && now.Before(m.started.Add(healthTimeout)) {
		return
	}
	ready := 0
	for _, p := range m.members {
		if p.alive && p.state != nil && p.state.Ready {
			ready++
		}
	}
	if ready < m.Members && now.Before(m.settleAt) || now.Before(m.graceUntil) {
		return
	}
	m.settled = true
	for _, u := range m.vipStates {
		if u.state == Init {
			m.settleVIP(u, now)
		}
	}
}

// chooseInitialState adopts a VIP that is still in the kernel, if no member owns it and this host may keep it. Otherwise this host
// becomes a backup.
func (m *machine) settleVIP(u *vipState, now time.Time) {
	rival, _ := m.strongest(u)
	if u.held && rival == nil && m.stopping.IsZero() && m.obstacle(u, now) == "" && (m.healthFor(u).Ready || m.nobodyCan(u, now)) {
		m.take(u, now, change{to: Active, reason: Adopted})
		return
	}
	m.change(u, now, change{to: Backup, reason: Started})
}

// isLastResort reports whether this host may adopt a VIP although its proxy is not ready. It may if all expected members are alive,
// and none of them can serve the VIP either.
func (m *machine) nobodyCan(u *vipState, now time.Time) bool {
	alive := 0
	for _, p := range m.members {
		if p.alive {
			alive++
		}
	}
	return m.known && m.health.Why != Forbidden && alive >= m.Members && len(election.Rank(u.Name, m.candidates(u, now))) == 0
}

// handleStall detects that this process has not run for a while, for example because it was starved of CPU. It then starts a grace
// period, so that queued events are processed before a VIP is taken. If the addresses have expired in the kernel because they were not
// refreshed, it gives up all VIPs and repeats the start-up wait.
func (m *machine) stall(now time.Time) {
	const slept = maxSleep + 100*time.Millisecond
	const grace = 100 * time.Millisecond
	if now.Sub(m.stepped) > slept {
		m.graceUntil = now.Add(grace)
	}
	if len(m.tried) == 0 || now.Sub(m.appliedAt) < m.lifetime {
		return
	}
	why := change{to: Init, reason: Stalled, detail: "not refreshed for " + now.Sub(m.appliedAt).Round(time.Millisecond).String()}
	if m.failed {
		why.reason = KernelRefused
	} else {
		m.stalls++
		m.Log.Warn("this process did not run for longer than the kernel keeps an address: it gives up its VIPs and starts over")
	}
	for _, u := range m.vipStates {
		if u.state == Active {
			m.giveUp(u, now, why)
		}
	}
	m.beginWait(now)
}

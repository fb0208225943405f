package speaker

import (
	"bytes"
	"net"
	"slices"
	"time"

	"headgate/vip/election"
)

// rivalWatch is an owner's lookout for another machine that has the VIP too. At most one probe is scheduled or running.
type rivalWatch struct {
	probe     runningProbe
	probeAt   time.Time    // zero if no probe is scheduled
	check     runningProbe // the quick probe before an announcement
	checkedAt time.Time    // when that probe has ended; zero once its result is used

	// These two are "" once that host has reported being a standby.
	predecessor election.Host // the previous owner, if it knows that it has lost the VIP
	replaced    election.Host // the previous owner, if it was silent
	// standbys are the members that have reported this host's term without owning the VIP. Whatever they claim later, this host is the
	// earlier owner.
	standbys []election.Host

	secondOwner      election.Host   // a live member that also reports owning the VIP
	secondOwnerSince time.Time       // zero if there is none
	overruled        []election.Host // the rivals above whose term this host has raised its own, during the present conflict
	silent           silentRival
	hasWon           bool // a rival has given way, and Config.OnConflictWon has yet to be called
}

// silentRival records the signs that a member without heartbeats has the VIP.
type silentRival struct {
	host                election.Host // of the last sign
	firstSign, lastSign time.Time
}

func (r *silentRival) noteSign(host election.Host, now time.Time) (isNew bool) {
	isNew = r.lastSign.IsZero() || now.Sub(r.lastSign) > conflictAnnounceFor
	if isNew {
		r.firstSign = now
	}
	r.host, r.lastSign = host, now
	return isNew
}

func (r *silentRival) hasLasted(d time.Duration, now time.Time) bool {
	return now.Sub(r.firstSign) >= d
}

func (w *rivalWatch) noteStandby(host election.Host) {
	if !w.hasStoodBy(host) {
		w.standbys = append(w.standbys, host)
	}
	if w.predecessor == host {
		w.predecessor = ""
	}
	if w.replaced == host {
		w.replaced = ""
	}
}

func (w *rivalWatch) hasStoodBy(host election.Host) bool { return slices.Contains(w.standbys, host) }

// overruleOnce returns true only once for each rival and conflict. Two hosts that both believe that they serve better would otherwise
// raise their terms forever.
func (w *rivalWatch) overruleOnce(host election.Host) bool {
	if slices.Contains(w.overruled, host) {
		return false
	}
	w.overruled = append(w.overruled, host)
	return true
}

func (w *rivalWatch) endCheck(now time.Time) { w.check, w.checkedAt = runningProbe{}, now }

// consumeCheck reports whether a check has just ended.
func (w *rivalWatch) consumeCheck(now time.Time) bool {
	isFresh := !w.checkedAt.IsZero() && now.Sub(w.checkedAt) < maxSleep
	w.checkedAt = time.Time{}
	return isFresh
}

func (w *rivalWatch) scheduleProbe(at time.Time) {
	if w.probeAt.IsZero() && !w.probe.awaitsResult() {
		w.probeAt = at
	}
}

func (w *rivalWatch) probeIfDue(now time.Time, start func() runningProbe) {
	if !w.probeAt.IsZero() && !now.Before(w.probeAt) {
		w.probeAt = time.Time{}
		w.probe = start()
	}
}

func (w *rivalWatch) endProbe() { w.probe = runningProbe{} }

func (w *rivalWatch) hasSecondOwner() bool { return !w.secondOwnerSince.IsZero() }

func (w *rivalWatch) noteSecondOwner(host election.Host, now time.Time) (isNew bool) {
	if w.hasSecondOwner() && w.secondOwner == host {
		return false
	}
	w.secondOwner, w.secondOwnerSince = host, now
	return true
}

func (w *rivalWatch) forgetSecondOwner() { w.secondOwnerSince, w.overruled = time.Time{}, nil }

// conflictHistory records, for the status and the log, that other machines have announced the VIP or responded for it.
type conflictHistory struct {
	count      uint64
	rivalMAC   net.HardwareAddr // the other machine in the last conflict
	foreignMAC net.HardwareAddr // the last rival that was no member
	foreignAt  time.Time
	loggedAt   time.Time
}

func (h *conflictHistory) add(rival net.HardwareAddr) {
	h.count++
	h.rivalMAC = bytes.Clone(rival)
}

func (h *conflictHistory) markLastAsForeign(now time.Time) {
	h.foreignMAC, h.foreignAt = h.rivalMAC, now
}

func (h *conflictHistory) hasRecentForeignClaim(now time.Time) bool {
	return h.foreignMAC != nil && now.Sub(h.foreignAt) < foreignClaimRetention
}

// allowLogLine returns true at most once per conflictLogGap.
func (h *conflictHistory) allowLogLine(now time.Time) bool {
	if !h.loggedAt.IsZero() && now.Sub(h.loggedAt) < conflictLogGap {
		return false
	}
	h.loggedAt = now
	return true
}

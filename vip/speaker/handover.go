package speaker

import (
	"slices"
	"time"

	"headgate/vip/election"
	"headgate/vip/served"
)

// handover is an owner's attempt to pass the VIP on. There is at most one offer, and an evacuation withdraws an ordinary one.
type handover struct {
	offer           offer
	isPostponed     bool                        // the offer waits until the successor has this host's flows
	noOfferUntil    map[election.Host]time.Time // for the hosts that have ignored an offer
	moveTarget      election.Host               // as ordered by the administrator
	moveRequestedAt time.Time
	evacuation      evacuation
}

// offer is a planned handover that the other host has not completed yet.
type offer struct {
	to     election.Host // "" for none
	at     time.Time
	manual bool // the administrator has ordered the move
}

// evacuation is the urgent handover while this host's proxy cannot serve.
type evacuation struct {
	proxyUnready   stopwatch
	hasSuccessor   stopwatch
	hadNoSuccessor bool // At some time, no other host could serve the VIP either.
}

// successor returns the host that has the offer, or "".
func (h *handover) successor() election.Host { return h.offer.to }

func (h *handover) offerTo(host election.Host, now time.Time) {
	h.offer = offer{to: host, at: now, manual: host == h.moveTarget && !h.isEvacuating()}
}

func (h *handover) withdrawOffer() { h.offer = offer{} }

// skipSuccessor withdraws an ignored offer, and drops the administrator's order with it.
func (h *handover) skipSuccessor(now time.Time) {
	if h.noOfferUntil == nil {
		h.noOfferUntil = map[election.Host]time.Time{}
	}
	h.noOfferUntil[h.offer.to] = now.Add(ignoredOfferBackoff)
	h.moveTarget = ""
	h.withdrawOffer()
}

func (h *handover) skips(host election.Host, now time.Time) bool {
	return now.Before(h.noOfferUntil[host])
}

func (h *handover) requestMove(to election.Host, now time.Time) {
	h.moveTarget = to
	h.moveRequestedAt = now
	delete(h.noOfferUntil, to)
}

// orderedSuccessor returns the target of the administrator's move if it is ready, and otherwise "". The order expires only after a while,
// because a host that had released the VIP needs a moment to become a candidate again.
func (h *handover) orderedSuccessor(candidates []election.Candidate, now time.Time) election.Host {
	if h.moveTarget == "" || isReadyCandidate(candidates, h.moveTarget) {
		return h.moveTarget
	}
	if now.Sub(h.moveRequestedAt) > moveRequestLifetime {
		h.moveTarget = ""
	}
	return ""
}

func isReadyCandidate(candidates []election.Candidate, host election.Host) bool {
	return slices.ContainsFunc(candidates, func(c election.Candidate) bool { return c.Host == host && c.Ready })
}

func (h *handover) isEvacuating() bool { return h.evacuation.proxyUnready.isRunning() }

func (h *handover) keepEvacuating(now time.Time) {
	if !h.isEvacuating() {
		h.evacuation.proxyUnready.keepRunning(now)
		h.isPostponed = false
		h.withdrawOffer()
	}
}

func (h *handover) noteNoSuccessor() {
	h.withdrawOffer()
	h.evacuation.hasSuccessor.stop()
	h.evacuation.hadNoSuccessor = true
}

func (h *handover) endEvacuation() { h.evacuation = evacuation{} }

// handoverDelays measures how long another host has been healthier. long runs for every verdict that can cause a move, so it always runs
// while short does.
type handoverDelays struct{ short, long stopwatch }

func (d *handoverDelays) update(best served.Verdict, now time.Time) {
	switch {
	case best >= served.LessImpaired:
		d.short.keepRunning(now)
		d.long.keepRunning(now)
	case best >= served.Steadier:
		d.short.stop()
		d.long.keepRunning(now)
	default:
		d.stop()
	}
}

func (d *handoverDelays) stop() { *d = handoverDelays{} }

// pin keeps a VIP on the host to which the administrator has moved it.
type pin struct {
	isSet     bool
	bestLevel int
}

// holdsAt records the host's level, and reports whether it is the best (lowest) since the move. So a VIP that was moved to an impaired
// host stays there. If that host recovers and is impaired again, the VIP may move.
func (p *pin) holdsAt(level int) bool {
	p.bestLevel = min(p.bestLevel, level)
	return p.isSet && level == p.bestLevel
}

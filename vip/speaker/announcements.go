package speaker

import (
	"time"

	"headgate/internal/tick"
)

// announcements times an owner's gratuitous ARP or NDP packets. One packet satisfies everything that is due at that moment.
type announcements struct {
	series         []time.Time
	contestedUntil time.Time // Until then, another kernel may respond too. It never moves backwards while this host owns the VIP.
	defendAt       time.Time // when to respond to a conflicting announcement; zero if there is none
	quietUntil     time.Time // Until then, all announcements are held back.
	last           time.Time
	postponed      int // how often pauses of this process have postponed the next announcement
}

func (a *announcements) restartSeries(now time.Time) {
	a.series = a.series[:0]
	for _, after := range announceSchedule() {
		a.series = append(a.series, now.Add(after))
	}
}

// outlast restarts the series, repeats the announcement while the address may live on in another kernel, and sends a final one after that.
func (a *announcements) outlast(now time.Time, otherLifetime time.Duration) {
	a.restartSeries(now)
	if otherLifetime > 0 {
		a.markContested(now, otherLifetime+kernelMargin)
		a.series = append(a.series, now.Add(otherLifetime+kernelMargin))
	}
}

func (a *announcements) defend(now time.Time) { a.defendAt = tick.Later(now, a.last.Add(defenseGap)) }

func (a *announcements) isDefending() bool { return !a.defendAt.IsZero() }

func (a *announcements) isContested(now time.Time) bool { return now.Before(a.contestedUntil) }

// announceSchedule returns the delays of a new owner's announcements. They are repeated because a frame may be lost, and because a
// neighbor may ignore updates to an ARP entry that is less than 1 s old (the sysctl locktime).
func announceSchedule() []time.Duration {
	return []time.Duration{0, 20 * time.Millisecond, 100 * time.Millisecond, 500 * time.Millisecond}
}

// markContested records that another kernel may respond for the VIP for at least the duration d.
func (a *announcements) markContested(now time.Time, d time.Duration) {
	if until := now.Add(d); until.After(a.contestedUntil) {
		a.contestedUntil = until
	}
}

func (a *announcements) keepQuiet(now time.Time, d time.Duration) {
	a.quietUntil = tick.Later(a.quietUntil, now.Add(d))
}

// postpone is like keepQuiet, but gives up after a few times. A process that always wakes up late would otherwise never announce.
func (a *announcements) postpone(now time.Time, d time.Duration) {
	const maxPostponed = 3
	if a.isDue(now.Add(d)) {
		a.postponed++
	}
	if a.postponed <= maxPostponed {
		a.keepQuiet(now, d)
	}
}

func (a *announcements) endQuiet() { a.quietUntil = time.Time{} }

func (a *announcements) isDue(now time.Time) bool { return !now.Before(a.next(now)) }

func (a *announcements) markSent(now time.Time) {
	for len(a.series) > 0 && !now.Before(a.series[0]) {
		a.series = a.series[1:]
	}
	a.defendAt = time.Time{}
	a.last = now
	a.postponed = 0
}

// nextPeriodic returns the time of the next periodic announcement.
func (a *announcements) nextPeriodic(now time.Time) time.Time {
	if a.isContested(now) {
		return a.last.Add(contestedAnnounceInterval)
	}
	return a.last.Add(routineAnnounceInterval)
}

// next returns the time at which the next announcement is due. The result is only meaningful in the state Active.
func (a *announcements) next(now time.Time) time.Time {
	next := a.nextPeriodic(now)
	if len(a.series) > 0 && a.series[0].Before(next) {
		next = a.series[0]
	}
	if !a.defendAt.IsZero() && a.defendAt.Before(next) {
		next = a.defendAt
	}
	return tick.Later(next, a.quietUntil)
}

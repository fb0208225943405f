package episodes

import (
	"fmt"
	"slices"
	"time"

	"headgate/test/kit/seed"
)

const (
	// longestShortFault is the manual's promise. The planned faults are shorter, because a busy machine ends them late.
	longestShortFault = 2500 * time.Millisecond
	// moveMargin exempts the connections that open around a move, whose copies cannot have arrived.
	moveMargin = 100 * time.Millisecond
	// failbackTime covers the return of the addresses to a host that has been away.
	failbackTime = 13 * time.Second
)

// runShortFault pauses or isolates one host. Every other time, it isolates the owner of the busy Service, because two hosts then serve it.
func (l *lab) runShortFault(number int) {
	name, isolatesOwner := fmt.Sprint("short fault ", number), number%2 == 1
	length := 300*time.Millisecond + seed.Duration(l.random, 2*time.Second)
	victim, hitsOwner, isPause := pick(l.random, l.hosts...), l.random.IntN(3) > 0, l.random.IntN(3) > 0
	if isolatesOwner {
		hitsOwner, isPause = true, false
	}
	l.fillTimeWait()
	started := time.Now()
	var began, ended time.Time
	disturb := func() {
		owners := l.moves.Holders(l.busyAddress().Addr())
		if at := slices.IndexFunc(l.hosts, func(h *host) bool { return slices.Contains(owners, h.Name) }); hitsOwner && at >= 0 {
			victim = l.hosts[at]
		}
		verb, begin, end := "isolate", victim.onLink(l.network.LAN.Cut), victim.onLink(l.network.LAN.Heal)
		if isPause {
			verb, begin, end = "pause", victim.pause, victim.resume
		}
		l.note("%s %s for %v; the busy Service is on %s", verb, victim.Name, length, owners)
		l.t.Log(l.journal[len(l.journal)-1])
		began = time.Now()
		begin()
		l.sleep(time.Until(began.Add(length)))
		end()
		ended = time.Now()
	}
	const warmUp = 3 * time.Second
	l.runEpisode(name, []step{{warmUp, disturb}, {warmUp + length + failbackTime, func() {}}}, func(sessions []session) {
		if took := ended.Sub(began); took > longestShortFault {
			l.t.Logf("%s has lasted %v on this busy machine, so it may cost connections", name, took)
			return
		}
		// For the clients, a move begins when the owner falls silent.
		if lost := l.countLost(sessions, started, began); lost > 0 {
			l.violate("a short fault has cost %d of %d connections", lost, len(sessions))
		}
	})
}

// countLost notes each failed session in the journal, and counts those that did not open within moveMargin of a move or a fault.
func (l *lab) countLost(sessions []session, since time.Time, faults ...time.Time) (lost int) {
	for _, s := range sessions {
		if s.err == nil {
			continue
		}
		moves := slices.Clone(faults)
		for _, e := range l.moves.Events(l.t, s.address.Addr(), since) {
			moves = append(moves, e.At)
		}
		isExempt := slices.ContainsFunc(moves, func(at time.Time) bool {
			return s.dialed.Sub(at).Abs() <= moveMargin || s.established.Sub(at).Abs() <= moveMargin
		})
		l.note("a session to %s, dialed at %s and established at %s, has failed (exempt: %t): %v",
			s.address, s.dialed.Format(timeFormat), s.established.Format(timeFormat), isExempt, s.err)
		if !isExempt {
			lost++
		}
	}
	if lost > 0 {
		l.note("the moves: %v", l.moves.Events(l.t, l.busyAddress().Addr(), since))
	}
	return lost
}

package speaker

import (
	"time"

	"headgate/vip/grade"
)

// This file makes a simulated host resolve conflicts as release 0.6 and older do: the term decides at once, and without heartbeats the rank
// does. Such a host never holds its announcements back.

func (h *simHost) applyRulesOfOlderReleases() {
	m, now := h.machine, h.clock()
	for _, vip := range m.vipStates {
		vip.announcements.endQuiet()
		rival, rivalEntry := m.strongestLiveOwner(vip)
		if vip.state != Active || vip.Mode == ByAll || rival == nil || vip.handover.successor() == rival.host {
			continue
		}
		why := m.reasonByTerm(vip, rival, rivalEntry)
		vip.rivals.noteSecondOwner(rival.host, now)
		conflictAge := now.Sub(vip.rivals.secondOwnerSince)
		onlyThisHostCanServe := m.proxyHealthFor(vip).Ready && !rival.readyFor(rivalEntry)
		switch {
		case why != "" || onlyThisHostCanServe:
		case conflictAge > time.Second && ranksBefore(vip, rival, rivalEntry, m.Host, vip.priority()):
			why = LowerRank
		case conflictAge > 3*time.Second:
			why = DeafRival
		}
		if why != "" {
			m.giveUp(vip, now, stateChange{to: Backup, reason: why, member: rival.host})
			vip.drainUntil = time.Time{}
		}
	}
}

func (h *simHost) hideSeniorityAndGrade() (restoreGrade func()) {
	m := h.machine
	for _, vip := range m.vipStates {
		vip.rivals.standbys, vip.rivals.replaced = nil, ""
	}
	actual := m.grade
	m.grade = grade.Healthy()
	return func() { m.grade = actual }
}

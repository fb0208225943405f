package speaker

import (
	"context"
	"slices"
	"time"

	"headgate/vip/grade"
)

// A planned move drains the old connections for Config.DrainTime. Nobody has asked for the moves that a fault causes, so after those the
// drain is extended while the connections are in use. It is extended in steps of DrainTime, and so also ends if this process dies.

const maxExtendedDrain = 24 * time.Hour

type drainExtension struct {
	limit    time.Time // zero after a planned move
	isInUse  bool
	isActive bool
}

// SetVIPsInUse names the VIPs that still have open connections on this host, of those whose last Transition had ExtendsDrain.
func (s *Speaker) SetVIPsInUse(ctx context.Context, vips []string) error {
	return s.runInLoop(ctx, func(time.Time) error {
		s.machine.setVIPsInUse(vips)
		return nil
	})
}

func (m *machine) setVIPsInUse(vips []string) {
	for _, vip := range m.vipStates {
		vip.drainExtension.isInUse = slices.Contains(vips, vip.Name)
	}
}

// isTakeoverAfterFault must be called before the term is raised. The first owner of a new group replaces nobody.
func isTakeoverAfterFault(vip *vipState, why Reason) bool {
	return why != HandedOver && why != Adopted && vip.highestTerm() > 0
}

// isCausedByFault reports whether the owner gives the VIP up because of a fault, or in the failback that follows another host's fault.
func (m *machine) isCausedByFault(vip *vipState, why Reason) bool {
	if why != HandedOver {
		return true
	}
	isOrdered := vip.handover.offer.manual || m.drainedByAdmin || vip.releasedByAdmin || m.isStopping()
	isMoveByGrade := vip.handoverDelays.long.isRunning()
	return vip.tookOverAfterFault && !isOrdered && !isMoveByGrade
}

func (m *machine) extendDrain(vip *vipState, now time.Time) {
	extension := &vip.drainExtension
	isNeeded := extension.isInUse && vip.state != Active && now.Before(vip.drainUntil) && now.Before(extension.limit)
	// A stale host must not go on serving old allowlists, so its connections get one last DrainTime.
	isCurrent := m.grade.Grade == grade.Current && m.proxyHealth.Ready
	gradeHasFallen := extension.isActive && !isCurrent
	extension.isActive = isNeeded && isCurrent
	isDue := extension.isActive && vip.drainUntil.Sub(now) < m.DrainTime/2
	if !isNeeded || (!isDue && !gradeHasFallen) || !vip.drainUntil.Before(extension.limit) {
		return
	}
	vip.drainUntil = now.Add(min(m.DrainTime, extension.limit.Sub(now)))
	if m.OnDrainExtended != nil {
		m.OnDrainExtended(vip.Name, vip.drainUntil.Sub(now))
	}
}

package speaker

import (
	"context"
	"slices"
	"time"

	"headgate/vip/election"
)

// LowerPriority gives this host the lowest priority for all VIPs, for the given reason; "" restores the configured priorities. The host hands
// its VIPs to one with a higher priority, even with NoPreempt, and keeps them if there is none. Other hosts see only the priority, so this
// works with older releases.
func (s *Speaker) LowerPriority(ctx context.Context, why string) error {
	return s.order(ctx, func(time.Time) error { s.machine.lower(why); return nil })
}

func (m *machine) lower(why string) {
	was := m.lowered != ""
	is := why != ""
	m.lowered = why
	switch {
	case was == is:
		return
	case is:
		m.Log.Warn("VIP priority lowered: other hosts are preferred", "reason", why)
	default:
		m.Log.Info("VIP priority restored")
	}
	m.applyLowered()
}

// SetImpeded replaces Config.Impeded.
func (s *Speaker) SetImpeded(ctx context.Context, vips []string) error {
	return s.order(ctx, func(time.Time) error {
		s.machine.Impeded = vips
		s.machine.applyLowered()
		return nil
	})
}

func (m *machine) isLowered(vip string) bool {
	return m.lowered != "" || slices.Contains(m.Impeded, vip)
}

func (m *machine) applyLowered() {
	for _, u := range m.vipStates {
		was := u.lowered
		if u.lowered = m.isLowered(u.Name); u.lowered && !was {
			u.sticky = false // a later move by the administrator counts again
		}
	}
}

// preferredOwner names who should own a VIP of this host while its priority is lowered. Nothing moves between two lowered hosts: when the
// cluster itself fails, all of them are.
func (m *machine) preferredOwner(u *vipState, candidates []election.Candidate) election.Host {
	better := slices.DeleteFunc(slices.Clone(candidates), func(c election.Candidate) bool {
		return c.Priority == election.MinPriority || c.Draining
	})
	if ranked := election.Rank(u.Name, better); len(ranked) > 0 {
		return ranked[0].Host
	}
	return m.Host
}

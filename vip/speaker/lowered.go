package speaker

import (
	"context"
	"slices"
	"time"

	"headgate/vip/election"
)

// LowerPriority gives this host the lowest priority for all VIPs, for the reason given; "" restores the configured ones. The host
// hands its VIPs to one with a higher priority, even with NoPreempt, and keeps them if there is none. Other hosts need not know
// more than the priority, so those of older releases take part.
func (s *Speaker) LowerPriority(ctx context.Context, why string) error {
	return s.order(ctx, func(time.Time) error { s.machine.lower(why); return nil })
}

func (m *machine) lower(why string) {
	was, is := m.lowered != "", why != ""
	m.lowered = why
	switch {
	case was == is:
		return
	case is:
		m.Log.Warn("VIP priority lowered: other hosts are preferred", "reason", why)
	default:
		m.Log.Info("VIP priority restored")
	}
	for _, u := range m.units {
		u.lowered = is
		u.sticky = u.sticky && !is // a later move by the administrator counts again
	}
}

// relief names who should own a VIP of this host while its priority is lowered. Nothing moves between two lowered hosts: when the
// cluster itself fails, all of them are.
func (m *machine) relief(u *unit, candidates []election.Candidate) election.Host {
	better := slices.DeleteFunc(slices.Clone(candidates), func(c election.Candidate) bool {
		return c.Priority == election.MinPriority || c.Draining
	})
	if ranked := election.Rank(u.Name, better); len(ranked) > 0 {
		return ranked[0].Host
	}
	return m.Host
}

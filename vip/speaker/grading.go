package speaker

import (
	"context"
	"time"

	"headgate/internal/retry"
	"headgate/vip/election"
	"headgate/vip/grade"
	"headgate/vip/served"
)

const (
	// giveWayAfter is how long another host must be healthier, without a break, before this host gives it a VIP. When the API server
	// vanishes, the hosts notice that up to 3.5 s apart, and nothing must move in between.
	giveWayAfter = 5 * time.Second
	// giveWayWhenDown replaces giveWayAfter for a host that is down, because most of its requests fail meanwhile.
	giveWayWhenDown = 2 * time.Second
	// firstRecovery is how long a host must be current after a fault before it takes VIPs back. The time doubles with each further fault,
	// up to maxRecovery, and starts over after forgetFaultsAfter without one.
	firstRecovery     = 10 * time.Second
	maxRecovery       = 160 * time.Second
	forgetFaultsAfter = 10 * time.Minute
)

// Fitness is the health of this host, apart from the state of its proxy.
type Fitness struct {
	Assessment grade.Assessment
	// Preparing is set while, for example, the proxy opens a port. The host keeps its VIPs, but takes none from an equally healthy host.
	Preparing bool
	// Serves describes the state in the proxy.
	Serves served.Summary
}

// SetFitness replaces Config.Grade.
func (s *Speaker) SetFitness(ctx context.Context, f Fitness) error {
	return s.order(ctx, func(now time.Time) error {
		s.machine.setGrade(now, f.Assessment)
		s.machine.preparing = f.Preparing
		s.machine.serves = f.Serves
		return nil
	})
}

// SetImpeded replaces Config.Impeded.
func (s *Speaker) SetImpeded(ctx context.Context, vips []string) error {
	return s.order(ctx, func(time.Time) error { s.machine.setImpeded(vips); return nil })
}

func (m *machine) setImpeded(vips []string) {
	m.Impeded = vips
	for _, u := range m.vipStates {
		m.updateImpeded(u)
	}
}

// recovery damps a host whose fault comes and goes.
type recovery struct {
	faultSince time.Time // zero while the host has no fault
	gaveWay    bool      // the present fault has lasted long enough to move VIPs
	wait       time.Duration
	until      time.Time
}

func (m *machine) setGrade(now time.Time, a grade.Assessment) {
	old := m.grade
	m.grade = a
	switch {
	case a.Grade == old.Grade && a.Bits() == old.Bits():
	case a.IsFault():
		m.Log.Warn("the health grade of this host changed: healthier hosts are preferred", "grade", a.Grade, "reason", a.Why())
	default:
		m.Log.Info("the health grade of this host changed", "grade", a.Grade, "reason", a.Why())
	}
	r := &m.recovery
	if !r.faultSince.IsZero() && now.Sub(r.faultSince) >= patience(old.Grade.Level()) {
		r.gaveWay = true
	}
	switch {
	case a.IsFault() && r.faultSince.IsZero():
		r.faultSince = now
	case a.Grade == grade.Current && !r.faultSince.IsZero():
		r.end(now)
	}
}

// end notes that the host is current again.
func (r *recovery) end(now time.Time) {
	if r.gaveWay {
		if r.faultSince.Sub(r.until) > forgetFaultsAfter {
			r.wait = 0
		}
		r.wait = retry.Backoff{Initial: firstRecovery, Max: maxRecovery}.Next(r.wait)
		r.until = now.Add(r.wait)
	}
	r.faultSince = time.Time{}
	r.gaveWay = false
}

// holdsBack reports that this host takes no VIP from an equally healthy host for now.
func (m *machine) holdsBack(now time.Time) bool {
	return m.preparing || now.Before(m.recovery.until)
}

// booting reports that this host has not had a complete state since its start.
func (m *machine) booting() bool { return m.grade.Has(grade.Starting) || m.grade.Has(grade.NoDaemon) }

// alone reports that no member has been heard since the start.
func (m *machine) alone() bool {
	for _, p := range m.members {
		if p.state != nil {
			return false
		}
	}
	return true
}

// patience is how long a host of this level keeps a VIP that a healthier host could serve.
func patience(level int) time.Duration {
	if level >= grade.Down.Level() {
		return giveWayWhenDown
	}
	return giveWayAfter
}

// assessment is the grade that this host shows.
func (m *machine) assessment() grade.Assessment {
	if !m.health.Ready {
		return m.grade.With(grade.Proxy, m.health.Reason)
	}
	return m.grade
}

// assessment is the grade that is shown for a member. It equals what the member shows itself, without the details.
func (p *member) assessment() grade.Assessment {
	switch {
	case !p.alive:
		return grade.Healthy().With(grade.Unheard, "")
	case p.state == nil:
		return grade.Assessment{}
	case !p.state.Ready:
		return p.grade.With(grade.Proxy, "")
	}
	return p.grade
}

// whyLowered is empty for a host that is current. A VIP process may run without a daemon, so that counts only beside a healthier host.
func (m *machine) whyLowered() string {
	if !m.grade.HasOnly(grade.NoDaemon) {
		return m.grade.Why()
	}
	for _, p := range m.members {
		if p.alive && p.grade.Grade == grade.Current {
			return m.grade.Why()
		}
	}
	return ""
}

// level is this host's health for one VIP; 0 is the best.
func (m *machine) level(u *vipState) int {
	if u.impeded {
		return grade.Down.Level()
	}
	if u.Independent {
		return grade.Current.Level()
	}
	return m.grade.Grade.Level()
}

// levelOf is a member's health for the VIP of an entry.
//
// An older release reports only that it is down, by the lowest priority. It cannot tell us that it is stale or impaired, so we assume that
// it shares such a fault with us. Otherwise an outage of the API server would move all VIPs to the older hosts.
func (m *machine) levelOf(p *member, e *entry) int {
	switch {
	case e.Priority == election.MinPriority && (!p.state.Graded || p.state.Impeded):
		return grade.Down.Level()
	case e.independent:
		return grade.Current.Level()
	case !p.state.Graded:
		return min(m.grade.Grade.Level(), grade.Stale.Level())
	}
	return p.state.Level
}

// lowersPriority reports whether this host publishes the lowest priority for the VIP. That is the only signal that older releases
// understand, and keeps them from handing the VIP to this host.
func (m *machine) lowersPriority(u *vipState, now time.Time) bool {
	if u.impeded || u.Independent {
		return u.impeded
	}
	isDown := m.grade.Grade == grade.Down && !m.IgnoreGrade
	standsBy := u.state != Active && (m.grade.Grade != grade.Current || m.holdsBack(now))
	for _, p := range m.members {
		e := p.state.find(u.id)
		if e != nil && !p.state.Serves.Known() && m.unfit() {
			return true // an older release would hand the VIP to this host again and again
		}
		if e != nil && !p.state.Graded && (isDown || standsBy && e.Priority != election.MinPriority) {
			return true
		}
	}
	return false
}

// declines reports that an owner of an older release has offered the VIP only because it has not yet heard of our lowered priority.
func declines(u *vipState, owner *member, offer *entry) bool {
	mustLeave := !owner.state.Ready || owner.state.Draining || owner.state.Leaving || !offer.Able
	return u.lowered && !owner.state.Graded && !offer.Manual && !mustLeave
}

// pin keeps a VIP that the administrator has moved here, until the health of this host gets worse than it is now.
func (m *machine) pin(u *vipState) {
	u.sticky = true
	u.pinnedAt = m.level(u)
}

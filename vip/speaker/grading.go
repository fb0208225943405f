package speaker

import (
	"context"
	"time"

	"headgate/internal/retry"
	"headgate/vip/election"
	"headgate/vip/grade"
	"headgate/vip/served"
)

// The health grade applies to the whole host. Two kinds of VIP do not follow it:
//   - A VIP is "impeded" on a host that cannot fully serve it. The host counts as down for that VIP.
//   - A VIP is "independent" if it needs neither the proxy nor the cluster. The grade does not affect it.

// These delays keep VIPs from flapping.
const (
	// handoverDelay is how long another host must be continuously healthier before this host hands a VIP to it. When the Kubernetes API
	// server fails, the hosts notice that up to 3.5 s apart, and no VIP must move during that gap.
	handoverDelay = 5 * time.Second
	// handoverDelayWhenDown replaces handoverDelay for a host that is down, because most of its requests fail meanwhile.
	handoverDelayWhenDown = 2 * time.Second
	// initialRecoveryDelay is how long a host must be healthy after a fault before it takes VIPs back. The delay doubles with each
	// further fault, up to maxRecoveryDelay. It is reset after forgetFaultsAfter without a fault.
	initialRecoveryDelay = 10 * time.Second
	maxRecoveryDelay     = 160 * time.Second
	forgetFaultsAfter    = 10 * time.Minute
)

// GradeUpdate has this host's grade and what its proxy has loaded. Whether the proxy works is reported separately, as Health.
type GradeUpdate struct {
	Assessment grade.Assessment
	// Preparing is set while, for example, the proxy opens a port. The host keeps its VIPs, but takes none from an equally healthy host.
	Preparing    bool
	LoadedConfig served.Summary
}

// SetGrade replaces Config.Grade.
func (s *Speaker) SetGrade(ctx context.Context, update GradeUpdate) error {
	return s.runInLoop(ctx, func(now time.Time) error {
		s.machine.setGrade(now, update.Assessment)
		s.machine.preparing = update.Preparing
		s.machine.loadedConfig = update.LoadedConfig
		return nil
	})
}

func (s *Speaker) SetImpeded(ctx context.Context, vips []string) error {
	return s.runInLoop(ctx, func(time.Time) error {
		s.machine.setImpeded(vips)
		return nil
	})
}

func (m *machine) setImpeded(vips []string) {
	m.ImpededVIPs = vips
	for _, vip := range m.vipStates {
		m.updateImpeded(vip)
	}
}

// recovery is the backoff that keeps a host with an intermittent fault from taking VIPs back too soon.
type recovery struct {
	faultSince     time.Time     // zero while the host has no fault
	causedHandover bool          // the present fault has lasted long enough to move VIPs
	lastDelay      time.Duration // the latest recovery delay
	delayEnd       time.Time     // the end of that delay
}

func (m *machine) setGrade(now time.Time, assessment grade.Assessment) {
	old := m.grade
	m.grade = assessment
	hasSameCauses := assessment.Bits() == old.Bits()
	if assessment.Grade != old.Grade || !hasSameCauses {
		m.logGradeChange(assessment)
	}
	r := &m.recovery
	// Note whether the fault has lasted long enough to move VIPs. That takes the handover delay of the grade that the host has had until now.
	if !r.faultSince.IsZero() && now.Sub(r.faultSince) >= handoverDelayFor(old.Grade.Level()) {
		r.causedHandover = true
	}
	switch {
	case assessment.IsFault() && r.faultSince.IsZero():
		r.faultSince = now
	case assessment.Grade == grade.Current && !r.faultSince.IsZero():
		r.endFault(now)
	}
}

func (m *machine) logGradeChange(assessment grade.Assessment) {
	if assessment.IsFault() {
		m.Log.Warn("the health grade of this host changed: healthier hosts are preferred", "grade", assessment.Grade, "reason", assessment.Why())
		return
	}
	m.Log.Info("the health grade of this host changed", "grade", assessment.Grade, "reason", assessment.Why())
}

func (r *recovery) endFault(now time.Time) {
	if r.causedHandover {
		healthyFor := r.faultSince.Sub(r.delayEnd) // from the end of the previous recovery delay to the start of this fault
		if healthyFor > forgetFaultsAfter {
			r.lastDelay = 0
		}
		r.lastDelay = retry.Backoff{Initial: initialRecoveryDelay, Max: maxRecoveryDelay}.Next(r.lastDelay)
		r.delayEnd = now.Add(r.lastDelay)
	}
	r.faultSince = time.Time{}
	r.causedHandover = false
}

// isReluctantToTakeVIPs reports that this host takes no VIP from an equally healthy host for now.
func (m *machine) isReluctantToTakeVIPs(now time.Time) bool {
	return m.preparing || now.Before(m.recovery.delayEnd)
}

// isBooting reports whether this host has not yet loaded a complete configuration since it started.
func (m *machine) isBooting() bool { return m.grade.Has(grade.Starting) || m.grade.Has(grade.NoDaemon) }

func (m *machine) isAlone() bool {
	for _, peer := range m.members {
		if peer.lastMessage != nil {
			return false
		}
	}
	return true
}

func handoverDelayFor(level int) time.Duration {
	if level >= grade.Down.Level() {
		return handoverDelayWhenDown
	}
	return handoverDelay
}

// assessment returns this host's grade for the status output. Unlike m.grade, it includes the state of the proxy.
func (m *machine) assessment() grade.Assessment {
	if !m.proxyHealth.Ready {
		return m.grade.With(grade.ProxyDown, m.proxyHealth.Reason)
	}
	return m.grade
}

// assessment returns a member's grade for the status output. It matches the member's own status, but lacks the details.
func (peer *member) assessment() grade.Assessment {
	switch {
	case !peer.alive:
		return grade.Healthy().With(grade.NoHeartbeats, "")
	case peer.lastMessage == nil:
		return grade.Assessment{}
	case !peer.lastMessage.Ready:
		return peer.grade.With(grade.ProxyDown, "")
	}
	return peer.grade
}

func (m *machine) degradedReason() string {
	if !m.grade.HasOnly(grade.NoDaemon) {
		return m.grade.Why()
	}
	// The only cause is that the headgate daemon is not running. That may be deliberate, because a group can run the VIP process alone. So
	// report it only if another member has a daemon, which the grade current proves.
	for _, peer := range m.members {
		if peer.alive && peer.grade.Grade == grade.Current {
			return m.grade.Why()
		}
	}
	return ""
}

func (m *machine) ownLevel(vip *vipState) int {
	if vip.impeded {
		return grade.Down.Level()
	}
	if vip.Independent {
		return grade.Current.Level()
	}
	return m.grade.Grade.Level()
}

func (m *machine) memberLevel(peer *member, e *entry) int {
	// The grade covers the whole host, so a member with the flag Impeded uses the lowest priority to mark the VIPs that it cannot fully serve.
	// In any other message, that priority says nothing about health.
	if peer.lastMessage.Impeded && e.Priority == election.MinPriority {
		return grade.Down.Level()
	}
	if e.independent {
		return grade.Current.Level()
	}
	return peer.lastMessage.Level
}

// lowersPriority reports whether this host publishes the lowest priority for the VIP, so that no member hands it the VIP.
func (m *machine) lowersPriority(vip *vipState) bool {
	if vip.impeded {
		return true
	}
	if vip.Independent {
		return false
	}
	// This host must not get the VIP if its routes do not match the group's, for example because it reads another cluster. A member that has
	// no configuration to compare cannot notice that by itself, and would hand the VIP to this host again and again.
	for _, peer := range m.members {
		if peer.lastMessage.entryFor(vip.id) != nil && !peer.lastMessage.LoadedConfig.Known() && m.mismatchesGroup() {
			return true
		}
	}
	return false
}

// pin keeps a VIP that the administrator has moved here, until the health of this host gets worse than it is now.
func (m *machine) pin(vip *vipState) {
	vip.pin = pin{isSet: true, bestLevel: m.ownLevel(vip)}
}

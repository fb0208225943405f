package fitness

import (
	"slices"
	"time"

	"headgate/vip/grade"
	"headgate/vip/speaker"
)

// Answer is the body of a host's response at /.headgate/health. It is Withdrawn, empty, or the grade of a fit host that does not hear all
// others. Those may have lost their tunnel, and can then learn its grade only in this way.
type Answer string

// Withdrawn is the only answer that fails the check.
const Withdrawn Answer = "withdrawn"

// drainNotice keeps two hosts that swap their drain from failing the check at the same time. Each learns of the other within a second.
const drainNotice = 3 * time.Second

// HealthCheck decides what this host answers to the health checks of DNS providers.
type HealthCheck struct {
	// OtherHosts counts the configured members. The status lacks those that have not been heard since the VIP process has started.
	OtherHosts int

	unfitSince time.Time
}

// Decide returns Withdrawn only if another host is known to be fit, and so passes its own check. askOthers returns the answers at the
// public addresses of the other hosts. It is called only if this host has a reason to withdraw, and hears no host that could replace it.
func (c *HealthCheck) Decide(now time.Time, s speaker.Status, askOthers func() []Answer) Answer {
	s.Grade = withoutFaultsOfDaemon(s.Grade)
	heard := GroupOf(s)
	self, known := heard[0], heard
	missesHost := len(s.Members) < c.OtherHosts || slices.ContainsFunc(heard, func(h Host) bool { return !h.Heard })
	mayWithdraw := self.Drained || len(s.Grade.Reasons) > 0
	if mayWithdraw && missesHost && !heard.hasReplacement() {
		known = slices.Concat(heard, hostsOf(askOthers()))
	}
	if !mayWithdraw || !known.hasReplacement() {
		c.unfitSince = time.Time{}
		if missesHost && known.IsFit(self) {
			return Answer(grade.OfLevel(self.Level))
		}
		return ""
	}
	if c.unfitSince.IsZero() {
		c.unfitSince = now
	}
	wait := SettleTime
	if self.Drained && heard.hasReplacement() {
		wait = drainNotice
	}
	if now.Sub(c.unfitSince) < wait {
		return ""
	}
	return Withdrawn
}

// The proxy serves without the daemon, and an upgrade stops the daemon.
func withoutFaultsOfDaemon(a grade.Assessment) grade.Assessment {
	rest := grade.Healthy()
	for _, c := range a.Reasons {
		if c.Fact != grade.NoDaemon && c.Fact != grade.Starting && c.Fact != grade.DaemonLost {
			rest = rest.With(c.Fact, "")
		}
	}
	return rest
}

// hasReplacement reports whether another host is fit, and this one is not.
func (g Group) hasReplacement() bool { return !g.IsFit(g[0]) && slices.ContainsFunc(g, g.IsFit) }

// hostsOf ignores every answer that is no grade, because anything may respond at a public address.
func hostsOf(answers []Answer) (hosts Group) {
	for _, answer := range answers {
		if g := grade.Grade(answer); g != grade.Down && slices.Contains(grade.All(), g) {
			hosts = append(hosts, Host{Heard: true, Serves: true, Level: g.Level()})
		}
	}
	return hosts
}

package doctor

import (
	"context"
	"time"

	"headgate/api/admin"
	"headgate/internal/health"
	hostsocket "headgate/internal/socket"
)

// daemonTimeout bounds each request to the daemon.
const daemonTimeout = 5 * time.Second

// Conditions returns only the first part of Doctor's report: the conditions of the running host.
func Conditions(ctx context.Context, s Subject) Report {
	r := start(s)
	r.askDaemon(ctx)
	r.reportConditions()
	return Report{Lines: r.lines}
}

// askDaemon fetches the status once for all checks. A daemon that holds its lock but does not respond is a condition, too.
func (r *run) askDaemon(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, daemonTimeout)
	defer cancel()
	status, err := admin.Ask(ctx, r.Config.RuntimeDir)
	if err == nil {
		r.daemonStatus = &status
		r.conditions = status.AllConditions()
	} else if pid := hostsocket.Holder(admin.LockPath(r.Config.RuntimeDir)); pid != "" {
		r.conditions.Add(health.DaemonUnresponsive, "the daemon runs (PID %s), but does not respond: %v", pid, err)
	}
}

// reportConditions fails only for the critical conditions of the host itself. A broken application or a lost partner is a warning.
func (r *run) reportConditions() {
	r.area = "health"
	if r.daemonStatus != nil && len(r.conditions) == 0 {
		r.ok("nothing needs attention on the running host")
	}
	for _, c := range r.conditions.Abridged() {
		if c.FailsDoctor() {
			r.addCondition(Fail, c)
		} else {
			r.addCondition(Warn, c)
		}
	}
}

func (r *run) addCondition(verdict Verdict, c health.Condition) {
	fix := c.Remedy
	if fix == health.RunDoctor {
		fix = "see the other findings of this report"
	}
	r.lines = append(r.lines, Line{Area: r.area, Verdict: verdict, Code: c.Code, Message: oneLine(c.Message), Fix: oneLine(fix)})
}

// reportVIPConditions covers a VIP process that runs without a daemon. It only warns, because such a host is probably being set up.
func (r *run) reportVIPConditions(conditions health.List) {
	for _, c := range conditions {
		if !r.reportedElsewhere(c) {
			r.addCondition(Warn, c)
		}
	}
}

// reportedElsewhere is true for a condition of the VIP process that another area of the report covers.
func (r *run) reportedElsewhere(c health.Condition) bool {
	return r.conditions.Has(c.Code) || c.Code == health.BGPSessionFailing || c.Code == health.ForwardingBlocked ||
		c.Code == health.ForwardingFirewalled && len(r.tried.Drops) > 0
}

package doctor

import (
	"context"
	"strings"
	"time"

	"headgate/api/admin"
	"headgate/internal/health"
	hostsocket "headgate/internal/socket"
	"headgate/internal/textfile"
)

const daemonTimeout = 5 * time.Second

// Conditions returns only the "health" section of the report of `headgate doctor`.
func Conditions(ctx context.Context, s Subject) Report {
	r := newChecker(s)
	r.fetchDaemonStatus(ctx)
	r.reportConditions()
	return Report{Lines: r.lines}
}

func (r *checker) fetchDaemonStatus(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, daemonTimeout)
	defer cancel()
	status, err := admin.FetchStatus(ctx, r.Config.RuntimeDir)
	if err == nil {
		r.daemonStatus = &status
		r.conditions = status.AllConditions()
	} else if pid := hostsocket.LockHolderPID(admin.LockPath(r.Config.RuntimeDir)); pid != "" {
		r.conditions.Add(health.DaemonUnresponsive, "the daemon runs (PID %s), but does not respond: %v", pid, err)
	}
}

// Only critical conditions of this host are failures. A failing application or the loss of another gateway host is a warning.
func (r *checker) reportConditions() {
	r.area = "health"
	if r.daemonStatus != nil && !r.warnOfOldWorkers() && len(r.conditions) == 0 {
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

func (r *checker) warnOfOldWorkers() (warned bool) {
	for _, resource := range r.daemonStatus.Resources {
		if fix := resource.Remedy; resource.Kind == admin.ResourceMemory && resource.State != admin.ResourceOK {
			resource.Remedy = ""
			r.warn("low on %s", resource).fix(fix)
			return true
		}
	}
	return false
}

func (r *checker) addCondition(verdict Verdict, c health.Condition) {
	fix := c.Remedy
	switch {
	case c.Code == health.PermissionMissing:
		fix = r.forCluster(c.Subject).bootstrapCommand()
	case c.Code == health.CredentialExpiring || c.Code == health.ClusterCARotated:
		fix = r.forCluster(c.Subject).replaceKubeconfigCommand()
	case fix == health.RunDoctor: // That advice would be useless in doctor's own output.
		fix = "see the other findings of this report"
	}
	c.Message = strings.ReplaceAll(c.Message, "'"+health.RunDoctor+"'", "the other findings of this report")
	r.lines = append(r.lines, Line{
		Area: r.area, Verdict: verdict, Code: c.Code, Message: textfile.OneLine(c.Message), Fix: textfile.OneLine(fix),
	})
}

// reportVIPConditions adds the conditions of the VIP process. Normally the daemon has reported them already, so this matters mainly if no
// daemon runs. They are only warnings, because such a host is probably still being set up.
func (r *checker) reportVIPConditions(conditions health.List) {
	for _, c := range conditions {
		if !r.reportedElsewhere(c) {
			r.addCondition(Warn, c)
		}
	}
}

func (r *checker) reportedElsewhere(c health.Condition) bool {
	if r.conditions.Has(c.Code) {
		return true
	}
	// checkForwarding reports a firewall that drops forwarded packets, but only if the connectivity test between the hosts (portTest) has
	// found dropped packets.
	if c.Code == health.ForwardingFirewalled {
		return len(r.portTest.Drops) > 0
	}
	// BGP and forwarding have their own checks.
	return c.Code == health.BGPSessionFailing || c.Code == health.ForwardingBlocked
}

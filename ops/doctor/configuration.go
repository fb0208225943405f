package doctor

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"headgate/api/admin"
	"headgate/config"
	"headgate/internal/account"
	"headgate/internal/health"
	"headgate/internal/shell"
	"headgate/vip/speaker"
)

// These are the fixes for applying a changed configuration. None of them drops a request.
const (
	fixByReload     = "headgate reload"
	fixByRestart    = "systemctl restart headgate (the proxy keeps serving meanwhile)"
	fixByVIPRestart = "systemctl restart headgate-vip, unless you have restarted it since the change (the VIPs move to another host meanwhile)"
)

func (r *checker) checkConfiguration(ctx context.Context) {
	file := r.ConfigFile
	if _, err := os.Stat(file); err != nil {
		file = "no file"
	}
	r.ok("the configuration is valid (%s)", file)
	if _, packaged := r.daemonAccount(); packaged {
		r.checkConfigReadable()
	}
	if r.Config.MembersLackKey {
		r.warn("%s", r.Config.DescribeIgnoredMembers()).fix("remove gossip.members, or run headgate join --force with the group's string")
	}
	// The list may leave out this host, or name a host twice, so its length alone is no reason to refuse it.
	if members := len(r.Config.Gossip.Peers); members > speaker.MaxHosts {
		r.warn("gossip.members has %d entries, but a group supports at most %d hosts", members, speaker.MaxHosts).
			fix("split the hosts into groups, each with its own gossip.group and its own VIPs")
	}
	switch {
	case r.daemonStatus != nil:
		r.compareWithDaemon(ctx, *r.daemonStatus)
	case !r.conditions.Has(health.DaemonUnresponsive):
		r.ok("no daemon answers in %s", r.Config.RuntimeDir)
	case !r.isDoctor:
		// A daemon runs, but does not respond. `headgate doctor` has already reported that as a failure. `headgate check` only warns, because a
		// failed check would block the restart that fixes the daemon.
		r.addCondition(Warn, r.conditions[0]) // Without a response from the daemon, DaemonUnresponsive is the only condition.
	}
}

func (r *checker) compareWithDaemon(ctx context.Context, status admin.Status) {
	if status.Version != r.Version {
		r.warn("the running daemon (PID %d) is version %s, this binary is %s", status.PID, status.Version, r.Version).fix(fixByRestart)
	} else {
		r.ok("a daemon of this version runs (PID %d)", status.PID)
	}
	daemonReadsCluster := status.Source.Kind == "cluster"
	configNamesCluster := r.Config.Kubeconfig != ""
	if daemonReadsCluster != configNamesCluster {
		r.warn("the running daemon reads %s %s, but the configuration names another source", status.Source.Kind, status.Source.Detail).
			fix(fixByRestart)
	}
	r.checkPendingChanges(ctx, status)
}

// The configuration file holds no secrets, so the fix makes it readable for all users.
func (r *checker) checkConfigReadable() {
	for _, name := range []string{account.Daemon, account.Proxy} {
		user, ok := account.Find(r.Host.Root, name)
		if !ok || !errors.Is(accessAs(user, r.ConfigFile, unix.R_OK), unix.EACCES) {
			continue
		}
		blocked := blockingPath(user, r.ConfigFile)
		fix := "chmod o+x "
		if info, err := os.Stat(blocked); err == nil && !info.IsDir() {
			fix = "chmod 0644 "
		} else if file, _ := filepath.Abs(r.ConfigFile); !strings.HasPrefix(file, filepath.Dir(config.DefaultFile)+"/") {
			// The file is probably a draft, and a folder such as /root must stay private.
			r.warn("the services cannot read the configuration where it is, because they have no access to %s", blocked).
				fix("to use it, run: install -m 0644 " + shell.Quote(r.ConfigFile) + " " + config.DefaultFile)
			return
		}
		r.fail("the service user %s cannot read the configuration, because it has no access to %s", name, blocked).
			fix(fix + shell.Quote(blocked))
	}
}

// checkPendingChanges asks the daemon which keys have changed since it read its file. Only the daemon can tell, because its flags and
// environment variables can override keys.
func (r *checker) checkPendingChanges(ctx context.Context, status admin.Status) {
	var pending admin.Reconfiguration
	// A GET of /reload only previews the changes. It can take long, because it may wait for a reload, run `nginx -t` and build the routes.
	err := admin.Call(ctx, r.Config.RuntimeDir, admin.Request{Path: "/reload", Timeout: time.Minute}, &pending)
	switch {
	case errors.Is(err, admin.ErrRefused):
		r.warn("the running daemon (PID %d) cannot read its configuration again: %v", status.PID, err).fix(fixByRestart)
		return
	case err != nil:
		r.warn("cannot check whether the running daemon (PID %d) has loaded this configuration: %v", status.PID, err).fix(fixByRestart)
		return
	}
	checkedFile, err := filepath.Abs(r.ConfigFile)
	daemonReadsOtherFile := err == nil && pending.File != "" && pending.File != checkedFile
	if daemonReadsOtherFile {
		r.warn("the running daemon (PID %d) reads %s, not %s", status.PID, pending.File, checkedFile).
			fix("headgate check --config " + shell.Quote(pending.File))
	}
	if len(pending.Reload) > 0 {
		r.warn("keys were changed since the running daemon (PID %d) read them: %s", status.PID, strings.Join(pending.Reload, ", ")).
			fix(fixByReload)
	}
	if len(pending.MissingPolicies) > 0 {
		r.warn("a reload would be refused, and a restart would close routes: %d, such as %s", pending.ClosedCount, pending.Closed[0]).
			fix(pending.MissingPolicyAdvice())
	} else if len(pending.Closed) > 0 {
		r.warn("a reload would close routes: %d, such as %s", pending.ClosedCount, pending.Closed[0]).fix("headgate reload --dry-run")
	}
	for _, why := range pending.Refused {
		r.warn("nginx directives are refused: %s", admin.OneLine(why)).fix("correct or remove the file, then " + fixByReload)
	}
	if len(pending.Restart) > 0 {
		r.warn("keys were changed that need a restart of the running daemon (PID %d): %s", status.PID, strings.Join(pending.Restart, ", ")).
			fix(fixByRestart)
	}
	if len(pending.RestartVIP) > 0 {
		r.warn("keys were changed that may need a restart of the VIP process: %s", strings.Join(pending.RestartVIP, ", ")).
			fix(fixByVIPRestart)
	}
}

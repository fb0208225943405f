package reconcile

import (
	"maps"
	"slices"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/plan"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/sync/nginx/luapush"
)

// Status is an immutable snapshot of the control loop's state.
type Status struct {
	// Synced is true once all objects have been read from the source, and the first build waits for nothing.
	Synced bool
	// WaitsFor names the objects and kinds that the first build waits for.
	WaitsFor []string
	// Ready is true if nginx has the result of the last pass.
	// It can be true while some virtual hosts still wait for a test of whether nginx accepts their new settings.
	Ready bool
	// LastKnownGood is true while nginx serves the state stored on disk, because the source has not been read completely yet.
	LastKnownGood bool
	// Desired is the newest revision that the loop has created. Applied is the newest revision that nginx has committed.
	Desired, Applied uint64
	// Result is the result of the last build, or nil before the first build.
	Result  *compose.Result
	Objects *snapshot.Snapshot
	// Pushed is the state that the proxy committed last.
	Pushed luastate.State
	// Opened lists the listeners that Gateways have added. It is stored on disk, so it is known before the first build.
	Opened   []model.Listener
	Problems []problem.Problem

	// Proxy is nginx's last status report. ProxyErr is set if nginx currently does not respond.
	Proxy    luapush.State
	ProxyErr error
	// LogErr is set if pushes cannot be written to the state log on disk.
	LogErr error
	// OtherDaemon identifies a second daemon that pushes to the same nginx, or is empty.
	OtherDaemon string
	// TooLarge names the objects that are too large to push. nginx keeps their previous versions.
	TooLarge []string

	Err      error
	LastPass time.Time
	// LastReload is the most recent reload of nginx, or the zero value if there was none.
	LastReload Reload

	// These counters start at zero with the daemon. Failures counts failed passes. Reloads counts reloads by reason, so a reload with two
	// reasons counts twice there, but only once in ReloadCount.
	Passes, Pushes, Failures, ReloadCount uint64
	Reloads                               map[plan.Reason]uint64
}

// Reload is one reload of nginx, or its start.
type Reload struct {
	Time    time.Time
	Reasons []plan.Reason
	Took    time.Duration
	Err     error
}

// Status may be called from any goroutine.
func (l *Loop) Status() Status { return *l.status.Load() }

func (l *Loop) publish() {
	// The loop updates l.nextStatus as it works. Copy it, and fill in the remaining fields.
	s := l.nextStatus
	s.Applied = l.proxy.applied.Revision
	s.Pushed = l.proxy.applied.State
	s.Desired = max(l.proxy.revision, l.proxy.applied.Revision)
	s.LogErr = l.cfg.StateLog.Condition()
	s.OtherDaemon = l.daemonConflict.otherDaemon
	s.LastKnownGood = !s.Synced && s.ProxyErr == nil && s.Proxy.Revision > 0
	s.Result = l.lastBuild
	s.Opened = l.conf.stored.Opened
	if l.lastBuild != nil {
		s.Problems = l.lastBuild.Problems
	}
	s.Reloads = maps.Clone(l.nextStatus.Reloads)
	s.TooLarge = slices.Clone(l.nextStatus.TooLarge)
	l.status.Store(&s)
}

package vipd

import (
	"context"
	"sync"
	"time"

	"headgate/api/admin"
	"headgate/internal/tick"
	"headgate/vip/grade"
	"headgate/vip/served"
	"headgate/vip/speaker"
)

const (
	// daemonGrace is how long the daemon may be unreachable, for example during a restart, before the host's routes count as outdated.
	daemonGrace = 8 * time.Second
	// restartGrace is how long a restarted daemon may need for its first sync, in which it reads the cluster and updates nginx. The host
	// keeps its previous grade meanwhile.
	restartGrace = time.Minute
	// quickRetry is the time between two attempts to reach the daemon during daemonGrace, and slowRetry the time afterwards.
	quickRetry = 100 * time.Millisecond
	slowRetry  = time.Second
)

// grader long-polls the daemon for this host's grade.
type grader struct {
	// await returns the daemon's report as soon as it differs from the report that the caller already has (known), or else after a timeout.
	await         func(ctx context.Context, known admin.GradeReport) (admin.GradeReport, error)
	sendToSpeaker func(ctx context.Context, r admin.GradeReport)

	mu           sync.Mutex        // guards the fields below, and serializes the calls of sendToSpeaker
	report       admin.GradeReport // the report that is currently in effect
	networkFault string            // why most Kubernetes nodes are unreachable, or ""
}

func initialGrade() grade.Assessment { return grade.Healthy().With(grade.NoDaemon, "") }

func (p *Process) newGrader() *grader {
	return &grader{
		report: admin.GradeReport{Assessment: initialGrade()},
		await: func(ctx context.Context, known admin.GradeReport) (admin.GradeReport, error) {
			return admin.AwaitGrade(ctx, p.config.RuntimeDir, known)
		},
		sendToSpeaker: func(ctx context.Context, r admin.GradeReport) {
			// SetGrade fails only while the process stops.
			_ = p.speaker.SetGrade(ctx, speaker.GradeUpdate{Assessment: r.Assessment, Preparing: r.Preparing, LoadedConfig: r.Serves})
		},
	}
}

// setNetwork records why most Kubernetes nodes are unreachable, or clears that fault with "". The daemon sends this fault separately from
// its reports, together with the IP routes to pods.
func (g *grader) setNetwork(ctx context.Context, why string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.networkFault = why
	g.publish(ctx)
}

func (g *grader) setReport(ctx context.Context, r admin.GradeReport) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !r.Equal(g.report) {
		g.report = r
		g.publish(ctx)
	}
}

// The caller must hold g.mu.
func (g *grader) publish(ctx context.Context) {
	r := g.report
	if g.networkFault != "" {
		r.Assessment = r.Assessment.With(grade.NodesUnreachable, g.networkFault)
	}
	g.sendToSpeaker(ctx, r)
}

func (g *grader) run(ctx context.Context) error {
	var history daemonHistory
	history.absentSince = time.Now() // The daemon counts as absent until it first responds.
	for ctx.Err() == nil {
		requestedAt := time.Now()
		// The daemon holds the request until its report differs from known. After an outage, pass an empty report, so that it responds at once.
		known := history.last
		if !history.absentSince.IsZero() {
			known = admin.GradeReport{}
		}
		report, err := g.await(ctx, known)
		now := time.Now()
		var pause time.Duration
		switch {
		case ctx.Err() != nil:
		case err == nil:
			g.setReport(ctx, history.recordResponse(now, report))
			// Avoid a busy loop if the daemon returns without waiting, as it does while it stops.
			if report.Equal(known) && now.Sub(requestedAt) < slowRetry {
				pause = slowRetry
			}
		default:
			graceIsOver := history.recordFailure(requestedAt, now)
			if !graceIsOver {
				pause = quickRetry
				break
			}
			pause = slowRetry
			daemonHasReported := history.last.Assessment.Grade != ""
			if daemonHasReported {
				lost := admin.GradeReport{Assessment: history.last.Assessment.With(grade.DaemonLost, ""), Serves: history.last.Serves}
				g.setReport(ctx, withRoutesAtRest(lost))
			}
		}
		if pause > 0 {
			select {
			case <-ctx.Done():
			case <-tick.After(pause):
			}
		}
	}
	return nil
}

// A report that is reused must not keep telling the other hosts that the routes have just changed.
func withRoutesAtRest(r admin.GradeReport) admin.GradeReport {
	r.Serves.Flags &^= served.Changing
	return r
}

// daemonHistory smooths over a restart of the daemon, so that it does not lower the grade and move the virtual IPs.
type daemonHistory struct {
	last             admin.GradeReport // the daemon's latest report; empty if it has never responded
	lastSyncedReport admin.GradeReport // the last report of a daemon that had completed a sync
	syncedAt         time.Time         // when that report arrived; zero if it must no longer be used
	absentSince      time.Time         // zero while the daemon responds
}

// recordResponse records the daemon's report, and returns the report to use, which is normally the same one.
//
// The exception is a restarted daemon. It reports a low grade until its first sync, although nginx still serves the routes from before the
// restart. That would move the VIPs for nothing. So the last report from before the restart is used instead, for up to restartGrace, unless
// the daemon says that it cannot read the cluster.
func (h *daemonHistory) recordResponse(now time.Time, r admin.GradeReport) admin.GradeReport {
	h.last = r
	h.absentSince = time.Time{}
	if !r.Assessment.Has(grade.Starting) {
		h.lastSyncedReport = r
		h.syncedAt = now
		return r
	}
	canReadCluster := !r.Assessment.Has(grade.SourceUnreadable)
	hasRecentSyncedReport := !h.syncedAt.IsZero() && now.Sub(h.syncedAt) < restartGrace
	if canReadCluster && hasRecentSyncedReport {
		return withRoutesAtRest(h.lastSyncedReport)
	}
	return r
}

func (h *daemonHistory) recordFailure(requestedAt, now time.Time) bool {
	if h.absentSince.IsZero() {
		h.absentSince = now
		// A working daemon responds within GradeWait. If the request took far longer, the daemon hung, so count from the request's start.
		if now.Sub(requestedAt) > 2*admin.GradeWait {
			h.absentSince = requestedAt
		}
	}
	if now.Sub(h.absentSince) < daemonGrace {
		return false
	}
	h.syncedAt = time.Time{} // This is more than a restart, so do not fall back to the last synced report later.
	return true
}

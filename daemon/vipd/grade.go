package vipd

import (
	"context"
	"sync"
	"time"

	"headgate/api/admin"
	"headgate/internal/tick"
	"headgate/vip/grade"
	servedstate "headgate/vip/served"
	"headgate/vip/speaker"
)

const (
	// daemonGrace is how long the daemon may be absent, as during a restart, before the host counts as stale.
	daemonGrace = 8 * time.Second
	// restartGrace is how long a restarted daemon may need for its first sync. The host keeps its previous grade meanwhile.
	restartGrace = time.Minute
	// quickRetry is the time between two attempts to reach the daemon during daemonGrace, and slowRetry the time afterwards.
	quickRetry = 100 * time.Millisecond
	slowRetry  = time.Second
)

// grader follows the daemon's reports, and gives the speaker the health grade of this host.
type grader struct {
	await func(ctx context.Context, known admin.GradeReport) (admin.GradeReport, error)
	set   func(ctx context.Context, r admin.GradeReport)

	mu      sync.Mutex        // guards the rest, and orders the calls of set
	report  admin.GradeReport // what counts of the daemon's reports
	network string            // why most nodes cannot be reached; see setNetwork
}

// firstGrade is that of a host whose daemon has not answered yet.
func firstGrade() grade.Assessment { return grade.Healthy().With(grade.NoDaemon, "") }

func (p *Process) newGrader() *grader {
	return &grader{
		report: admin.GradeReport{Assessment: firstGrade()},
		await: func(ctx context.Context, known admin.GradeReport) (admin.GradeReport, error) {
			return admin.AwaitGrade(ctx, p.config.RuntimeDir, known)
		},
		set: func(ctx context.Context, r admin.GradeReport) {
			_ = p.speaker.SetFitness(ctx, speaker.Fitness(r)) // it fails only while the process stops
		},
	}
}

// setNetwork takes the one fact that the daemon also sends with the routes to pods. Daemons of older releases send no other.
func (g *grader) setNetwork(ctx context.Context, why string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.network = why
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

func (g *grader) publish(ctx context.Context) {
	r := g.report
	if g.network != "" {
		r.Assessment = r.Assessment.With(grade.Network, g.network)
	}
	g.set(ctx, r)
}

// run asks the daemon again and again, until ctx ends.
func (g *grader) run(ctx context.Context) error {
	var history daemonHistory
	history.absentSince = time.Now()
	for ctx.Err() == nil {
		asked := time.Now()
		known := history.last
		if !history.absentSince.IsZero() {
			known = admin.GradeReport{} // so that a daemon that is back responds at once
		}
		report, err := g.await(ctx, known)
		now := time.Now()
		var pause time.Duration
		switch {
		case ctx.Err() != nil:
		case err == nil:
			g.setReport(ctx, history.answered(now, report))
			if report.Equal(known) && now.Sub(asked) < slowRetry { // the daemon is stopping, or of an older release
				pause = slowRetry
			}
		case history.failed(asked, now):
			pause = slowRetry
			if history.last.Assessment.Grade != "" {
				lost := admin.GradeReport{Assessment: history.last.Assessment.With(grade.DaemonLost, ""), Serves: history.last.Serves}
				lost.Serves.Flags &^= servedstate.Changing // the proxy keeps serving that state
				g.setReport(ctx, lost)
			}
		default:
			pause = quickRetry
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

// daemonHistory hides a restart of the daemon from the speaker.
type daemonHistory struct {
	last        admin.GradeReport // empty if the daemon has never answered
	synced      admin.GradeReport // the last report of a daemon that had completed a sync
	syncedAt    time.Time         // zero if that report no longer counts
	absentSince time.Time         // zero while the daemon answers
}

// answered returns the report that counts.
func (h *daemonHistory) answered(now time.Time, r admin.GradeReport) admin.GradeReport {
	h.last = r
	h.absentSince = time.Time{}
	switch {
	case !r.Assessment.Has(grade.Starting):
		h.synced = r
		h.syncedAt = now
	case !r.Assessment.Has(grade.Source) && !h.syncedAt.IsZero() && now.Sub(h.syncedAt) < restartGrace:
		kept := h.synced
		kept.Serves.Flags &^= servedstate.Changing
		return kept
	}
	return r
}

// failed notes a request without a response, and reports whether the daemon has been absent for too long.
func (h *daemonHistory) failed(asked, now time.Time) bool {
	if h.absentSince.IsZero() {
		h.absentSince = now
		if now.Sub(asked) > 2*admin.GradeWait { // it hangs
			h.absentSince = asked
		}
	}
	if now.Sub(h.absentSince) < daemonGrace {
		return false
	}
	h.syncedAt = time.Time{}
	return true
}

package daemon

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"time"

	"headgate/api/admin"
	"headgate/internal/socket"
	"headgate/internal/tick"
	"headgate/internal/wakeup"
	"headgate/sync/reconcile"
	"headgate/vip/grade"
	"headgate/vip/served"
)

const (
	// gradeInterval is how often the whole status is graded while the VIP process waits for a change.
	gradeInterval = 2 * time.Second
	// glanceInterval is how often the facts are read that are both urgent and cheap. busyGlanceInterval replaces it while the host is
	// about to be ready for more addresses.
	glanceInterval     = 500 * time.Millisecond
	busyGlanceInterval = 100 * time.Millisecond
)

// grading is the state behind the daemon's reports to the VIP process.
type grading struct {
	faulty  chan struct{} // capacity 1: an assessment has found a fault
	stopped chan struct{} // closed when the admin socket stops
}

func newGrading() grading {
	return grading{faulty: make(chan struct{}, 1), stopped: make(chan struct{})}
}

// assess grades the host by what the daemon knows. The state of the proxy is left out, because the VIP process checks it much more often.
func assess(s admin.Status, loop reconcile.Status) grade.Assessment {
	if loop.LastPass.IsZero() {
		return s.Assess().With(grade.Starting, "")
	}
	return s.Assess()
}

// shownGrade is the grade in the status. That of the VIP process wins, because it moves the addresses, and the other hosts show it.
func (rp *reporter) shownGrade(s admin.Status, ofVIPProcess grade.Assessment) grade.Assessment {
	if ofVIPProcess.Grade != "" {
		return ofVIPProcess
	}
	a := s.Grade
	if !s.Proxy.Reachable {
		a = a.With(grade.Proxy, "")
	}
	if p := s.VIPProcess; p != nil && p.Error != "" && rp.env.inForce.Load().config.SharesAddresses() {
		a = a.With(grade.Unheard, "its VIP process does not answer")
	}
	return a
}

// glance holds the facts whose change causes a new assessment at once.
type glance struct {
	sourceFails, starting, openingPorts bool
	finding                             served.Finding
}

func (rp *reporter) glance(loop reconcile.Status, finding served.Finding) glance {
	return glance{
		sourceFails: rp.inputs.source.health().Error != "", starting: loop.LastPass.IsZero(),
		openingPorts: rp.plane.openingPorts(loop), finding: finding,
	}
}

// serveGrade answers admin.AwaitGrade.
func (rp *reporter) serveGrade(w http.ResponseWriter, r *http.Request) {
	var known admin.GradeReport
	if err := json.NewDecoder(io.LimitReader(r.Body, admin.MaxGradeBytes)).Decode(&known); err != nil {
		http.Error(w, "the body is not a valid grade: "+err.Error(), http.StatusBadRequest)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), admin.GradeWait)
	defer cancel()
	socket.WriteJSON(w, http.StatusOK, rp.awaitGrade(ctx, known))
}

// awaitGrade returns the report once it differs from known, or when ctx ends or the daemon stops.
func (rp *reporter) awaitGrade(ctx context.Context, known admin.GradeReport) (report admin.GradeReport) {
	var last glance
	var due time.Time
	for waited := false; ; waited = true {
		loop := rp.syncer.loop.Status()
		serves, finding := rp.components.servedSummary()
		if now := rp.glance(loop, finding); now != last || !time.Now().Before(due) {
			last = now
			due = time.Now().Add(gradeInterval - busyGlanceInterval) // so that a tick that is a little early counts
			s := rp.healthAt(loop)
			if s.Grade.IsFault() {
				wakeup.Send(rp.grading.faulty)
			}
			report = admin.GradeReport{Assessment: s.Grade, Preparing: now.openingPorts || s.Group.LacksUnknown}
			if s.Group.LacksUnknown && time.Since(s.Started) < time.Minute { // a partner is probably about to answer
				due = time.Time{}
			}
		}
		// In a busy cluster the summary changes all the time. It waits for one interval, so that it cannot keep both processes busy.
		report.Serves = known.Serves
		if waited || !report.Equal(known) {
			report.Serves = serves
		}
		if !report.Equal(known) {
			return report
		}
		interval := glanceInterval
		if !last.sourceFails && (last.starting || last.openingPorts) {
			interval = busyGlanceInterval
		}
		select {
		case <-ctx.Done():
			return report
		case <-rp.grading.stopped:
			return report
		case <-rp.plane.listenersChanged:
		case <-tick.After(interval):
		}
	}
}

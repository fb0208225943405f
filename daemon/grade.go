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

// This file reports the host's "grade", its health level. The VIP process, which manages the virtual IPs (VIPs), long-polls the daemon
// for the grade. It moves VIPs away from a host whose grade is worse than that of another host.
//
// An Assessment is a grade with its reasons. With(fact, detail) adds a reason, such as grade.Starting, and lowers the grade to match.
// The detail may be empty. The reporter is the part of the daemon that collects the status of all other parts.

const (
	// gradeInterval is how often the host's health is fully assessed while the VIP process waits for a change.
	gradeInterval = 2 * time.Second
	// sampleInterval is how often the healthSample is read. fastSampleInterval replaces it while the host is starting or opening ports,
	// because it will then soon be ready for more addresses.
	sampleInterval     = 500 * time.Millisecond
	fastSampleInterval = 100 * time.Millisecond
)

// grading holds the channels through which awaitGrade communicates with the rest of the daemon.
type grading struct {
	faulty  chan struct{} // signals a fault of this host, so that its idle connections are closed once its VIPs have moved; capacity 1
	stopped chan struct{} // closed when the admin socket stops
}

func newGrading() grading {
	return grading{faulty: make(chan struct{}, 1), stopped: make(chan struct{})}
}

// assessGrade computes the grade from the daemon's status.
// It ignores nginx, because the VIP process checks nginx itself, and much more often.
func assessGrade(s admin.Status, loop reconcile.Status) grade.Assessment {
	if loop.LastPass.IsZero() { // The reconcile loop has not completed a pass yet.
		return s.Assess().With(grade.Starting, "")
	}
	return s.Assess()
}

// displayedGrade returns the grade for `headgate status`. It prefers the VIP process's assessment, because that is what moves the VIPs
// and what the other hosts display.
func (rp *reporter) displayedGrade(s admin.Status, ofVIPProcess grade.Assessment) grade.Assessment {
	if ofVIPProcess.Grade != "" {
		return ofVIPProcess
	}
	// Without that assessment, take the daemon's own, and lower it for the processes that do not respond.
	assessment := s.Grade
	if !s.Proxy.Reachable {
		assessment = assessment.With(grade.ProxyDown, "")
	}
	vipProcessFails := s.VIPProcess != nil && s.VIPProcess.Error != ""
	if vipProcessFails && rp.env.active.Load().config.UsesVIPs() { // That matters only if this host can have VIPs.
		assessment = assessment.With(grade.NoHeartbeats, "its VIP process does not answer")
	}
	return assessment
}

// healthSample holds the facts that are urgent and cheap to read. Any change to them triggers a full assessment immediately.
type healthSample struct {
	sourceFails     bool           // the source of the Kubernetes objects, such as the API server, reports an error
	starting        bool           // the reconcile loop has not completed a pass yet
	openingPorts    bool           // nginx is being reloaded with new listeners
	groupComparison served.Finding // result of comparing this host's routes with other hosts
}

func (rp *reporter) sampleHealth(loop reconcile.Status, finding served.Finding) healthSample {
	return healthSample{
		sourceFails: rp.inputs.source.health().Error != "", starting: loop.LastPass.IsZero(),
		openingPorts: rp.plane.openingPorts(loop), groupComparison: finding,
	}
}

// serveGrade handles the long-poll request of admin.AwaitGrade. The body is the report that the caller already has.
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
	var lastSample healthSample
	var nextAssessment time.Time
	for hasWaitedOnce := false; ; hasWaitedOnce = true {
		loop := rp.syncer.loop.Status()
		// The hosts exchange summaries of the objects that they serve. finding says how this host compares with the others.
		servedSummary, finding := rp.components.servedSummary()
		sample := rp.sampleHealth(loop, finding)
		assessmentIsDue := time.Since(nextAssessment) >= 0
		if sample != lastSample || assessmentIsDue {
			lastSample = sample
			// The next full assessment is due in gradeInterval. Make it due a little earlier, so that a tick that comes slightly early still counts.
			nextAssessment = time.Now().Add(gradeInterval - fastSampleInterval)
			s := rp.statusWithoutCertificates(loop)
			if s.Grade.IsFault() {
				wakeup.Send(rp.grading.faulty)
			}
			// Preparing means that the host keeps its VIPs, but takes none from an equally healthy host. That applies while it opens ports, and
			// while it does not know yet whether it lacks files that other hosts have, such as plugins (MissingFilesUnknown).
			report = admin.GradeReport{Assessment: s.Grade, Preparing: sample.openingPorts || s.Group.MissingFilesUnknown}
			// A daemon that has just started will probably learn about those files soon, so assess again at the next tick.
			if s.Group.MissingFilesUnknown && time.Since(s.Started) < time.Minute {
				nextAssessment = time.Time{}
			}
		}
		// report.Serves summarizes the served objects, and changes constantly in a busy cluster. If each new summary ended the long poll at once,
		// the daemon and the VIP process would spin. So first compare the report without the new summary. Add that summary only if something else
		// has changed too, or if this call has already waited once.
		report.Serves = known.Serves
		changedBesidesSummary := !report.Equal(known)
		if hasWaitedOnce || changedBesidesSummary {
			report.Serves = servedSummary
		}
		if !report.Equal(known) {
			return report
		}
		interval := sampleInterval
		// Sample faster while the host is about to become ready. If its source fails, the start can take arbitrarily long, so keep the normal
		// interval then.
		readySoon := lastSample.starting || lastSample.openingPorts
		if readySoon && !lastSample.sourceFails {
			interval = fastSampleInterval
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

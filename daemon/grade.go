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
	// gradeInterval is how often the host's health is fully assessed while the VIP process waits for a change.
	gradeInterval = 2 * time.Second
	// sampleInterval is how often the healthSample is read. fastSampleInterval replaces it while the host is starting or opening ports,
	// because it will then soon be ready for more addresses.
	sampleInterval     = 500 * time.Millisecond
	fastSampleInterval = 100 * time.Millisecond
)

type grading struct {
	// faulty signals that this host has a fault. Its receiver closes the idle client connections once the VIPs have moved. Capacity 1.
	faulty  chan struct{}
	stopped chan struct{} // closed when the admin socket stops
}

func newGrading() grading {
	return grading{faulty: make(chan struct{}, 1), stopped: make(chan struct{})}
}

// assessGrade ignores nginx, because the VIP process checks nginx itself, and much more often.
func assessGrade(s admin.Status, loop reconcile.Status) grade.Assessment {
	if loop.LastPass.IsZero() {
		return s.Assess().With(grade.Starting, s.Source.DescribeWait())
	}
	return s.Assess()
}

// displayedGrade prefers the VIP process's assessment, because that is what moves the VIPs and what the other hosts display.
func (rp *reporter) displayedGrade(s admin.Status, vipAssessment grade.Assessment) grade.Assessment {
	if vipAssessment.Grade != "" {
		return vipAssessment
	}
	assessment := s.Grade
	if !s.Proxy.Reachable {
		assessment = assessment.With(grade.ProxyDown, "")
	}
	vipProcessFails := s.VIPProcess != nil && s.VIPProcess.Error != ""
	if vipProcessFails && rp.env.active.Load().config.NeedsSpeaker() { // That matters only with VIPs or in a group.
		assessment = assessment.With(grade.NoHeartbeats, "its VIP process does not answer")
	}
	return assessment
}

// healthSample holds the facts that are urgent and cheap to read. Any change to them triggers a full assessment immediately.
type healthSample struct {
	sourceFails     bool
	starting        bool // the reconcile loop has not completed a pass yet
	openingPorts    bool // nginx is being reloaded with new listeners
	groupComparison served.Finding
}

func (rp *reporter) sampleHealth(loop reconcile.Status, finding served.Finding) healthSample {
	return healthSample{
		sourceFails: rp.inputs.source.health().Error != "", starting: loop.LastPass.IsZero(),
		openingPorts: rp.plane.openingPorts(loop), groupComparison: finding,
	}
}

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

func (rp *reporter) awaitGrade(ctx context.Context, known admin.GradeReport) (report admin.GradeReport) {
	var lastSample healthSample
	var nextAssessment time.Time // the zero time means that an assessment is due at once
	for hasWaitedOnce := false; ; hasWaitedOnce = true {
		loopStatus := rp.syncer.loop.Status()
		servedSummary, finding := rp.components.servedSummary()
		sample := rp.sampleHealth(loopStatus, finding)
		assessmentIsDue := time.Since(nextAssessment) >= 0
		if sample != lastSample || assessmentIsDue {
			lastSample = sample
			// The assessment is due a little early, so that a tick that comes slightly early still counts.
			nextAssessment = time.Now().Add(gradeInterval - fastSampleInterval)
			status := rp.statusWithoutCertificates(loopStatus)
			if status.Grade.IsFault() {
				wakeup.Send(rp.grading.faulty)
			}
			// A host may lack files that the other hosts have, such as plugins. It should take no VIP until it has compared its files with theirs.
			awaitsFileComparison := status.Group.MissingFilesUnknown
			report = admin.GradeReport{Assessment: status.Grade, Preparing: sample.openingPorts || awaitsFileComparison}
			// Right after the daemon's start, that comparison is probably about to finish, so assess again at the next tick.
			if awaitsFileComparison && time.Since(status.Started) < time.Minute {
				nextAssessment = time.Time{}
			}
		}
		// In a busy cluster, the summary changes constantly. If each new summary ended the long poll at once, the daemon and the VIP process
		// would spin. So a new summary alone ends the poll only after this call has waited once.
		report.Serves = known.Serves // leaves the summary out of the next comparison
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

package admin

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"

	"headgate/internal/metric"
	"headgate/internal/socket"
	"headgate/vip/grade"
	"headgate/vip/served"
)

// Assess computes the host's health grade. Only faults of the host itself lower the grade. Invalid Kubernetes objects, failing pods and
// overload do not, because another host would have the same trouble after a failover.
func (s Status) Assess() grade.Assessment {
	assessment := grade.Healthy()
	for _, c := range s.AllConditions() {
		if c.GradeFact != "" {
			assessment = assessment.With(grade.Fact(c.GradeFact), OneLine(c.GradeDetail))
		}
	}
	return assessment
}

// Failing reports whether reading the cluster or the manifests currently fails. It becomes true with the first failed request, whereas
// s.Healthy becomes false only seconds later. Even so, a brief failure causes no failover, because the VIP process waits before it acts.
func (s Source) Failing() bool {
	// A source that has fallen back to its previous kubeconfig reports an error about the new one, but still reads the cluster.
	if s.PreviousKubeconfig {
		return false
	}
	failedAfterSync := s.Synced && !s.Healthy
	return s.Error != "" || failedAfterSync
}

// overloaded reports whether traffic is using up a resource, such as connections. That can keep the proxy from accepting updates.
func (s Status) overloaded() bool {
	return slices.ContainsFunc(s.Resources, func(r Resource) bool {
		return r.Kind != "disk" && r.Kind != ResourceMemory && r.State != ResourceOK
	})
}

// Temporary files of requests do not count, or any client could lower the host's grade by uploading.
func (s Status) fullDisk() (disk Resource, full bool) {
	const fullPercent = 95
	var temporaryBytes int64
	for _, r := range s.Resources {
		switch {
		case r.Kind == "disk" && r.Name == "stateDir":
			disk = r
		case r.Kind == "body-space": // the disk space that buffered request bodies use
			temporaryBytes = r.Used
		}
	}
	permanentBytes := disk.Used - temporaryBytes
	full = disk.Limit > 0 && 100*permanentBytes >= fullPercent*disk.Limit
	return disk, full
}

// GradePath is the daemon's long-polling endpoint for the grade. The VIP process posts the last GradeReport that it received.
// The daemon responds as soon as its current report differs, or after GradeWait.
const GradePath = "/v1/grade"

const (
	// GradeWait is the longest time for which the daemon delays its response.
	GradeWait = 5 * time.Second
	// gradeTimeout is generous, because a daemon on a busy machine must not count as lost.
	gradeTimeout = 20 * time.Second
	// MaxGradeBytes bounds an encoded GradeReport.
	MaxGradeBytes = 64 << 10
)

// GradeReport is what the daemon tells the VIP process about the health of the host.
type GradeReport struct {
	Assessment grade.Assessment `json:"assessment"`
	// Preparing is true while the host is not ready for VIPs yet: the proxy is being reloaded with new listeners, or a new host has not
	// yet learned which files, such as plugins, the other hosts have.
	Preparing bool `json:"preparing,omitempty"`
	// Serves summarizes the state in the proxy, so that hosts can compare their states. It is empty if the host is not in a group.
	Serves served.Summary `json:"serves,omitzero"`
}

func (r GradeReport) Equal(other GradeReport) bool {
	return r.Preparing == other.Preparing && r.Serves == other.Serves && r.Assessment.Equal(other.Assessment)
}

// AwaitGrade returns the daemon's report as soon as it differs from known, or after GradeWait.
func AwaitGrade(ctx context.Context, runtimeDir string, known GradeReport) (GradeReport, error) {
	var report GradeReport
	body, err := json.Marshal(known)
	if err != nil {
		return report, fmt.Errorf("encode the grade: %w", err)
	}
	request := socket.Request{Method: http.MethodPost, Path: GradePath, Body: body}
	report, err = socket.CallJSON[GradeReport](ctx, Daemon(runtimeDir, gradeTimeout, MaxGradeBytes), request)
	if err != nil {
		return report, fmt.Errorf("ask the daemon for the grade: %w", err)
	}
	return report, nil
}

func gradeMetrics() metric.Table[Status] {
	byGrade := func(s Status, emit metric.Emit) {
		for _, g := range grade.All() {
			emit(metric.Bool(s.Grade.Grade == g), string(g))
		}
	}
	byFact := func(s Status, emit metric.Emit) {
		for _, fact := range grade.Facts() {
			emit(metric.Bool(s.Grade.Has(fact)), string(fact))
		}
	}
	return metric.Table[Status]{
		metric.GaugeVec("headgate_host_grade",
			"1 for the health grade that this host has: current, impaired, stale or down.",
			[]string{"grade"}, byGrade),
		metric.GaugeVec("headgate_host_grade_reason",
			"1 for each fault that currently lowers the health grade of this host.",
			[]string{"fact"}, byFact),
	}
}

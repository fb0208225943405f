package viplab

import (
	"encoding/json"
	"net"
	"net/http"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"headgate/api/admin"
	"headgate/internal/socket"
	"headgate/test/kit/netns"
	"headgate/vip/grade"
)

// ReportGrade stands in for the daemon, without which a host counts as stale. Without facts, the grade is current. If the VIP process
// runs, ReportGrade waits until it has that grade.
func (h *Host) ReportGrade(t testing.TB, facts ...grade.Fact) {
	t.Helper()
	report := admin.GradeReport{Assessment: grade.Healthy()}
	for _, fact := range facts {
		report.Assessment = report.Assessment.With(fact, "")
	}
	if h.gradeReport.Swap(&report) == nil {
		serveGrade(t, admin.SocketPath(filepath.Join(h.dir, "run")), &h.gradeReport)
	}
	if h.Running() {
		netns.Eventually(t, WaitTimeout, h.Name+" has its grade", func() bool { return h.Status(t).Grade.Equal(report.Assessment) })
	}
}

func serveGrade(t testing.TB, path string, current *atomic.Pointer[admin.GradeReport]) {
	t.Helper()
	listener, err := new(net.ListenConfig).Listen(t.Context(), "unix", path)
	if err != nil {
		t.Fatal(err)
	}
	routes := http.NewServeMux()
	routes.HandleFunc(admin.GradePath, func(w http.ResponseWriter, r *http.Request) {
		var known admin.GradeReport
		_ = json.NewDecoder(r.Body).Decode(&known) // An empty report gets an immediate response.
		for end := time.Now().Add(admin.GradeWait); current.Load().Equal(known) && time.Now().Before(end) && r.Context().Err() == nil; {
			sleepPollInterval()
		}
		socket.WriteJSON(w, http.StatusOK, current.Load())
	})
	server := &http.Server{Handler: routes}
	go func() { _ = server.Serve(listener) }() // ends with Close
	t.Cleanup(func() { _ = server.Close() })
}

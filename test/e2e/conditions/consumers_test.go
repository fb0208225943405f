// Package conditions tests how an edge host reports its conditions, which are named health problems such as DiskFull. All consumers of the
// conditions must agree: `headgate status`, `doctor`, `top`, the dashboard, the metrics, systemd and the health grade.
//
// The table in causes_test.go simulates each condition in-process. The tests in faults_test.go cause real faults on a running gateway.
package conditions

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"headgate/api/admin"
	"headgate/cmd/headgate/text"
	"headgate/config"
	"headgate/daemon/notify"
	"headgate/internal/health"
	"headgate/ops/doctor"
	"headgate/ops/overview"
	"headgate/sync/telemetry/traffic"
	"headgate/test/kit/product"
	"headgate/vip/grade"
)

func TestEveryConditionHasACause(t *testing.T) {
	for _, kind := range health.Catalog() {
		hasCause := slices.ContainsFunc(causes(), func(c cause) bool { return c.code == kind.Code })
		// A daemon cannot report that it hangs. TestDoctorFailsWhileAProcessHangs_Integration covers that condition.
		if !hasCause && kind.Code != health.DaemonUnresponsive {
			t.Errorf("add a cause of %s to causes_test.go", kind.Code)
		}
	}
}

func TestEveryConsumerShowsEveryCondition(t *testing.T) {
	if got := healthyHost().status().Normalized(); got.State != health.OK {
		t.Fatalf("the healthy host has the conditions %+v", got.Conditions)
	}
	for _, c := range causes() {
		t.Run(string(c.code), func(t *testing.T) {
			h := healthyHost()
			c.apply(h)
			runtimeDir := serveAdminSocket(t, h.status)
			// Read the status through the daemon's admin socket, as the commands do.
			received, err := admin.FetchStatus(t.Context(), runtimeDir)
			product.Must(t, err)
			conditions := received.AllConditions()
			if len(conditions) != 1 || conditions[0].Code != c.code {
				t.Fatalf("got the conditions %+v", conditions)
			}
			// Work out the host's overall state. It is Degraded if a command must fail, and otherwise NeedsAttention. HostDrained, which an
			// administrator causes on purpose, has a state of its own.
			want := expectation{Condition: conditions[0], effect: c.effect, state: health.NeedsAttention}
			if c.effect != noFailure {
				want.state = health.Degraded
			} else if c.code == health.HostDrained {
				want.state = health.Drained
			}
			want.checkStatusCommand(t, received)
			want.checkDoctorCommand(t, runtimeDir)
			want.checkDashboardAndTop(t, h)
			want.checkMetrics(t, h)
			want.checkSystemdStatus(t, h)
			want.checkGrade(t, h)
		})
	}
}

func serveAdminSocket(t *testing.T, status func() admin.Status) string {
	dir := product.PublicDir(t)
	socket, err := admin.Open(t.Context(), dir)
	product.Must(t, err)
	ended := make(chan error, 1)
	go func() { ended <- socket.Serve(t.Context(), admin.Handlers{Status: status}) }()
	t.Cleanup(func() {
		product.Must(t, <-ended)
		product.Must(t, socket.Close())
	})
	return dir
}

func mustContain(t *testing.T, output string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(output, part) {
			t.Errorf("the output lacks %q:\n%s", part, output)
		}
	}
}

// expectation describes the single condition that the host should report. Each method checks one consumer.
type expectation struct {
	health.Condition
	effect exitCodeEffect
	state  health.State
}

func (e expectation) checkStatusCommand(t *testing.T, s admin.Status) {
	var page strings.Builder
	product.Must(t, text.Status(&page, s))
	lines := strings.Split(page.String(), "\n")
	// The page begins with the host's state, then the condition's message, and then its code, severity and remedy.
	mustContain(t, lines[0], strings.ToUpper(string(e.state)))
	mustContain(t, lines[1], e.Message)
	mustContain(t, lines[2], string(e.Code), e.Severity.Label(), e.Remedy)
	isAboutAnotherHost := strings.HasSuffix(e.Remedy, "# on that host")
	if strings.Contains(page.String(), "headgate status") && !isAboutAnotherHost {
		t.Errorf("status advises itself:\n%s", &page)
	}
	fails := len(s.Degraded()) > 0 // `headgate status` exits with an error if this list of faults is not empty
	wantFailure := e.effect != noFailure
	if fails != wantFailure {
		t.Errorf("status fails: %t, want %t", fails, wantFailure)
	}
	if s.State != e.state {
		t.Errorf("the JSON of status has the state %q, want %q", s.State, e.state)
	}
}

func (e expectation) checkDoctorCommand(t *testing.T, runtimeDir string) {
	want := doctor.Warn
	if e.effect == statusAndDoctorFail {
		want = doctor.Fail
	}
	got := doctor.Conditions(t.Context(), doctor.Subject{Config: config.Config{RuntimeDir: runtimeDir}}).Lines
	if len(got) != 1 {
		t.Fatalf("doctor reports %+v, want one line", got)
	}
	line := got[0]
	if strings.Contains(line.Message+line.Fix, health.RunDoctor) {
		t.Errorf("doctor advises itself: %+v", line)
	}
	if line.Verdict != want {
		t.Errorf("doctor reports %+v, want the verdict %s", line, want)
	}
	if line.Code != e.Code || line.Message != e.Message || line.Fix == "" {
		t.Errorf("doctor reports %+v, want the condition's code and message, and a fix", line)
	}
}

func (e expectation) checkDashboardAndTop(t *testing.T, h *host) {
	dashboard := overview.Of(overview.Facts{
		Status: h.status(), Group: overview.Group{Status: h.vip}, Traffic: traffic.Traffic{Failing: h.failingRoutes},
	})
	want := overview.Attention{
		Code: e.Code, Severity: e.Severity, Topic: string(e.Topic), Subject: e.Subject, Sentence: e.Message, Remedy: e.Remedy,
		Cause: string(e.Code),
	}
	if !reflect.DeepEqual(dashboard.Attention, []overview.Attention{want}) || dashboard.Hosts[0].State != e.state {
		t.Errorf("the dashboard gets %+v and the state %q", dashboard.Attention, dashboard.Hosts[0].State)
	}
	var page strings.Builder
	product.Must(t, text.TopView{}.Top(&page, dashboard))
	mustContain(t, page.String(), e.Message, string(e.Code), e.Severity.Label(), e.Remedy, strings.ToUpper(string(e.state)))
}

func (e expectation) checkMetrics(t *testing.T, h *host) {
	families, err := admin.NewMetrics(h.status).Gatherer().Gather()
	product.Must(t, err)
	// Write each series in a simplified form, with only the value of its label, as in "headgate_host_state{degraded} 1".
	var series strings.Builder
	for _, family := range families {
		for _, metric := range family.GetMetric() {
			for _, label := range metric.GetLabel() {
				fmt.Fprintf(&series, "%s{%s} %g\n", family.GetName(), label.GetValue(), metric.GetGauge().GetValue())
			}
		}
	}
	mustContain(t, series.String(), "headgate_host_conditions{"+string(e.Code)+"} 1\n", "headgate_host_state{"+string(e.state)+"} 1\n")
}

func (e expectation) checkSystemdStatus(t *testing.T, h *host) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // with a cancelled context, notify.Run reports once and returns
	var sent []string
	heartbeatCount := func() uint64 { return 0 } // only matters for systemd's watchdog
	product.Must(t, notify.Run(ctx, h.status, heartbeatCount, func(message string) error {
		sent = append(sent, message)
		return nil
	}))
	mustContain(t, strings.Join(sent, "\n"), "STATUS="+string(e.state)+": "+e.Message)
}

// checkGrade checks the health grade, which decides whether a host hands its virtual IPs to a healthier host. Only the conditions in
// the map lower the grade, each with the given reason (grade.Fact). All others leave the best grade, Current.
func (e expectation) checkGrade(t *testing.T, h *host) {
	factByCode := map[health.Code]grade.Fact{
		health.SourceNotSynced:   grade.SourceUnreadable,
		health.SourceFailing:     grade.SourceUnreadable,
		health.SourceUnreadable:  grade.SourceUnreadable,
		health.ClusterProblem:    grade.SourceUnreadable,
		health.SyncFailed:        grade.ProxyOutdated,
		health.WrongCluster:      grade.ProxyOutdated,
		health.SharesOutdated:    grade.ProxyOutdated,
		health.RoutesMissing:     grade.ProxyOutdated,
		health.BehindPartner:     grade.ProxyOutdated,
		health.DirectivesMissing: grade.FilesMissing,
		health.FilesMissing:      grade.FilesMissing,
		health.DiskFull:          grade.DiskUnwritable,
		health.StateLogFailing:   grade.DiskUnwritable,
		health.MostNodesLost:     grade.NodesUnreachable,
	}
	fact, lowersGrade := factByCode[e.Code]
	got := h.status().Assess()
	if !lowersGrade && got.Grade != grade.Current {
		t.Errorf("the grade is %q, want the best grade", got)
	}
	if lowersGrade && !got.HasOnly(fact) {
		t.Errorf("the grade is %q, want the fact %q", got, fact)
	}
}

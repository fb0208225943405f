package admin

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus/testutil/promlint"
	"github.com/prometheus/common/expfmt"
	"go.uber.org/goleak"

	"headgate/internal/health"
	"headgate/internal/socket"
)

var update = flag.Bool("update", false, "rewrite the golden files")

func TestMain(m *testing.M) {
	flag.Parse()
	goleak.VerifyTestMain(m)
}

func testTime() time.Time { return time.Date(2026, 11, 29, 3, 0, 0, 0, time.UTC) }

// healthyStatus includes problems of single objects, which do not degrade a host.
func healthyStatus() Status {
	return Status{
		Version: "v1.2.3", PID: 42, Started: testTime().Add(-26 * time.Hour), Time: testTime(),
		Source:   Source{Kind: "cluster", Detail: "https://10.0.0.1:6443", Synced: true, Healthy: true, Since: testTime().Add(-time.Hour)},
		Revision: Revision{Desired: 41, Applied: 41},
		Proxy: Proxy{
			Mode: "external", Reachable: true, MasterPID: 7, NginxVersion: "1.22.1", LuaBuild: "abc", Generation: "0123456789abcdef0123",
			// Generation is the hash of the nginx.conf that a worker runs, and SeenMs is the time since its last report. Worker 9 is one revision
			// behind, which is normal for an idle worker.
			Workers: []Worker{
				{PID: 8, Generation: "0123456789abcdef0123", Revision: 41, SeenMs: 310},
				{PID: 9, Generation: "0123456789abcdef0123", Revision: 40, SeenMs: 905},
			},
			DictCapacityBytes: 32 << 20, DictFreeBytes: 30 << 20,
		},
		StateLog: StateLog{Revision: 41, SizeBytes: 3 << 20},
		Ready:    true,
		Counts:   Counts{Hostnames: 3, Routes: 12, Upstreams: 4, Endpoints: 9, Certificates: 2},
		Reloads:  map[string]uint64{"first-start": 1, "new-profile": 2},
		LastReload: &Reload{
			Time: testTime().Add(-90 * time.Minute), Reasons: []string{"new-profile"},
		},
		Passes: 77, Pushes: 40, Failures: 1,
		Problems: []Problem{{
			Kind: "Ingress", Namespace: "shop", Name: "web", Origin: "shop.yaml:12", Field: "spec.rules[0].host",
			Reason: "HostConflict", Message: "the older Ingress shop/old has this host: remove one",
		}, {
			Kind: "Secret", Namespace: "shop", Name: "tls", Reason: "CertificateExpired", Message: "it expired yesterday: renew it", Warning: true,
		}, {
			Origin: "broken.yaml:3", Reason: "Unreadable", Message: "not YAML: close the bracket",
		}},
		TLSDependencies: []TLSDependency{
			{
				Kind: "revocation-list", Object: "Secret shop/clients", Subject: "CN=team",
				NotAfter: time.Unix(1800090000, 0).UTC(), WarnFrom: time.Unix(1800080000, 0).UTC(),
			},
			{
				Kind: "revocation-list", Object: "Secret shop/clients", Subject: "CN=root",
				NotAfter: time.Unix(1800100000, 0).UTC(), WarnFrom: time.Unix(1800000000, 0).UTC(),
			},
		},
		Certificates: []Certificate{
			{ID: "blog/tls", NotBefore: testTime().Add(-10 * 24 * time.Hour), NotAfter: testTime().Add(80 * 24 * time.Hour)},
			{ID: "shop/tls", NotAfter: testTime().Add(-24 * time.Hour)},
		},
	}
}

func brokenStatus() Status {
	s := healthyStatus()
	s.Source.Healthy, s.Source.Error = false, "connection refused"
	s.Source.APIServer = "https://10.0.0.1:6443"
	s.Source.OtherAPIServers = []string{"https://10.0.0.2:6443"}
	s.Source.Credential = &Credential{Kind: "token", Expires: testTime().Add(5 * time.Minute), WarnFrom: testTime().Add(-time.Hour)}
	s.LastKnownGood, s.Ready = true, false
	s.LastKnownGoodState = &LastKnownGoodState{Revision: 41, Pushed: testTime().Add(-3 * time.Hour)}
	s.Error = "push revision 42: no answer"
	s.Revision.Desired = 42
	s.Proxy.Workers[1].Errors = []string{"host/shop.example: bad JSON"}
	s.StateLog.Error = "no space left on device"
	s.VIPProcess, s.StreamProcess = &Process{PID: 43, Version: "v1.2.2"}, &Process{Error: "it is not running"}
	s.HealthChecks = Health{
		Up: 5, Down: 3, Unknown: 1, AllDown: []string{"shop/web/80"}, Running: 2, LateMs: 1500, Succeeded: 100, Failed: 20, Inconclusive: 1,
		WentDown: 4, CameUp: 1,
	}
	s.LossGuard = LossGuard{
		HeldDeletion: &Held{
			Since: testTime().Add(-time.Minute), Until: testTime().Add(9 * time.Minute), Why: "a watch broke off",
			Before: Amount{Routes: 40, Endpoints: 80, Services: 20, Secrets: 5}, Now: Amount{Routes: 12, Services: 20},
		},
		AgeSeconds: 90_000, MaxAgeSeconds: 86_400, TooOld: true, Holds: 2,
	}
	s.LastReload.Error = "no worker of the new generation reported"
	return s
}

func sampleStatuses() map[string]Status {
	starting := Status{
		Version: "v1.2.3", PID: 42, Started: testTime(), Time: testTime(), Source: Source{Kind: "manifests", Detail: "/m"},
		Proxy: Proxy{Mode: "managed"},
	}
	return map[string]Status{"healthy": healthyStatus(), "broken": brokenStatus(), "starting": starting}
}

func compareGolden(t *testing.T, name string, got []byte) {
	t.Helper()
	file := filepath.Join("testdata", name)
	if *update {
		if err := os.WriteFile(file, got, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(string(want), string(got)); diff != "" {
		t.Errorf("%s (-want +got; -update rewrites):\n%s", file, diff)
	}
}

// The JSON of each status must match its golden file, which the tests in cmd/headgate/text also use as their input.
func TestJSON(t *testing.T) {
	for name, s := range sampleStatuses() {
		t.Run(name, func(t *testing.T) {
			out, err := json.MarshalIndent(s.Normalized(), "", "  ")
			if err != nil {
				t.Fatal(err)
			}
			out = append(out, '\n')
			compareGolden(t, name+".json", out)
		})
	}
}

func TestDegraded(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*Status)
		want   string
	}{
		"no change":      {func(*Status) {}, ""},
		"invalid object": {func(s *Status) { s.Problems = append(s.Problems, Problem{}) }, ""},
		"unsynced":       {func(s *Status) { s.Source.Synced = false }, "the source has not been read completely yet"},
		"no source": {
			func(s *Status) { s.Source.Synced, s.Source.Healthy, s.Source.Error = false, false, "no such folder" },
			"not been read completely yet: no such folder",
		},
		"unhealthy":     {func(s *Status) { s.Source.Healthy = false }, "cannot be read since 2026-11-29T02:00:00Z: unknown"},
		"last good":     {func(s *Status) { s.LastKnownGood = true }, "last good"},
		"proxy is down": {func(s *Status) { s.Proxy.Reachable = false }, "does not answer: unknown"},
		"second daemon": {func(s *Status) { s.RivalDaemon = "abc" }, "another daemon (abc)"},
		"too large":     {func(s *Status) { s.TooLarge = []string{"host/a", "host/b"} }, "2 objects are too large for the proxy, such as host/a"},
		"update failed": {func(s *Status) { s.Error = "x" }, "retried: x"},
		"not ready":     {func(s *Status) { s.Ready = false }, "a complete state yet"},
		"silent worker": {func(s *Status) { s.Proxy.Workers[0].SeenMs = 16_000 }, "worker 8 hangs"}, // the limit is 15 s
		"worker errors": {func(s *Status) { s.Proxy.Workers[0].Errors = []string{"a", "b"} }, "worker 8 reports errors"},
		"same versions": {func(s *Status) {
			s.BinaryVersion, s.VIPProcess, s.StreamProcess = s.Version, &Process{Version: s.Version}, &Process{Version: s.Version}
		}, ""},
		"new binary": {func(s *Status) { s.BinaryVersion = "v2" }, "the daemon is version v1.2.3, and this binary is v2"},
		"old vip":    {func(s *Status) { s.VIPProcess = &Process{Version: "v1"} }, "the VIP process is version v1, and the daemon is v1.2.3"},
		"old stream": {func(s *Status) { s.StreamProcess = &Process{Version: "v1"} }, "the stream process is version v1"},
		"no stream":  {func(s *Status) { s.StreamProcess = &Process{Error: "gone"} }, "gone; see `systemctl status headgate-stream`"},
		"pending":    {func(s *Status) { s.Pending = []string{"a worker"} }, "not in force yet: a worker"},
		"state log":  {func(s *Status) { s.StateLog.Error = "full" }, "cannot be written: full"},
	} {
		t.Run(name, func(t *testing.T) {
			s := healthyStatus()
			c.change(&s)
			messages := s.Degraded()
			if c.want == "" {
				if len(messages) > 0 {
					t.Errorf("degraded for %q, want a healthy host", messages)
				}
				return
			}
			if len(messages) != 1 || !strings.Contains(messages[0], c.want) {
				t.Errorf("degraded for %q, want one message with %q", messages, c.want)
			}
		})
	}
}

// An error text must not be able to inject an sd_notify variable or a terminal escape sequence.
func TestDegradedMessagesAreSanitized(t *testing.T) {
	s := healthyStatus()
	s.Error = "first\nMAINPID=1\x1b[31m" + strings.Repeat("é", 1000)
	message := s.Degraded()[0]
	if strings.ContainsAny(message, "\n\x1b") {
		t.Errorf("the message %q contains a newline or an escape character", message)
	}
	if length := len([]rune(message)); length > 500 {
		t.Errorf("the message has %d characters, want at most 500", length)
	}
	if want := "first; MAINPID=1 [31m"; !strings.Contains(message, want) {
		t.Errorf("the message is %q, want it to contain %q", message, want)
	}
}

func serveSocket(t *testing.T, dir string, status func() Status) *Socket {
	t.Helper()
	opened, err := Open(t.Context(), dir)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- opened.Serve(ctx, Handlers{Status: status}) }()
	t.Cleanup(func() {
		cancel()
		if err := errors.Join(<-ended, opened.Close()); err != nil {
			t.Error(err)
		}
		if _, err := os.Stat(SocketPath(dir)); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("the socket is left: %v", err)
		}
	})
	return opened
}

func TestFetchStatus(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "run")
	serveSocket(t, dir, healthyStatus)
	got, err := FetchStatus(t.Context(), dir)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(healthyStatus().Normalized(), got); diff != "" {
		t.Errorf("status over the socket (-want +got):\n%s", diff)
	}
	info, err := os.Stat(filepath.Join(dir, "admin"))
	if err != nil || info.Mode().Perm() != 0o750 {
		t.Errorf("folder of the socket: %v, %v; want 0750", info.Mode(), err)
	}
}

// The handler echoes the request body, but rejects the body "bad" with an error of two lines.
func TestCall(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "run")
	opened, err := Open(t.Context(), dir)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	explain := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil || string(body) == `"bad"` {
			http.Error(w, "no\nquestion", http.StatusBadRequest)
			return
		}
		_, _ = w.Write(body)
	})
	go func() {
		ended <- opened.Serve(ctx, Handlers{Status: healthyStatus, Routes: map[string]http.Handler{"POST /api/v1/explain": explain}})
	}()
	callExplain := func(dir, body string) (response string, err error) {
		err = Call(t.Context(), dir, Request{Method: http.MethodPost, Path: "/explain", Body: body}, &response)
		return response, err
	}
	if got, err := callExplain(dir, "good"); err != nil || got != "good" {
		t.Errorf("got %q, %v; want the echoed body", got, err)
	}
	if _, err := callExplain(dir, "bad"); !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "no; question") {
		t.Errorf("got %v, want ErrRefused with the handler's error on one line", err)
	}
	cancel()
	if err := errors.Join(<-ended, opened.Close()); err != nil {
		t.Error(err)
	}
	if _, err := callExplain(dir, ""); !errors.Is(err, socket.ErrUnreachable) {
		t.Errorf("got %v after the daemon has stopped, want socket.ErrUnreachable", err)
	}
	dirWithoutExplain := filepath.Join(t.TempDir(), "older")
	serveSocket(t, dirWithoutExplain, healthyStatus)
	_, err = callExplain(dirWithoutExplain, "")
	if !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "its version does not have this command") {
		t.Errorf("got %v from a daemon without the operation, want ErrRefused with a hint at its version", err)
	}
}

func TestSecondDaemon(t *testing.T) {
	dir := t.TempDir()
	serveSocket(t, dir, healthyStatus)
	_, err := Open(t.Context(), dir)
	if !errors.Is(err, ErrRunning) || !strings.Contains(err.Error(), fmt.Sprintf("PID %d holds %s", os.Getpid(), dir)) {
		t.Errorf("second daemon: %v", err)
	}
	if _, err := FetchStatus(t.Context(), dir); err != nil {
		t.Errorf("the first daemon no longer responds: %v", err)
	}
}

func TestDeadSocket(t *testing.T) {
	dir := t.TempDir()
	if err := os.MkdirAll(filepath.Join(dir, "admin"), 0o700); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("unix", SocketPath(dir))
	if err != nil {
		t.Fatal(err)
	}
	l.(*net.UnixListener).SetUnlinkOnClose(false)
	_ = l.Close()
	if err := os.WriteFile(filepath.Join(dir, "admin", "daemon.lock"), []byte("999999999999\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := FetchStatus(t.Context(), dir); !errors.Is(err, socket.ErrUnreachable) || !strings.Contains(err.Error(), "it does not run") {
		t.Errorf("ask a dead socket: %v", err)
	}
	serveSocket(t, dir, healthyStatus)
	if _, err := FetchStatus(t.Context(), dir); err != nil {
		t.Error(err)
	}
}

func TestUnreachable(t *testing.T) {
	if _, err := FetchStatus(t.Context(), t.TempDir()); !errors.Is(err, socket.ErrUnreachable) ||
		!strings.Contains(err.Error(), "it does not run") {
		t.Errorf("without a daemon: %v", err)
	}
}

func sendRawRequest(t *testing.T, dir, method, path string) (int, string) {
	t.Helper()
	transport := &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", SocketPath(dir))
	}}
	request, err := http.NewRequestWithContext(t.Context(), method, "http://admin"+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	res, err := transport.RoundTrip(request)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = res.Body.Close() }()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return res.StatusCode, string(body)
}

func TestPaths(t *testing.T) {
	dir := t.TempDir()
	serveSocket(t, dir, func() Status { return Status{} })
	for _, c := range []struct {
		method, path string
		status       int
	}{
		{"GET", "/v1/status", 200}, {"GET", "/v1/problems", 200}, {"GET", "/debug/pprof/goroutine?debug=1", 200},
		{"POST", "/v1/status", 405}, {"DELETE", "/v1/problems", 405}, {"GET", "/metrics", 404}, {"GET", "/", 404},
	} {
		if got, _ := sendRawRequest(t, dir, c.method, c.path); got != c.status {
			t.Errorf("%s %s: %d, want %d", c.method, c.path, got, c.status)
		}
	}
	_, body := sendRawRequest(t, dir, "GET", "/v1/status")
	var s map[string]any
	if err := json.Unmarshal([]byte(body), &s); err != nil || s["problems"] == nil || s["reloads"] == nil {
		t.Errorf("an empty status has null where a list or map belongs: %v %s", err, body)
	}
}

// scrape omits the version's sample, which depends on the Go toolchain.
func scrape(t *testing.T, s Status) string {
	t.Helper()
	m := NewMetrics(func() Status { return s })
	m.ObserveBuild(3 * time.Millisecond)
	m.ObservePush(700 * time.Microsecond)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- m.Serve(ctx, l) }()
	defer func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	}()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+l.Addr().String()+"/metrics", nil)
	if err != nil {
		t.Fatal(err)
	}
	res, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(request)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = res.Body.Close() }()
	body, err := io.ReadAll(res.Body)
	if err != nil || res.StatusCode != http.StatusOK {
		t.Fatal(res.Status, err)
	}
	var headgateLines strings.Builder
	for line := range strings.Lines(string(body)) {
		name := strings.TrimPrefix(strings.TrimPrefix(line, "# HELP "), "# TYPE ")
		if strings.HasPrefix(name, "headgate_") && !strings.HasPrefix(line, "headgate_daemon_version_info") {
			headgateLines.WriteString(line)
		}
	}
	return headgateLines.String()
}

func TestMetrics(t *testing.T) {
	for name, s := range sampleStatuses() {
		t.Run(name, func(t *testing.T) { compareGolden(t, name+".metrics", []byte(scrape(t, s))) })
	}
}

func TestMetricsAreLintedAndDocumented(t *testing.T) {
	m := NewMetrics(func() Status {
		status := healthyStatus()
		status.FailedComponents = []FailedComponent{{Name: "acme"}} // otherwise its metric has no series
		status.Source.Credential = &Credential{Kind: "token", Expires: testTime()}
		status.Conditions = append(status.Conditions, health.New(health.RouteFailing, "requests fail"))
		return status
	})
	families, err := m.Gatherer().Gather()
	if err != nil {
		t.Fatal(err)
	}
	var text bytes.Buffer
	gathered := map[string]bool{proxyUpName: true} // added during a scrape, so it is not in the registry
	for _, family := range families {
		if !strings.HasPrefix(family.GetName(), "headgate_") {
			continue
		}
		gathered[family.GetName()] = true
		if _, err := expfmt.MetricFamilyToText(&text, family); err != nil {
			t.Fatal(err)
		}
	}
	problems, err := promlint.New(&text).Lint()
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range problems {
		t.Errorf("%s: %s", p.Metric, p.Text)
	}
	for _, doc := range MetricDocs() {
		if !gathered[doc.Name] {
			t.Errorf("%s is documented and not gathered", doc.Name)
		}
		delete(gathered, doc.Name)
	}
	for name := range gathered {
		t.Errorf("%s is gathered and not documented", name)
	}
}

func TestCertificateSeriesAreBounded(t *testing.T) {
	s := healthyStatus()
	for i := range maxCertificates + 50 {
		s.Certificates = append(s.Certificates, Certificate{
			ID: fmt.Sprintf("many/c%d", i), NotAfter: testTime().Add(time.Duration(i) * time.Hour),
		})
	}
	text := scrape(t, s)
	if n := strings.Count(text, "\nheadgate_build_certificate_expiry_timestamp_seconds{"); n != maxCertificates {
		t.Errorf("%d series, want %d", n, maxCertificates)
	}
	// shop/tls has already expired, and blog/tls expires last of all.
	if !strings.Contains(text, `certificate="shop/tls"`) || strings.Contains(text, `certificate="blog/tls"`) {
		t.Error("the reported certificates are not the first to expire")
	}
}

// The test's handler echoes the URL, but rejects the pointer "host/a b&c". That rejection proves that the client has escaped the pointer
// correctly.
func TestFetchApplied(t *testing.T) {
	dir := t.TempDir()
	opened, err := Open(t.Context(), dir)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	echoURL := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("pointer") == "host/a b&c" {
			http.Error(w, "busy\nindeed", http.StatusServiceUnavailable)
			return
		}
		_, _ = w.Write([]byte(r.URL.String()))
	})
	go func() {
		ended <- opened.Serve(ctx, Handlers{Status: healthyStatus, Routes: map[string]http.Handler{"GET /v1/applied": echoURL}})
	}()
	t.Cleanup(func() {
		cancel()
		if err := errors.Join(<-ended, opened.Close()); err != nil {
			t.Error(err)
		}
	})
	if body, err := FetchApplied(t.Context(), dir, ""); err != nil || string(body) != "/v1/applied?pointer=" {
		t.Errorf("got %s, %v; want the echoed URL", body, err)
	}
	if _, err := FetchApplied(t.Context(), dir, "host/a b&c"); !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "busy; indeed") {
		t.Errorf("a refusal: %v", err)
	}
	if _, err := FetchApplied(t.Context(), t.TempDir(), ""); !errors.Is(err, socket.ErrUnreachable) {
		t.Errorf("without a daemon: %v", err)
	}
	dirWithoutEndpoint := t.TempDir()
	serveSocket(t, dirWithoutEndpoint, healthyStatus)
	if _, err := FetchApplied(t.Context(), dirWithoutEndpoint, ""); !errors.Is(err, ErrRefused) {
		t.Errorf("a daemon without this endpoint: %v", err)
	}
}

func TestRemovedSocketIsReported(t *testing.T) {
	dir := t.TempDir()
	opened, err := Open(t.Context(), dir)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(SocketPath(dir)); err != nil {
		t.Fatal(err)
	}
	want := fmt.Sprintf("PID %d runs, but somebody removed its admin socket", os.Getpid())
	if _, err := FetchStatus(t.Context(), dir); !errors.Is(err, socket.ErrUnreachable) || !strings.Contains(err.Error(), want) {
		t.Errorf("FetchStatus: %v, want %q", err, want)
	}
	if err := opened.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := FetchStatus(t.Context(), dir); !errors.Is(err, socket.ErrUnreachable) || !strings.Contains(err.Error(), "it does not run") {
		t.Errorf("FetchStatus after the daemon has stopped: %v", err)
	}
}

package healthcheck

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/internal/sorted"
)

// The test and the benchmark in this file start the test binary again as a child process. An environment variable (roleVariable) tells the
// child what to run instead of the tests: "checker" runs checkForever, and "server" runs an HTTP server.

// sensitiveCheck returns a health check that runs every 300 ms, for the upstream n/s/80 (namespace, Service and port) with one endpoint.
// One failure marks the endpoint as down (Fall), and one success as up (Rise).
func sensitiveCheck(address string) sorted.List[*compose.Check] {
	return sorted.Of(upstreamCheck("n/s/80", model.HealthCheck{
		Protocol: model.ProtocolHTTP, Interval: 300 * time.Millisecond, Timeout: 300 * time.Millisecond, Fall: 1, Rise: 1,
	}, address))
}

// checkForever runs in the child process of the next test. Whenever the list of endpoints that are down changes, it prints a line such as
// "down: n/s/80 127.0.0.1:4321".
func checkForever(address string) {
	c := New(Config{})
	go func() { panic(c.Run(context.Background())) }()
	c.SetChecks(sensitiveCheck(address))
	for range c.Changed() {
		fmt.Println("down:", downPeers(c))
	}
}

// The test freezes a checker process during a check, for longer than the check's timeout. When it resumes, it must not mark the
// endpoint as down. It must still detect a real failure afterwards.
func TestFrozenCheckerDoesNotMarkPeerDown(t *testing.T) {
	var requests atomic.Int64
	var failing atomic.Bool
	releaseRequest := make(chan struct{}) // each value lets the server respond to one request
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		select {
		case <-releaseRequest:
		case <-r.Context().Done():
		}
		if failing.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	defer server.Close()
	child := exec.CommandContext(t.Context(), os.Args[0])
	child.Env = append(os.Environ(), roleVariable+"=checker", "HEADGATE_TEST_HEALTH_ADDRESS="+server.Listener.Addr().String())
	out, err := child.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = child.Wait() }()
	defer func() { _ = child.Process.Kill() }()
	checkerOutput := make(chan string, 1) // the child's output
	go func() {
		defer close(checkerOutput)
		for s := bufio.NewScanner(out); s.Scan(); {
			checkerOutput <- s.Text()
		}
	}()

	// Freeze the checker three times. It prints a line only when a verdict changes, so any output in this loop is a false alarm.
	for range 3 {
		// Respond to any waiting request until a new one arrives. Then freeze the checker, before it gets the response to that new request.
		before := requests.Load()
		for requests.Load() == before {
			select {
			case releaseRequest <- struct{}{}:
			case line := <-checkerOutput:
				t.Fatalf("before any stop: %s", line)
			case <-time.After(time.Millisecond):
			}
		}
		freezeProcess(t, child.Process.Pid)
		<-time.After(time.Second) // longer than the check's timeout
		if err := child.Process.Signal(syscall.SIGCONT); err != nil {
			t.Fatal(err)
		}
		// The checker must send three more requests, and must print nothing meanwhile.
		requestsAtResume := requests.Load()
		for requests.Load() < requestsAtResume+3 {
			select {
			case releaseRequest <- struct{}{}:
			case line := <-checkerOutput:
				t.Fatalf("after a stop: %s", line)
			case <-time.After(time.Millisecond):
			}
		}
	}

	failing.Store(true)
	waitForDownReport := func() {
		timeout := time.After(30 * time.Second)
		for {
			select {
			case releaseRequest <- struct{}{}:
			case line := <-checkerOutput:
				if !strings.HasPrefix(line, "down: n/s/80 ") {
					t.Errorf("the checker printed %q, want the endpoint to be down", line)
				}
				return
			case <-timeout:
				t.Error("the failing endpoint was not detected")
				return
			}
		}
	}
	waitForDownReport()
	_ = child.Process.Kill()
	for range checkerOutput { // drain the channel, so that its goroutine exits
		continue
	}
}

// freezeProcess sends SIGSTOP, and waits until the process is in the stopped state (T).
func freezeProcess(t *testing.T, pid int) {
	t.Helper()
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	for {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil {
			t.Fatal(err)
		}
		// The file starts with "PID (NAME) STATE".
		if _, afterName, _ := strings.Cut(string(text), ") "); strings.HasPrefix(afterName, "T") {
			return
		}
	}
}

// BenchmarkTenThousandPeers measures the CPU cost of checking 10,000 endpoints every 10 s. One iteration lasts ten seconds, and
// "%core" is the share of one core that the checker uses. The endpoints are served by a separate process.
func BenchmarkTenThousandPeers(b *testing.B) {
	for _, protocol := range []model.Protocol{model.ProtocolHTTP, model.ProtocolTCP} {
		b.Run(string(protocol), func(b *testing.B) { benchmarkPeers(b, 10_000, protocol) })
	}
}

func benchmarkPeers(b *testing.B, peers int, protocol model.Protocol) {
	child := exec.CommandContext(b.Context(), os.Args[0])
	child.Env = append(os.Environ(), roleVariable+"=server", "HEADGATE_TEST_HEALTH_ADDRESS=0.0.0.0:0")
	stderr, err := child.StderrPipe()
	if err != nil {
		b.Fatal(err)
	}
	if err := child.Start(); err != nil {
		b.Fatal(err)
	}
	defer func() { _ = child.Wait() }()
	defer func() { _ = child.Process.Kill() }()
	line, err := bufio.NewReader(stderr).ReadString('\n') // the server prints the address that it listens on
	if err != nil {
		b.Fatal(err)
	}
	go func() { _, _ = io.Copy(io.Discard, stderr) }()
	_, port, err := net.SplitHostPort(strings.TrimSpace(line))
	if err != nil {
		b.Fatal(err)
	}
	upstream := upstreamCheck("n/s/80", model.HealthCheck{Protocol: protocol, Interval: 10 * time.Second, Timeout: 5 * time.Second})
	// The endpoints' addresses count up from 127.1.0.0. All of 127.0.0.0/8 is this host, so they all reach the one server.
	for i := range peers {
		a := netip.MustParseAddrPort(fmt.Sprintf("127.%d.%d.%d:%s", 1+(i>>16), byte(i>>8), byte(i), port))
		upstream.Peers = append(upstream.Peers, model.Peer{Address: a, Weight: 1})
	}
	c := New(Config{})
	ctx, cancel := context.WithCancel(b.Context())
	ended := make(chan error, 1)
	go func() { ended <- c.Run(ctx) }()
	c.SetChecks(sorted.Of(upstream))
	// Start measuring only after every endpoint has its first result.
	for c.Stats().Unknown != 0 || c.Stats().Up == 0 {
		<-time.After(tickInterval)
	}
	b.ResetTimer()
	cpuBefore := processTime()
	statsBefore := c.Stats()
	for range b.N {
		<-time.After(10 * time.Second)
	}
	cpuSpent := processTime() - cpuBefore
	statsAfter := c.Stats()
	b.StopTimer()
	cancel()
	if err := <-ended; err != nil {
		b.Fatal(err)
	}
	window := time.Duration(b.N) * 10 * time.Second
	b.ReportMetric(100*cpuSpent.Seconds()/window.Seconds(), "%core")
	b.ReportMetric(float64(statsAfter.Succeeded-statsBefore.Succeeded)/window.Seconds(), "checks/s")
	if failed := statsAfter.Failed + statsAfter.Inconclusive; failed > 0 {
		b.ReportMetric(float64(failed), "failed")
	}
}

package product

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"headgate/api/admin"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/testlog"
)

// Gateway is a headgate daemon under test, together with the nginx (proxy) that it manages. It listens on its own ports, and reads
// its objects from a folder of manifests. Methods that wait have a parameter tb, so that a timeout fails the subtest that has called them.
type Gateway struct {
	Dir         string // the temporary folder with all files of the gateway
	Manifests   string // the folder of manifests; empty at first
	RuntimeDir  string
	StateDir    string
	Config      string // headgate.yaml
	HTTP, HTTPS string // "127.0.0.1:port"
	Metrics     string // "127.0.0.1:port"

	// Binary and Env are used to run the daemon and all commands. A test may change them before Start.
	Binary string
	Env    []string
	// SkipErrorLogCheck skips the final check of nginx's error log. Set it if the test kills workers, because nginx logs an alert for each.
	SkipErrorLogCheck bool

	Cmd *exec.Cmd       // the daemon; nil while none runs
	Log *testlog.Buffer // the daemon's output, across restarts

	tb testing.TB
}

// NewGateway writes the configuration, as Configure does, but starts nothing. When the test ends, it stops the daemon,
// and fails the test if the logs show a crash or another serious error.
func NewGateway(tb testing.TB, settings string) *Gateway {
	tb.Helper()
	DependOnSources(tb)
	g := &Gateway{
		Dir: PublicDir(tb), HTTP: FreeAddress(tb), HTTPS: FreeAddress(tb), Metrics: FreeAddress(tb),
		Binary: Binary(), Env: Environment(), Log: &testlog.Buffer{}, tb: tb,
	}
	g.Manifests = g.Path("manifests")
	g.RuntimeDir = g.Path("run")
	g.StateDir = g.Path("state")
	g.Config = g.Path("headgate.yaml")
	Must(tb, os.Mkdir(g.Manifests, 0o755))
	g.Configure(settings)
	tb.Cleanup(func() {
		g.Stop()
		if !g.SkipErrorLogCheck {
			checkProxyErrorLog(tb, g.Dir)
		}
		checkLogForCrashes(tb, g.Log.String())
		if tb.Failed() {
			tb.Logf("the proxy's error log, its end:\n%s", tail(ErrorLogs(g.Dir)))
		}
	})
	return g
}

// HTTPClient returns a client that sends each request to this gateway's listeners, whatever host the URL names.
func (g *Gateway) HTTPClient() httpclient.Client {
	return httpclient.Client{HTTP: g.HTTP, HTTPS: g.HTTPS}
}

// Scrape requests the daemon's metrics. Like Prometheus, it accepts a compressed response.
func (g *Gateway) Scrape(ctx context.Context, header ...string) httpclient.Response {
	return httpclient.Client{Gzip: true}.Get(ctx, "http://"+g.Metrics+"/metrics", header...)
}

func (g *Gateway) Path(name string) string { return filepath.Join(g.Dir, name) }

// Configure writes headgate.yaml with test defaults. settings are top-level YAML keys, which replace the defaults of the same name.
func (g *Gateway) Configure(settings string) {
	g.tb.Helper()
	defaults := fmt.Sprintf(`manifests: [%q]
listeners: {http: [%q], https: [%q]}
proxy: {mode: managed, stopWithDaemon: true, workerProcesses: 2}
upstreams: {allowLoopback: true}
metrics: {listen: %q}
dashboard: {listen: ""}
stateDir: %q
runtimeDir: %q
`, g.Manifests, g.HTTP, g.HTTPS, g.Metrics, g.StateDir, g.RuntimeDir)
	var text strings.Builder
	for line := range strings.Lines(defaults) {
		key, _, _ := strings.Cut(line, " ")
		isOverridden := strings.Contains("\n"+settings, "\n"+key)
		if !isOverridden {
			text.WriteString(line)
		}
	}
	Replace(g.tb, g.Config, text.String()+settings+"\n")
}

func (g *Gateway) Write(name string, documents ...string) {
	g.tb.Helper()
	Replace(g.tb, filepath.Join(g.Manifests, name), strings.Join(documents, "\n---\n"))
}

func (g *Gateway) Remove(name string) {
	g.tb.Helper()
	Must(g.tb, os.RemoveAll(filepath.Join(g.Manifests, name)))
}

func (g *Gateway) NginxConf() string {
	g.tb.Helper()
	return Read(g.tb, filepath.Join(g.RuntimeDir, "nginx.conf"))
}

func (g *Gateway) Command(args ...string) *exec.Cmd {
	cmd := exec.CommandContext(context.Background(), g.Binary, slices.Concat(args, []string{"--config", g.Config})...)
	cmd.Env = g.Env
	return cmd
}

// Output returns what a command prints on both streams, whatever its exit code.
func (g *Gateway) Output(args ...string) string {
	out, _ := g.Command(args...).CombinedOutput() // the text says more than the exit code
	return string(out)
}

// Start starts a daemon with further flags, and does not wait for it.
func (g *Gateway) Start(flags ...string) {
	g.tb.Helper()
	cmd := g.Command(append([]string{"run"}, flags...)...)
	cmd.Stdout, cmd.Stderr = g.Log, g.Log
	Must(g.tb, cmd.Start())
	g.Cmd = cmd
}

// Stop ends the daemon as systemd does, if one runs. The test fails unless it stops cleanly.
func (g *Gateway) Stop() {
	g.tb.Helper()
	if g.Cmd != nil {
		terminate(g.tb, g.Cmd)
		g.Cmd = nil
	}
}

func (g *Gateway) Kill() {
	_ = g.Cmd.Process.Kill()
	_ = g.Cmd.Wait()
	g.Cmd = nil
}

// Status returns what `headgate status` shows, without the cost of a process.
func (g *Gateway) Status(tb testing.TB) admin.Status {
	tb.Helper()
	return g.Await(tb, "the daemon answers", func(admin.Status) bool { return true })
}

func (g *Gateway) Await(tb testing.TB, description string, isReached func(admin.Status) bool) admin.Status {
	tb.Helper()
	return g.pollStatusUntil(tb, description, admin.FetchStatus, isReached)
}

// Settle waits until every nginx worker serves all changes that were written before, like `headgate status --wait`. Unlike that command,
// Settle accepts a degraded status, which many tests cause on purpose. It also ignores changes that wait for a stopped VIP process
// (`headgate vip run`, which manages the virtual IP addresses).
func (g *Gateway) Settle(tb testing.TB) admin.Status {
	tb.Helper()
	// admin.Await makes the daemon apply its pending changes, for up to 2 s, before it returns the status. noWait keeps admin.Await from
	// repeating that request while the status is degraded.
	fetchOnce := func(ctx context.Context, runtimeDir string) (admin.Status, error) {
		const noClientVersion, noWait = "", 0
		return admin.Await(ctx, runtimeDir, noClientVersion, noWait)
	}
	return g.pollStatusUntil(tb, "the newest state is in force", fetchOnce, func(s admin.Status) bool {
		vipProcessDown := s.VIPProcess != nil && s.VIPProcess.Error != ""
		for _, pending := range s.Pending { // one message for each change that is still being applied
			waitsForStoppedProcess := vipProcessDown && strings.Contains(pending, "VIP process")
			if !waitsForStoppedProcess {
				return false
			}
		}
		return s.Ready && s.Error == ""
	})
}

func (g *Gateway) pollStatusUntil(
	tb testing.TB, description string, fetchStatus func(context.Context, string) (admin.Status, error), isReached func(admin.Status) bool,
) (s admin.Status) {
	tb.Helper()
	err := Poll(WaitTimeout, func() (err error) {
		// tb.Context() is cancelled before cleanup functions run, which may still want to wait.
		s, err = fetchStatus(context.WithoutCancel(tb.Context()), g.RuntimeDir)
		if err == nil && !isReached(s) {
			return fmt.Errorf("faults %q", s.Degraded())
		}
		return err
	})
	if err != nil {
		tb.Fatalf("not within %s: %s: %v\n%s", WaitTimeout, description, err, tail(g.Output("status", "--verbose")))
	}
	return s
}

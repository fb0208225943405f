package chaos

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/api/admin"
	"headgate/sync/nginx/luapush"
	"headgate/test/kit/product"
)

// gateway is a headgate daemon and the nginx that it manages. As in production, nginx keeps running when the daemon exits.
type gateway struct {
	*product.Gateway
	t       *testing.T      // the subtest that is currently running
	rate    int             // the client load, in requests per second
	control *luapush.Client // a client of nginx's control socket
}

func (g *gateway) logOffset() int { return len(g.Log.String()) }

// awaitLog waits until the log contains text after the offset. A log line can appear later than the same event in the status.
func (g *gateway) awaitLog(offset int, text string) {
	g.t.Helper()
	product.AwaitText(g.t, text, func() string { return g.Log.String()[offset:] })
}

// settings must include the section "proxy".
func newGateway(t *testing.T, rate int, settings string) *gateway {
	t.Helper()
	g := &gateway{Gateway: product.NewGateway(t, settings), t: t, rate: rate}
	g.SkipErrorLogCheck = true // nginx logs an alert for each killed worker
	g.control = luapush.New(luapush.Config{Socket: filepath.Join(g.RuntimeDir, "proxy", "control.sock"), Pusher: "test"})
	t.Cleanup(func() {
		g.t = t // g.t may still be a subtest that has ended
		g.Stop()
		g.control.Close()
		for _, p := range g.nginxProcesses() {
			_ = syscall.Kill(p.pid, syscall.SIGTERM)
		}
		product.Until(t, "nginx has ended", func() bool { return len(g.nginxProcesses()) == 0 })
	})
	return g
}

func (g *gateway) startDaemon() {
	g.t.Helper()
	g.Start()
	g.Await(g.t, "the new daemon answers", func(s admin.Status) bool { return s.PID == g.Cmd.Process.Pid })
}

// isHealthy reports whether the daemon has read all objects and has no error, and whether the latest revision of the configuration has
// reached both nginx and the state log.
func isHealthy(s admin.Status) bool {
	sourceIsCurrent := s.Source.Synced && s.Source.Healthy && !s.LastKnownGood
	daemonIsReady := s.Ready && s.Error == "" && s.RivalDaemon == ""
	proxyIsCurrent := s.Proxy.Reachable && s.Revision.Desired == s.Revision.Applied
	stateLogIsCurrent := s.StateLog.Error == "" && s.StateLog.Revision == s.Revision.Applied
	return sourceIsCurrent && daemonIsReady && proxyIsCurrent && stateLogIsCurrent
}

// proxyState queries nginx's control socket directly, bypassing the daemon.
func (g *gateway) proxyState() (luapush.State, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	return g.control.State(ctx)
}

func (g *gateway) mustProxyState() luapush.State {
	g.t.Helper()
	var s luapush.State
	product.Eventually(g.t, func() (err error) {
		s, err = g.proxyState()
		return err
	})
	return s
}

func (g *gateway) awaitServed(expected target) {
	g.t.Helper()
	client := g.loadConfig().Client()
	client.Transport.(*http.Transport).DisableKeepAlives = true
	product.Eventually(g.t, func() error { return get(client, expected.url, expected.wantBody) })
}

func (g *gateway) getStatusCode(url string) (int, error) {
	client := g.loadConfig().Client()
	defer client.CloseIdleConnections()
	res, err := client.Get(url)
	if err != nil {
		return 0, err
	}
	_, _ = io.Copy(io.Discard, res.Body)
	return res.StatusCode, res.Body.Close()
}

func (g *gateway) awaitStatusCode(url string, want int) {
	g.t.Helper()
	product.Eventually(g.t, func() error {
		got, err := g.getStatusCode(url)
		if err == nil && got != want {
			return fmt.Errorf("GET %s: %d, want %d", url, got, want)
		}
		return err
	})
}

type nginxProcess struct {
	pid, parent int
	title       string // as ps shows it, such as "nginx: worker process"
}

func (p nginxProcess) isMaster() bool { return strings.HasPrefix(p.title, "nginx: master process") }

// A worker that is shutting down has a different title.
func (p nginxProcess) isActiveWorker() bool { return p.title == "nginx: worker process" }

// nginxProcesses recognizes this gateway's processes by their working directory.
func (g *gateway) nginxProcesses() []nginxProcess {
	entries, err := os.ReadDir("/proc")
	product.Must(g.t, err)
	var found []nginxProcess
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		procDir := filepath.Join("/proc", e.Name())
		if cwd, err := os.Readlink(filepath.Join(procDir, "cwd")); err != nil || cwd != g.RuntimeDir {
			continue
		}
		cmdline, cmdlineErr := os.ReadFile(filepath.Join(procDir, "cmdline"))
		stat, statErr := os.ReadFile(filepath.Join(procDir, "stat"))
		if errors.Join(cmdlineErr, statErr) != nil {
			continue
		}
		state, parentText := parseProcStat(stat)
		parent, err := strconv.Atoi(parentText)
		title := strings.TrimRight(strings.ReplaceAll(string(cmdline), "\x00", " "), " ")
		if err != nil || isDeadProcessState(state) || !strings.Contains(title, "nginx") {
			continue
		}
		found = append(found, nginxProcess{pid: pid, parent: parent, title: title})
	}
	return found
}

func parseProcStat(stat []byte) (state, parent string) {
	commandEnd := bytes.LastIndexByte(stat, ')')
	fields := strings.Fields(string(stat[commandEnd+1:]))
	return fields[0], fields[1]
}

func isDeadProcessState(state string) bool { return state == "Z" || state == "X" }

func (g *gateway) masterPIDs() (pids []int) {
	for _, p := range g.nginxProcesses() {
		if p.isMaster() {
			pids = append(pids, p.pid)
		}
	}
	return pids
}

func (g *gateway) workerPIDs() (pids []int) {
	for _, p := range g.nginxProcesses() {
		if p.isActiveWorker() {
			pids = append(pids, p.pid)
		}
	}
	return pids
}

func (g *gateway) awaitSingleMaster() int {
	g.t.Helper()
	var pids []int
	product.Eventually(g.t, func() error {
		pids = g.masterPIDs()
		if len(pids) != 1 {
			return fmt.Errorf("%d masters: %v", len(pids), g.nginxProcesses())
		}
		return nil
	})
	return pids[0]
}

func killProcesses(t testing.TB, pids ...int) {
	t.Helper()
	for _, pid := range pids {
		if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
			t.Fatal(err)
		}
	}
	product.Eventually(t, func() error {
		for _, pid := range pids {
			stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
			if err != nil {
				continue
			}
			if state, _ := parseProcStat(stat); !isDeadProcessState(state) {
				return fmt.Errorf("process %d does not die", pid)
			}
		}
		return nil
	})
}

func (g *gateway) killNginx() {
	g.t.Helper()
	for {
		var pids []int
		for _, p := range g.nginxProcesses() {
			pids = append(pids, p.pid)
		}
		if len(pids) == 0 {
			return
		}
		// Kill the master first, because it would otherwise replace the killed workers. That it also appears in pids does no harm.
		masters := g.masterPIDs()
		killProcesses(g.t, append(masters, pids...)...)
	}
}

// startNginx starts nginx without the daemon, as its systemd unit would: it removes stale sockets and uses the existing nginx.conf.
func (g *gateway) startNginx() {
	g.t.Helper()
	sockets, err := filepath.Glob(filepath.Join(g.RuntimeDir, "proxy", "*"))
	product.Must(g.t, err)
	for _, s := range sockets {
		product.Must(g.t, os.Remove(s))
	}
	cmd := exec.Command(product.Proxy(), "-p", g.RuntimeDir+"/", "-c", filepath.Join(g.RuntimeDir, "nginx.conf"))
	cmd.Dir = g.RuntimeDir
	cmd.Stdout, cmd.Stderr = g.Log, g.Log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	product.Must(g.t, cmd.Start())
	go func() { _ = cmd.Wait() }() // avoids a zombie
	g.mustProxyState()             // waits until nginx responds
}

// awaitListening waits until the gateway responds over HTTP and HTTPS. A successful connection would not be enough, because `nginx -t`
// also opens the ports for a moment.
func (g *gateway) awaitListening() {
	g.t.Helper()
	client := g.loadConfig().Client()
	defer client.CloseIdleConnections()
	product.Eventually(g.t, func() error {
		for _, url := range []string{"http://nobody.invalid/", "https://nobody.invalid/"} {
			res, err := client.Get(url)
			if err != nil {
				return err
			}
			_ = res.Body.Close()
		}
		return nil
	})
}

// pause sleeps. Tests use it where there is no event to wait for, such as before a kill at a random moment.
func pause(d time.Duration) { time.Sleep(d) }

// checkWorkerRevision returns an error unless the worker with this PID has loaded at least this revision, without errors.
func checkWorkerRevision(workers []luapush.Worker, pid int, revision uint64) error {
	for _, worker := range workers {
		if worker.PID == pid {
			if worker.Revision < revision || len(worker.Errors) > 0 {
				return fmt.Errorf("worker %d is at revision %d, want %d; errors %v", pid, worker.Revision, revision, worker.Errors)
			}
			return nil
		}
	}
	return fmt.Errorf("worker %d does not report", pid)
}

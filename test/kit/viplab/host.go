package viplab

import (
	"cmp"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/config"
	"headgate/sync/nginx/luapush"
	"headgate/sync/stream/forwarding"
	"headgate/test/kit/labhost"
)

// Host is a simulated gateway machine in its own network namespace. It runs nginx and the VIP process (`headgate vip run`), which
// manages the virtual IP addresses. Changes to the exported fields take effect at the next start of the VIP process.
type Host struct {
	*labhost.Host
	Number     int    // the last part of the host's IP addresses
	GossipName string // defaults to Name; a test may give two hosts the same name
	KeyFile    string
	Binary     string   // of the VIP process; defaults to that of the lab
	Settings   []string // extra keys for the section vip, such as "priority: 150"
	// Passive lists only the host itself in gossip.members, so that it is in the group only if another host joins it.
	Passive bool
	// Upgradable must be set before nginx starts if the test calls UpgradeProxy. nginx refuses a binary upgrade while its parent process
	// is alive, so the lab then starts it from a short-lived shell. Such an nginx is killed only when the test ends.
	Upgradable bool
	// StopDaemon simulates a stop of the headgate daemon (`headgate run`). The lab runs no real daemon, only fakeDaemon below. StopDaemon is
	// nil until the method Daemon has started fakeDaemon.
	StopDaemon func()

	gradeReport atomic.Pointer[admin.GradeReport] // nil until ReportGrade is called

	lab        *Lab
	dir        string
	control    *luapush.Client // talks to nginx's control socket; nil if the lab runs without nginx
	proxy      *labhost.Process
	masterPID  int                // nginx's master process; set only if Upgradable is true
	vipProcess *labhost.Process   // nil until the VIP process is first started
	fakeDaemon *forwarding.Client // tells the VIP process which TCP and UDP services to forward, as the headgate daemon would
}

// newHost creates a host and connects it to the lab's network. It starts neither nginx nor the VIP process.
func newHost(t testing.TB, l *Lab, name string, number int) *Host {
	t.Helper()
	h := &Host{Host: labhost.NewEdge(t, name), GossipName: name, Number: number, KeyFile: l.keyFile, lab: l, dir: filepath.Join(l.dir, name)}
	h.LogDir = h.dir
	l.connect(t, h.Namespace, number)
	if err := os.MkdirAll(h.dir, 0o755); err != nil { // nginx's workers run as another user
		t.Fatal(err)
	}
	if l.config.Proxy != nil {
		l.config.Proxy.copyTo(t, h.dir)
		h.control = luapush.New(luapush.Config{Socket: filepath.Join(h.dir, "run", "proxy", "control.sock"), Timeout: time.Second})
		t.Cleanup(h.control.Close)
	}
	return h
}

func (h *Host) SpawnVIP(t testing.TB) {
	t.Helper()
	if err := os.WriteFile(h.configPath(), h.configYAML(), 0o600); err != nil {
		t.Fatal(err)
	}
	h.vipProcess = h.Run(t, "vip", cmp.Or(h.Binary, h.lab.config.Binary), "vip", "run", "--config", h.configPath())
}

func (h *Host) configPath() string { return filepath.Join(h.dir, "vip.yaml") }

// StartVIP starts the VIP process and waits until it responds.
func (h *Host) StartVIP(t testing.TB) {
	t.Helper()
	h.SpawnVIP(t)
	h.AwaitVIP(t)
}

// AwaitVIP waits until the VIP process responds to a status request and lists its VIPs.
func (h *Host) AwaitVIP(t testing.TB) {
	t.Helper()
	for deadline := time.Now().Add(WaitTimeout); ; sleepPollInterval() {
		s, err := h.pollStatus()
		if err == nil && len(s.VIPs) == 0 && len(h.lab.config.VIPs) > 0 {
			err = errors.New("its status lists no VIPs yet")
		}
		if err == nil {
			return
		}
		if !h.Running() || time.Now().After(deadline) {
			t.Fatalf("the VIP process of %s does not answer: %v\n%s", h.Name, err, h.Tail())
		}
	}
}

func (h *Host) Running() bool { return h.vipProcess != nil && h.vipProcess.Running() }

// StopVIP stops the VIP process as systemd does: it sends SIGTERM, waits for the exit, and runs Cleanup.
func (h *Host) StopVIP(t testing.TB) {
	t.Helper()
	h.vipProcess.Signal(t, syscall.SIGTERM)
	h.vipProcess.Wait(t)
	if code := h.vipProcess.ExitCode(); code != 0 {
		t.Fatalf("the VIP process of %s ended with %d:\n%s", h.Name, code, h.Tail())
	}
	h.Cleanup(t)
}

// KillVIP kills the VIP process with SIGKILL. It does not run Cleanup, so the VIPs stay on the interface, as they would without systemd.
func (h *Host) KillVIP(t testing.TB) {
	t.Helper()
	h.vipProcess.Signal(t, syscall.SIGKILL)
	h.vipProcess.Wait(t)
}

// KillVIPAndProxy kills the VIP process and nginx at the same time.
func (h *Host) KillVIPAndProxy(t testing.TB) {
	t.Helper()
	h.vipProcess.Signal(t, syscall.SIGKILL)
	h.proxy.Signal(t, syscall.SIGKILL)
	h.vipProcess.Wait(t)
	h.proxy.Wait(t)
}

func (h *Host) FreezeVIP(t testing.TB) {
	t.Helper()
	h.vipProcess.Freeze(t)
}

func (h *Host) ThawVIP(t testing.TB) {
	t.Helper()
	h.vipProcess.Signal(t, syscall.SIGCONT)
}

func (h *Host) PID() int { return h.vipProcess.PID() }

// ProxyPID returns the process ID of nginx's master, which is also the ID of its process group.
func (h *Host) ProxyPID() int { return h.proxy.PID() }

// Cleanup runs `headgate vip cleanup`, as the systemd unit does in ExecStopPost.
func (h *Host) Cleanup(t testing.TB) {
	t.Helper()
	if out, err := h.Command(t, "vip", "cleanup"); err != nil {
		t.Fatalf("clean up %s: %v\n%s", h.Name, err, out)
	}
}

func (h *Host) Command(t testing.TB, arguments ...string) (string, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), WaitTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, h.lab.config.Binary, append(arguments, "--config", h.configPath())...)
	var out []byte
	err := h.Namespace.Do(func() (err error) {
		out, err = cmd.CombinedOutput()
		return err
	})
	return strings.TrimSpace(string(out)), err
}

func (h *Host) paths() vipclient.Paths {
	c := config.Default()
	c.RuntimeDir, c.StateDir = filepath.Join(h.dir, "run"), filepath.Join(h.dir, "state")
	return vipclient.PathsOf(c)
}

// pollStatus fetches the status of the VIP process with a short timeout. It is meant for callers that retry.
func (h *Host) pollStatus() (vipclient.Status, error) { return h.fetchStatus(time.Second) }

func (h *Host) fetchStatus(timeout time.Duration) (vipclient.Status, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout) // must also work after the test's context is canceled
	defer cancel()
	return vipclient.FetchStatus(ctx, h.paths())
}

func (h *Host) Status(t testing.TB) vipclient.Status {
	t.Helper()
	s, err := h.fetchStatus(WaitTimeout)
	if err != nil {
		t.Fatalf("%s: %v\n%s", h.Name, err, h.Tail())
	}
	return s
}

// Owner returns the name of the host that owns the first VIP, as this host sees it. It returns "" if there is no owner or if the VIP
// process does not respond.
func (h *Host) Owner() string {
	s, err := h.pollStatus()
	if err != nil || len(s.VIPs) == 0 {
		return ""
	}
	return string(s.VIPs[0].Owner)
}

func (h *Host) SendCommand(t testing.TB, name string, o vipclient.Order) {
	t.Helper()
	if _, err := vipclient.Command(t.Context(), h.paths(), name, o); err != nil {
		t.Fatalf("%s on %s: %v\n%s", name, h.Name, err, h.Tail())
	}
}

func (h *Host) moveVIPHere(ctx context.Context, vip string) error {
	_, err := vipclient.Command(ctx, h.paths(), "move", vipclient.Order{VIP: vip, Host: h.GossipName})
	return err
}

func (h *Host) Socket() string { return h.paths().Socket }

func (h *Host) Dir() string { return h.dir }

// Log returns the log of the VIP process, including its earlier runs.
func (h *Host) Log() string { return h.LogOf("vip") }

func (h *Host) Tail() string { return labhost.Tail(h.Log()) }

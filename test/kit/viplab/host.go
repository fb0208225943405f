package viplab

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/api/vipclient"
	"headgate/config"
	"headgate/sync/nginx/luapush"
	"headgate/sync/stream/forwarding"
	"headgate/test/kit/labhost"
)

// Host is an edge host. Its fields may be changed before its VIP process starts (again).
type Host struct {
	*labhost.Host
	Number     int      // the last part of its addresses
	GossipName string   // Name, unless two are to have the same
	Key        string   // file with the secret of gossip
	Settings   []string // more keys of vip, as "priority: 150"
	// Upgradable starts nginx from a process that ends at once: it starts no successor while its parent lives. Such a proxy is killed
	// when the test ends, and not before.
	Upgradable bool
	// StopDaemon is set by Daemon.
	StopDaemon func()

	lab     *Lab
	dir     string
	control *luapush.Client
	proxy   *labhost.Process
	master  int // of nginx, with Upgradable
	vip     *labhost.Process
	starts  int
	daemon  *forwarding.Client
}

func newHost(t testing.TB, l *Lab, name string, number int) *Host {
	t.Helper()
	h := &Host{Host: labhost.NewEdge(t, name), GossipName: name, Number: number, Key: l.key, lab: l, dir: filepath.Join(l.dir, name)}
	h.LogDir = h.dir
	l.join(t, h.Namespace, number)
	if err := os.MkdirAll(h.dir, 0o755); err != nil { //nolint:gosec // nginx's workers are of another user
		t.Fatal(err)
	}
	if l.config.Proxy != nil {
		l.config.Proxy.copyTo(t, h.dir)
		h.control = luapush.New(luapush.Config{Socket: filepath.Join(h.dir, "run", "proxy", "control.sock"), Timeout: time.Second})
		t.Cleanup(h.control.Close)
	}
	return h
}

// SpawnVIP starts the VIP process and returns at once.
func (h *Host) SpawnVIP(t testing.TB) {
	t.Helper()
	if err := os.WriteFile(h.file(), h.text(), 0o600); err != nil {
		t.Fatal(err)
	}
	h.starts++
	h.vip = h.Run(t, "vip", h.lab.config.Binary, "vip", "run", "--config", h.file())
}

func (h *Host) file() string { return filepath.Join(h.dir, "vip.yaml") }

// StartVIP starts the VIP process and waits until it answers.
func (h *Host) StartVIP(t testing.TB) {
	t.Helper()
	h.SpawnVIP(t)
	h.AwaitVIP(t)
}

// AwaitVIP waits until the VIP process answers and lists its VIPs.
func (h *Host) AwaitVIP(t testing.TB) {
	t.Helper()
	for deadline := time.Now().Add(WaitTimeout); ; rest() {
		s, err := h.ask()
		if err == nil && len(s.VIPs) == 0 && len(h.lab.config.VIPs) > 0 {
			err = errors.New("its speaker has not begun")
		}
		if err == nil {
			return
		}
		if !h.Running() || time.Now().After(deadline) {
			t.Fatalf("the VIP process of %s does not answer: %v\n%s", h.Name, err, h.Tail())
		}
	}
}

// Running reports whether the VIP process lives.
func (h *Host) Running() bool { return h.vip != nil && h.vip.Running() }

// StopVIP ends the VIP process as systemd does and waits for its end; cleanup follows, as in ExecStopPost.
func (h *Host) StopVIP(t testing.TB) {
	t.Helper()
	h.vip.Signal(t, syscall.SIGTERM)
	h.vip.Wait(t)
	if code := h.vip.ExitCode(); code != 0 {
		t.Fatalf("the VIP process of %s ended with %d:\n%s", h.Name, code, h.Tail())
	}
	h.Cleanup(t)
}

// KillVIP kills the VIP process with -9. No cleanup follows: the addresses stay as they would without systemd.
func (h *Host) KillVIP(t testing.TB) {
	t.Helper()
	h.vip.Signal(t, syscall.SIGKILL)
	h.vip.Wait(t)
}

// KillBoth kills the VIP process and nginx in one moment.
func (h *Host) KillBoth(t testing.TB) {
	t.Helper()
	h.vip.Signal(t, syscall.SIGKILL)
	h.proxy.Signal(t, syscall.SIGKILL)
	h.vip.Wait(t)
	h.proxy.Wait(t)
}

// FreezeVIP stops the VIP process where it stands, and waits until it has stopped.
func (h *Host) FreezeVIP(t testing.TB) { t.Helper(); h.vip.Freeze(t) }

// ThawVIP lets it go on.
func (h *Host) ThawVIP(t testing.TB) { t.Helper(); h.vip.Signal(t, syscall.SIGCONT) }

// PID is that of the VIP process.
func (h *Host) PID() int { return h.vip.PID() }

// ProxyPID is that of nginx's master, which leads a process group.
func (h *Host) ProxyPID() int { return h.proxy.PID() }

// Cleanup does what ExecStopPost does.
func (h *Host) Cleanup(t testing.TB) {
	t.Helper()
	if out, err := h.Command(t, "vip", "cleanup"); err != nil {
		t.Fatalf("clean up %s: %v\n%s", h.Name, err, out)
	}
}

// Command runs the binary on the host, with its configuration.
func (h *Host) Command(t testing.TB, arguments ...string) (string, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), WaitTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, h.lab.config.Binary, append(arguments, "--config", h.file())...) //nolint:gosec // the product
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

// ask is for callers that try again.
func (h *Host) ask() (vipclient.Status, error) { return h.askWithin(time.Second) }

func (h *Host) askWithin(limit time.Duration) (vipclient.Status, error) {
	ctx, cancel := context.WithTimeout(context.Background(), limit) // also at the end of a test
	defer cancel()
	return vipclient.Ask(ctx, h.paths())
}

// Status asks the VIP process.
func (h *Host) Status(t testing.TB) vipclient.Status {
	t.Helper()
	s, err := h.askWithin(WaitTimeout)
	if err != nil {
		t.Fatalf("%s: %v\n%s", h.Name, err, h.Tail())
	}
	return s
}

// Owner is the host that this one takes for the owner of its first VIP; "" also while it does not answer.
func (h *Host) Owner() string {
	s, err := h.ask()
	if err != nil || len(s.VIPs) == 0 {
		return ""
	}
	return string(s.VIPs[0].Owner)
}

// Order tells the VIP process to do something: "move", "release", "drain", "undrain".
func (h *Host) Order(t testing.TB, name string, o vipclient.Order) {
	t.Helper()
	if _, err := vipclient.Command(t.Context(), h.paths(), name, o); err != nil {
		t.Fatalf("%s on %s: %v\n%s", name, h.Name, err, h.Tail())
	}
}

// move asks for a VIP to come to this host.
func (h *Host) move(ctx context.Context, vip string) error {
	_, err := vipclient.Command(ctx, h.paths(), "move", vipclient.Order{VIP: vip, Host: h.GossipName})
	return err
}

// Socket is the path at which the VIP process answers.
func (h *Host) Socket() string { return h.paths().Socket }

// Dir is the folder of the host's files.
func (h *Host) Dir() string { return h.dir }

// Log is what the VIP process has said so far, over all its runs.
func (h *Host) Log() string { return h.LogOf("vip") }

// Tail is the end of Log.
func (h *Host) Tail() string { return labhost.Tail(h.Log()) }

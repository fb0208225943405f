package boot

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
)

// The test hosts are attached to a bridge, on which the test process has two addresses.
// The API server and the backend need different addresses, because headgate refuses to proxy requests to an API server's address.
const (
	bridge         = "edge0"
	serverAddress  = "10.77.0.1" // for the API server, and as the hosts' default gateway
	backendAddress = "10.77.0.2"
)

// bootTimeout is how long a host may take to boot, or to serve after a start, on a busy machine.
const bootTimeout = time.Minute

// makeBridge creates the bridge in this process's network namespace, once.
// The bridge gets a fixed MAC address. Otherwise the bridge would borrow the MAC address of a host's port, and get another one when that
// host goes down. The remaining host could then no longer reach the backend.
var makeBridge = sync.OnceValue(func() error {
	if os.Getenv(labDirEnv) == "" { // runInOwnProcess sets this variable for its child process
		return errors.New("the test has no network namespace of its own: call runInOwnProcess first")
	}
	return shell(context.Background(), "", `ip link add "$1" address 02:00:00:00:77:01 type bridge &&
		ip addr add "$2/24" dev "$1" && ip addr add "$3/24" dev "$1" && ip link set "$1" up`,
		bridge, serverAddress, backendAddress)
})

// host is a Debian system that is booted, with systemd, in a systemd-nspawn container.
type host struct {
	name, address string
	root          string   // the folder that the host sees as /
	cgroups       []string // the folders of the host's cgroups
	nspawn        *exec.Cmd
	ended         chan struct{} // closed when nspawn has ended
	consolePath   string
	started       time.Time // when the last boot began
	ports         []port    // if there are none, the host has the one interface host0
}

// port is an Ethernet interface of a host, and the bridge to which its cable leads.
type port struct{ name, bridge string }

// switchPort returns the name of the bridge's end of a cable.
func (h *host) switchPort(p port) string { return h.name + "-" + p.name }

// newHost creates and boots a host with the address 10.77.0.<lastOctet>. The prepare functions can change the host's files before it boots.
func newHost(t *testing.T, l lab, name string, lastOctet int, prepare ...func(*testing.T, *host)) *host {
	t.Helper()
	return newHostFromImage(t, l, l.baseImage(), name, lastOctet, append([]func(*testing.T, *host){useNetworkd}, prepare...)...)
}

func useNetworkd(t *testing.T, h *host) {
	h.write(t, "/etc/systemd/network/10-host0.network",
		fmt.Sprintf("[Match]\nName=host0\n[Network]\nAddress=%s/24\nGateway=%s\nIPv6AcceptRA=no\n", h.address, serverAddress))
	// Enable systemd-networkd with the symlink that `systemctl enable` would create.
	enableLink := h.path("/etc/systemd/system/multi-user.target.wants/systemd-networkd.service")
	if err := os.Symlink("/usr/lib/systemd/system/systemd-networkd.service", enableLink); err != nil && !errors.Is(err, os.ErrExist) {
		t.Fatal(err)
	}
}

func newHostFromImage(t *testing.T, l lab, image, name string, lastOctet int, prepare ...func(*testing.T, *host)) *host {
	t.Helper()
	if err := makeBridge(); err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(l.dir, name)
	h := &host{
		name: name, address: fmt.Sprintf("10.77.0.%d", lastOctet), root: filepath.Join(dir, "root"), consolePath: filepath.Join(dir, "console"),
	}
	for _, d := range []string{h.root, filepath.Join(dir, "upper"), filepath.Join(dir, "work")} {
		if err := os.MkdirAll(d, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	options := fmt.Sprintf("lowerdir=%s,upperdir=%s,workdir=%s", image, filepath.Join(dir, "upper"), filepath.Join(dir, "work"))
	if err := syscall.Mount("overlay", h.root, "overlay", 0, options); err != nil {
		t.Fatalf("mount the root of %s: %v", name, err)
	}
	t.Cleanup(func() { _ = syscall.Unmount(h.root, syscall.MNT_DETACH) })
	h.write(t, "/etc/hostname", name+"\n")
	h.write(t, "/etc/resolv.conf", "nameserver 127.0.0.1\n") // the base image has the build machine's resolv.conf
	h.write(t, "/etc/apt/sources.list", "deb [trusted=yes] file:/repo ./\n")
	if err := os.RemoveAll(h.path("/etc/apt/sources.list.d")); err != nil {
		t.Fatal(err)
	}
	for _, change := range prepare {
		change(t, h)
	}
	h.makeCgroups(t)
	t.Cleanup(func() {
		if t.Failed() {
			console, _ := os.ReadFile(h.consolePath)
			t.Logf("end of the console of %s:\n%s", name, console[max(0, len(console)-1000):])
			out, _ := h.run(context.WithoutCancel(t.Context()), "journalctl", "--no-pager", "-o", "short-precise", "-n", "150", "-u",
				"headgate*", "-u", "nginx")
			t.Logf("journal of %s:\n%s", name, out)
		}
		h.powerOff()
		for _, c := range h.cgroups {
			removeCgroup(c)
		}
	})
	h.boot(t, l)
	return h
}

// makeCgroups gives the host its own cgroups, because two containers in the same cgroup would kill each other's services.
func (h *host) makeCgroups(t *testing.T) {
	t.Helper()
	roots := []string{"/sys/fs/cgroup"}
	if _, err := os.Stat("/sys/fs/cgroup/cgroup.procs"); err != nil {
		// The machine uses the hybrid cgroup layout, in which systemd has one hierarchy for cgroup v2 and one for v1.
		roots = []string{"/sys/fs/cgroup/unified", "/sys/fs/cgroup/systemd"}
	}
	for _, r := range roots {
		dir := filepath.Join(r, fmt.Sprintf("headgate-boot-%d-%s", os.Getpid(), h.name))
		if err := os.Mkdir(dir, 0o755); err != nil { // the usual mode of a cgroup
			t.Fatal(err)
		}
		h.cgroups = append(h.cgroups, dir)
	}
}

// removeCgroup removes a cgroup and its children. A cgroup that still contains a process is left behind.
func removeCgroup(dir string) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return
	}
	for _, e := range entries {
		if e.IsDir() {
			removeCgroup(filepath.Join(dir, e.Name()))
		}
	}
	_ = os.Remove(dir) // a leftover cgroup does no harm
}

// path returns the path on the test machine of a file on the host.
func (h *host) path(name string) string { return filepath.Join(h.root, name) }

func (h *host) write(t *testing.T, name, content string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(h.path(name)), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(h.path(name), []byte(content), 0o644); err != nil {
		t.Fatal(err)
	}
}

func (h *host) read(t *testing.T, name string) string {
	t.Helper()
	content, err := os.ReadFile(h.path(name))
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}

func (h *host) boot(t *testing.T, l lab) {
	t.Helper()
	console, err := os.OpenFile(h.consolePath, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644) // the console log is not secret
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = console.Close() }() // nspawn has its own copy of the descriptor
	// systemd-nspawn must start inside the host's cgroups. So a script takes the arguments "CGROUP... systemd-nspawn OPTION...". It moves
	// itself into each cgroup, and then executes the remaining arguments as a command.
	const joinCgroups = `while [ "$1" != systemd-nspawn ]; do echo $$ > "$1/cgroup.procs"; shift; done; exec "$@"`
	arguments := append([]string{"-c", joinCgroups, "bash"}, h.cgroups...)
	arguments = append(arguments, "systemd-nspawn", "--quiet", "-D", h.root, "-M", h.name, "--boot", "--register=no", "--keep-unit",
		"--console=pipe", "--notify-ready=no", "--resolv-conf=off", "--timezone=off", "--link-journal=no",
		"--bind-ro="+l.repository()+":/repo",
		// headgate uses pidfd_getfd to pass nginx's listening sockets from a killed master to the next one. Real hosts allow this system
		// call, but nspawn blocks it by default.
		"--system-call-filter=pidfd_getfd")
	arguments = append(arguments, h.networkOptions()...)
	for _, p := range h.ports { // The kernel removes the interfaces of the last boot only after a delay.
		product.Must(t, shell(t.Context(), "", `ip link del "$1" 2>/dev/null || true`, h.switchPort(p)))
	}
	h.nspawn = exec.CommandContext(context.WithoutCancel(t.Context()), "bash", arguments...) // the test builds the arguments
	h.nspawn.Env = append(os.Environ(), "SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1")
	h.nspawn.Stdout, h.nspawn.Stderr = console, console
	h.nspawn.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	h.started = time.Now()
	if err := h.nspawn.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	h.ended = ended
	go func(cmd *exec.Cmd) {
		_ = cmd.Wait() // the exit status stays available in ProcessState
		close(ended)
	}(h.nspawn)
	h.plugInCables(t)
	h.awaitBoot(t)
}

// networkOptions makes systemd-nspawn create the host's interfaces. They get the same MAC addresses at each boot.
func (h *host) networkOptions() (options []string) {
	if len(h.ports) == 0 {
		return []string{"--network-bridge=" + bridge}
	}
	for _, p := range h.ports {
		options = append(options, "--network-veth-extra="+h.switchPort(p)+":"+p.name)
	}
	return options
}

func (h *host) plugInCables(t *testing.T) {
	t.Helper()
	for _, p := range h.ports {
		product.Within(t, bootTimeout, func() error {
			return shell(t.Context(), "", `ip link set "$1" master "$2" up`, h.switchPort(p), p.bridge)
		})
	}
}

func (h *host) awaitBoot(t *testing.T) {
	t.Helper()
	err := product.Poll(bootTimeout, func() error {
		out, _ := h.run(t.Context(), "systemctl", "is-system-running")
		if state := strings.TrimSpace(out); state != "running" && state != "degraded" {
			return fmt.Errorf("%s has not booted within %s: %s", h.name, bootTimeout, state)
		}
		return nil
	})
	// If headgate is not installed yet, it cannot have caused the timeout. SetupTimedOut then ends the test, and blames the test machine.
	// Otherwise, headgate's units may have blocked the boot, which is a real failure.
	_, statErr := os.Stat(h.path("/usr/bin/headgate"))
	isInstalled := statErr == nil
	if err != nil && !isInstalled {
		needs.SetupTimedOut(t, err)
	}
	product.Must(t, err)
}

// initPID returns the PID of the host's systemd, as the test process sees it. It returns 0 if the host is down.
func (h *host) initPID() int {
	if h.nspawn == nil || h.nspawn.Process == nil {
		return 0
	}
	children, err := netns.Children(h.nspawn.Process.Pid)
	if err != nil {
		return 0
	}
	for _, child := range children {
		comm, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(child), "comm"))
		if err == nil && strings.TrimSpace(string(comm)) == "systemd" {
			return child
		}
	}
	return 0
}

func (h *host) run(ctx context.Context, command ...string) (string, error) {
	var out bytes.Buffer
	err := h.runTo(ctx, &out, command...)
	return out.String(), err
}

// runTo runs a command on the host as a transient systemd unit, and streams its output to w.
func (h *host) runTo(ctx context.Context, w io.Writer, command ...string) error {
	pid := h.initPID()
	if pid == 0 {
		return errors.New(h.name + " is down")
	}
	arguments := append([]string{"-t", strconv.Itoa(pid), "-m", "-u", "-i", "-n", "-p", "-C", "-r", "-w", "--",
		"systemd-run", "--quiet", "--pipe", "--wait", "--collect", "--"}, command...)
	cmd := exec.CommandContext(ctx, "nsenter", arguments...) // the commands are the tests' own
	cmd.Stdout, cmd.Stderr = w, w
	return cmd.Run()
}

func (h *host) mustRun(t *testing.T, script string) string {
	t.Helper()
	out, err := h.run(t.Context(), "sh", "-c", script)
	if err != nil {
		t.Fatalf("%s: %s: %v\n%s", h.name, script, err, out)
	}
	return out
}

func (h *host) mustFail(t *testing.T, script string) string {
	t.Helper()
	out, err := h.run(t.Context(), "sh", "-c", script)
	if _, ok := errors.AsType[*exec.ExitError](err); !ok {
		t.Fatalf("%s: %s did not fail: %v\n%s", h.name, script, err, out)
	}
	return out
}

func (h *host) apt(t *testing.T, arguments string) string {
	t.Helper()
	return h.mustRun(t, "export DEBIAN_FRONTEND=noninteractive; apt-get -qq update && apt-get -y -qq "+arguments+" 2>&1")
}

func (h *host) unitState(t *testing.T, unit string) string {
	t.Helper()
	// The error can be ignored, because the output of a failed command matches no state.
	out, _ := h.run(t.Context(), "systemctl", "show", "--value", "-p", "ActiveState", unit)
	return strings.TrimSpace(out)
}

func (h *host) reboot(t *testing.T, l lab) {
	t.Helper()
	_, _ = h.run(t.Context(), "systemctl", "reboot") // the shutdown may kill the command
	h.awaitShutdown(t)
	h.boot(t, l)
}

func (h *host) awaitShutdown(t *testing.T) {
	t.Helper()
	select {
	case <-h.ended:
	case <-time.After(bootTimeout):
		t.Fatalf("%s does not go down", h.name)
	}
}

// powerOff simulates a power failure. It takes the link down first, so that the dying processes cannot close their connections.
// systemd-nspawn names the bridge's end of that link "vb-" followed by the host's name.
func (h *host) powerOff() {
	_ = exec.CommandContext(context.Background(), "ip", "link", "set", "vb-"+h.name, "down").Run() // the link may be gone
	if pid := h.initPID(); pid > 1 {
		_ = syscall.Kill(pid, syscall.SIGKILL) // the process may have exited already
	}
	if h.ended != nil {
		<-h.ended
	}
}

// assertStopped checks that the host serves no requests. It then waits until port 80 is closed and no process matches the pgrep pattern.
// Waiting is necessary because a worker may still be exiting or be a zombie, and because the daemon's `nginx -t` briefly opens the port.
func (h *host) assertStopped(t *testing.T, pattern string) {
	t.Helper()
	if err := get(newClient(h.address)); err == nil {
		t.Error("a request is answered after a stop")
	}
	product.Within(t, bootTimeout, func() error {
		if left := h.mustRun(t, "pgrep -a '"+pattern+"' || true"); left != "" {
			return fmt.Errorf("processes after a stop:\n%s", left)
		}
		return checkPortClosed(h.address, "80")
	})
}

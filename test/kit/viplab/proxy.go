package viplab

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"headgate/test/kit/labhost"
)

// Proxy holds the files with which a test host can run nginx without a headgate daemon. Each host gets its own copy.
//
// The files are nginx.conf, the Lua code, and the file from which nginx restores its routing state at startup.
type Proxy struct {
	dir         string // contains run/ and state/
	nginxBinary string
}

const listenersYAML = `listeners: {http: ["0.0.0.0:80", "[::]:80"], https: []}`

// GenerateProxy runs the headgate daemon once to generate the files, and stops it when nginx has applied a complete configuration.
// Without Kubernetes objects, nginx responds to every request with 404.
func GenerateProxy(t testing.TB, headgateBinary string, objects ...string) *Proxy {
	t.Helper()
	dir := shortTempDir(t)
	manifests := filepath.Join(dir, "manifests")
	if err := os.Mkdir(manifests, 0o755); err != nil {
		t.Fatal(err)
	}
	if len(objects) > 0 {
		if err := os.WriteFile(filepath.Join(manifests, "site.yaml"), []byte(strings.Join(objects, "\n")), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	file := filepath.Join(dir, "headgate.yaml")
	text := fmt.Sprintf(`manifests: [%q]
%s
proxy: {mode: managed, stopWithDaemon: true, workerProcesses: 1}
metrics: {listen: ""}
status: {enabled: false}
reach: {mode: pod}
stateDir: %q
runtimeDir: %q
`, manifests, listenersYAML, filepath.Join(dir, "state"), filepath.Join(dir, "run"))
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	p := &Proxy{dir: dir}
	p.runDaemonUntilReady(t, headgateBinary, file)
	return p
}

// runDaemonUntilReady runs the daemon in its own network namespace, where port 80 is free. It also records which nginx executable the
// daemon has started.
func (p *Proxy) runDaemonUntilReady(t testing.TB, headgateBinary, configFile string) {
	t.Helper()
	var log bytes.Buffer
	daemon := exec.CommandContext(context.WithoutCancel(t.Context()), headgateBinary, "run", "--config", configFile)
	daemon.Stdout, daemon.Stderr = &log, &log
	daemon.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Setpgid: true}
	if err := daemon.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1) // buffered, so that the goroutine never blocks
	go func() { ended <- daemon.Wait() }()
	defer func() {
		_ = daemon.Process.Signal(syscall.SIGTERM)
		<-ended
	}()
	for deadline := time.Now().Add(WaitTimeout); ; sleepPollInterval() {
		// Ignore the exit code, because the status is degraded while the daemon starts.
		out, _ := exec.CommandContext(t.Context(), headgateBinary, "status", "--config", configFile, "-o", "json").Output()
		var status struct {
			Ready    bool
			Revision struct{ Applied uint64 }
			Proxy    struct{ MasterPID int }
		}
		if json.Unmarshal(out, &status) == nil && status.Ready && status.Revision.Applied > 0 {
			exe, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", status.Proxy.MasterPID))
			if err != nil {
				t.Fatal(err)
			}
			p.nginxBinary = exe
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("the daemon is not ready:\n%s\n%s", out, log.String())
		}
	}
}

// copyTo copies the files into a host's directory, and rewrites the paths in nginx.conf to point there.
func (p *Proxy) copyTo(t testing.TB, dir string) {
	t.Helper()
	err := filepath.WalkDir(p.dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		relativePath, err := filepath.Rel(p.dir, path)
		if err != nil {
			return err
		}
		return p.copyEntry(relativePath, entry, dir)
	})
	if err != nil {
		t.Fatalf("copy the proxy: %v", err)
	}
}

// copyEntry copies one file, or creates one directory, under hostDir. It skips sockets and PID files, which belong to a stopped process.
func (p *Proxy) copyEntry(relativePath string, entry fs.DirEntry, hostDir string) error {
	source := filepath.Join(p.dir, relativePath)
	destination := filepath.Join(hostDir, relativePath)
	info, err := entry.Info()
	if err != nil {
		return err
	}
	if entry.IsDir() {
		if err := os.MkdirAll(destination, info.Mode().Perm()); err != nil {
			return err
		}
		return os.Chmod(destination, info.Mode().Perm()) // MkdirAll applies the umask, and leaves an existing directory unchanged.
	}
	if !entry.Type().IsRegular() || strings.HasSuffix(source, ".pid") {
		return nil
	}
	text, err := os.ReadFile(source)
	if err != nil {
		return err
	}
	if filepath.Base(source) == "nginx.conf" {
		text = bytes.ReplaceAll(text, []byte(p.dir+"/"), []byte(hostDir+"/"))
	}
	return os.WriteFile(destination, text, info.Mode().Perm())
}

func (h *Host) StartProxy(t testing.TB) {
	t.Helper()
	h.SpawnProxy(t)
	h.AwaitProxy(t)
}

// SpawnProxy starts nginx without the daemon, as its systemd unit does. It does not wait until a worker serves requests.
func (h *Host) SpawnProxy(t testing.TB) {
	t.Helper()
	sockets, err := filepath.Glob(filepath.Join(h.dir, "run", "proxy", "*.sock"))
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range sockets { // left behind by a killed nginx
		if err := os.Remove(s); err != nil {
			t.Fatal(err)
		}
	}
	prefix := filepath.Join(h.dir, "run")
	command := []string{h.lab.config.Proxy.nginxBinary, "-p", prefix + "/", "-c", filepath.Join(prefix, "nginx.conf")}
	if h.Upgradable {
		h.spawnUpgradableProxy(t, command)
		return
	}
	h.proxy = h.Run(t, "proxy", command...)
}

// spawnUpgradableProxy starts nginx so that UpgradeProxy works. nginx refuses a binary upgrade while its parent process is alive. So a
// short-lived shell starts nginx, writes its PID to a file, and exits once nginx's control socket exists.
func (h *Host) spawnUpgradableProxy(t testing.TB, command []string) {
	t.Helper()
	pidFile := filepath.Join(h.dir, "master.pid")
	const script = `cd "$0"; "$@" & echo $! > master.pid; until [ -S run/proxy/control.sock ]; do sleep 0.01; done`
	h.proxy = h.Run(t, "proxy", append([]string{"/bin/sh", "-c", script, h.dir}, command...)...)
	h.proxy.Wait(t)
	text, err := os.ReadFile(pidFile) // a file that the lab has created
	if err == nil {
		h.masterPID, err = strconv.Atoi(strings.TrimSpace(string(text)))
	}
	if err != nil {
		t.Fatal(err)
	}
}

// AwaitProxy waits until nginx's control socket reports a worker and an applied configuration (a revision above 0).
func (h *Host) AwaitProxy(t testing.TB) {
	t.Helper()
	var lastErr error
	for deadline := time.Now().Add(WaitTimeout); ; sleepPollInterval() {
		lastErr = h.checkProxyReady(t.Context())
		if lastErr == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("the proxy of %s does not serve: %v\n%s", h.Name, lastErr, h.proxy.Tail())
		}
	}
}

func (h *Host) checkProxyReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	state, err := h.control.State(ctx)
	if err == nil && (state.Revision == 0 || len(state.Workers) == 0) {
		err = fmt.Errorf("revision %d, %d workers", state.Revision, len(state.Workers))
	}
	return err
}

// UpgradeProxy performs nginx's binary upgrade: SIGUSR2 starts a new master on the same sockets, and SIGQUIT stops the old master once
// the new one serves. The host must be Upgradable.
func (h *Host) UpgradeProxy(t testing.TB) {
	t.Helper()
	oldMaster, oldWorkers := h.masterPID, labhost.Children(h.masterPID)
	h.signalMaster(t, oldMaster, syscall.SIGUSR2)
	// Wait for the new master, and store its PID in h.masterPID. It is a new child of the old master that, unlike a worker, has children too.
	for deadline := time.Now().Add(WaitTimeout); h.masterPID == oldMaster; sleepPollInterval() {
		for _, pid := range labhost.Children(oldMaster) {
			if !slices.Contains(oldWorkers, pid) && len(labhost.Children(pid)) > 0 {
				h.masterPID = pid
			}
		}
		if time.Now().After(deadline) {
			t.Fatalf("the nginx of %s has no successor:\n%s", h.Name, h.proxy.Tail())
		}
	}
	h.AwaitProxy(t)
	h.signalMaster(t, oldMaster, syscall.SIGQUIT)
	// Wait for the old master to exit, because the new master refuses another upgrade until then.
	for deadline := time.Now().Add(WaitTimeout); !labhost.Ended(oldMaster); sleepPollInterval() {
		if time.Now().After(deadline) {
			t.Fatalf("the old nginx of %s does not end:\n%s", h.Name, h.proxy.Tail())
		}
	}
}

func (h *Host) signalMaster(t testing.TB, masterPID int, s syscall.Signal) {
	t.Helper()
	if err := syscall.Kill(masterPID, s); err != nil {
		t.Fatalf("%s to the nginx of %s: %v\n%s", s, h.Name, err, h.proxy.Tail())
	}
}

func (h *Host) KillProxy(t testing.TB) {
	t.Helper()
	h.proxy.Signal(t, syscall.SIGKILL)
	h.proxy.Wait(t)
}

// FreezeProxy suspends nginx, so that it neither accepts connections nor responds.
func (h *Host) FreezeProxy(t testing.TB) { t.Helper(); h.proxy.Freeze(t) }

func (h *Host) ThawProxy(t testing.TB) { t.Helper(); h.proxy.Signal(t, syscall.SIGCONT) }

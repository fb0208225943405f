package nginxproc

import (
	"context"
	"errors"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"headgate/sync/nginx/luapush"
)

func (env *nginxTestEnv) daemonizedConf(generation, initLua string) Conf {
	env.t.Helper()
	c := env.conf(generation, initLua, "")
	text := strings.Replace(string(c.Text), "daemon off;", "daemon on;", 1)
	c.Text = []byte(strings.Replace(text, "pid "+env.path("nginx.pid")+";", "", 1))
	return c
}

// newUnitProxy returns a Proxy for one command of nginx's systemd unit. Each command is a new process, so it knows no master yet.
func (env *nginxTestEnv) newUnitProxy() *Proxy {
	cfg := env.proxyConfig()
	cfg.Mode = External
	cfg.PIDFile = env.path("nginx.pid")
	cfg.Candidate = env.path("nginx.conf.boot")
	cfg.StopTimeout = 5 * time.Second
	return New(cfg)
}

func (env *nginxTestEnv) launch(c Conf) process {
	env.t.Helper()
	if err := env.newUnitProxy().Install(env.t.Context(), c); err != nil {
		env.t.Fatal(err)
	}
	return env.launchInSubprocess()
}

const launchDirEnv = "HEADGATE_TEST_LAUNCH"

// launchInSubprocess starts a master from a short-lived process, as the systemd unit does.
// nginx ignores the upgrade signal USR2 until its parent has exited.
func (env *nginxTestEnv) launchInSubprocess() process {
	env.t.Helper()
	cmd := exec.CommandContext(env.t.Context(), os.Args[0], "-test.run=^TestHelperLaunch$")
	cmd.Env = append(os.Environ(), launchDirEnv+"="+env.dir)
	cmd.Stderr = os.Stderr // not a pipe: nginx would keep it open
	if err := cmd.Run(); err != nil {
		env.t.Fatal(err)
	}
	master, ok := env.newUnitProxy().masterByPIDFile()
	if !ok {
		env.t.Fatal("no master after Launch has returned")
	}
	return master
}

// TestHelperLaunch is not a real test. It is the subprocess of launchInSubprocess.
func TestHelperLaunch(t *testing.T) {
	dir := os.Getenv(launchDirEnv)
	if dir == "" {
		return
	}
	inst, err := Detect(t.Context(), Search{Binary: os.Getenv("HEADGATE_TEST_PROXY")})
	if err != nil {
		t.Fatal(err)
	}
	env := &nginxTestEnv{
		t: t, dir: dir, installation: inst,
		client: luapush.New(luapush.Config{Socket: filepath.Join(dir, "control.sock"), Timeout: 10 * time.Second}),
	}
	defer env.client.Close()
	if err := env.newUnitProxy().Launch(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// startTraffic keeps sending requests on new connections. The returned function stops that, and fails the test if any request failed.
func (env *nginxTestEnv) startTraffic() (stop func()) {
	ctx, cancel := context.WithCancel(env.t.Context())
	failed := make(chan error, 1)
	go func() {
		client := &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
		for ctx.Err() == nil {
			response, err := client.Get(env.url())
			if err != nil {
				failed <- err
				return
			}
			_ = response.Body.Close()
		}
		failed <- nil
	}()
	return func() {
		env.t.Helper()
		cancel()
		if err := <-failed; err != nil {
			env.t.Errorf("a request failed: %v", err)
		}
	}
}

func (env *nginxTestEnv) url() string { return "http://127.0.0.1:" + strconv.Itoa(env.port) + "/" }

func TestLaunchStartsOneMaster(t *testing.T) {
	env := newNginxTestEnv(t)
	master := env.launch(env.daemonizedConf("one", ""))
	if !env.serves("one")() {
		t.Error("it does not serve after Launch has returned")
	}
	if err := env.newUnitProxy().Launch(t.Context()); !errors.Is(err, ErrRunning) {
		t.Errorf("a second start: %v", err)
	}
	if parent, ok := inspectProcess(master.parent); ok && parent.pid == os.Getpid() {
		t.Error("nginx is our child, and ignores USR2")
	}
	if err := env.newUnitProxy().Quit(t.Context()); err != nil {
		t.Error(err)
	}
	if master.alive() {
		t.Error("the master lives after Quit")
	}
}

func TestLaunchReportsAFailedStart(t *testing.T) {
	env := newNginxTestEnv(t)
	// `nginx -t` does not run the Lua code, so Install accepts this configuration. The Lua error occurs only when nginx starts.
	if err := env.newUnitProxy().Install(t.Context(), env.daemonizedConf("one", `error("no")`)); err != nil {
		t.Fatal(err)
	}
	var failure *ReloadError
	if err := env.newUnitProxy().Launch(t.Context()); !errors.As(err, &failure) {
		t.Errorf("got %v, want a ReloadError", err)
	}
}

// TestReplacingTheMasterLosesNoRequests replaces the master six times under load. Each step either kills the master and launches a new one,
// or upgrades the binary.
func TestReplacingTheMasterLosesNoRequests(t *testing.T) {
	env := newNginxTestEnv(t)
	master := env.launch(env.daemonizedConf("one", "")) // always the current master; each step updates it
	stopTraffic := env.startTraffic()
	for i, step := range []struct {
		kill    func() error
		upgrade bool
	}{
		{kill: func() error { return master.signal(unix.SIGKILL) }},
		{kill: func() error { return env.newUnitProxy().KillMaster(t.Context()) }},
		{upgrade: true},
		{upgrade: true},
		{kill: func() error { return env.newUnitProxy().KillMaster(t.Context()) }},
		{upgrade: true},
	} {
		before := master
		if step.upgrade {
			p := env.newUnitProxy()
			if _, err := p.Upgrade(t.Context()); err != nil {
				t.Fatalf("step %d: %v", i, err)
			}
			master = p.master
		} else {
			if err := step.kill(); err != nil {
				t.Fatalf("step %d: %v", i, err)
			}
			env.eventually("the end of the master", func() bool { return !before.alive() })
			master = env.launchInSubprocess()
		}
		if master.same(before) || !master.alive() {
			t.Fatalf("step %d: the master is %d, before %d", i, master.pid, before.pid)
		}
	}
	stopTraffic()
	if err := env.newUnitProxy().Quit(t.Context()); err != nil {
		t.Error(err)
	}
	if remaining, err := socketHolders(env.path("control.sock")); err != nil || len(remaining) > 0 {
		t.Errorf("%d processes are left, %v", len(remaining), err)
	}
}

func TestUpgradeAndReloadWithoutAMaster(t *testing.T) {
	env := newNginxTestEnv(t)
	if err := env.newUnitProxy().Install(t.Context(), env.daemonizedConf("one", "")); err != nil {
		t.Fatal(err)
	}
	if _, err := env.newUnitProxy().Upgrade(t.Context()); !errors.Is(err, ErrNotRunning) {
		t.Errorf("Upgrade returned %v, want ErrNotRunning", err)
	}
	if err := env.newUnitProxy().CheckAndReload(t.Context()); !errors.Is(err, ErrNotRunning) {
		t.Errorf("CheckAndReload returned %v, want ErrNotRunning", err)
	}
}

func TestUpgradeThatFails(t *testing.T) {
	env := newNginxTestEnv(t)
	master := env.launch(env.daemonizedConf("one", ""))
	if err := env.newUnitProxy().Install(t.Context(), env.daemonizedConf("two", `error("no")`)); err != nil {
		t.Fatal(err)
	}
	cfg := env.newUnitProxy().cfg
	cfg.ReloadTimeout = time.Second
	if _, err := New(cfg).Upgrade(t.Context()); err == nil {
		t.Fatal("the upgrade succeeded although the new master cannot start")
	}
	if !master.alive() || !env.serves("one")() {
		t.Error("the old master has stopped serving")
	}
}

func TestCheckAndReload(t *testing.T) {
	env := newNginxTestEnv(t)
	env.launch(env.daemonizedConf("one", ""))
	if err := os.WriteFile(env.path("nginx.conf"), []byte("nonsense;"), 0o600); err != nil {
		t.Fatal(err)
	}
	var refused *ConfError
	if err := env.newUnitProxy().CheckAndReload(t.Context()); !errors.As(err, &refused) {
		t.Errorf("got %v, want a ConfError", err)
	}
	if err := env.newUnitProxy().Install(t.Context(), env.daemonizedConf("two", "")); err != nil {
		t.Fatal(err)
	}
	if err := env.newUnitProxy().CheckAndReload(t.Context()); err != nil {
		t.Error(err)
	}
	env.eventually("the new generation", env.serves("two"))
}

// If the configured binary is not the binary of the running master, both a reload and an upgrade must fail and ask for a restart.
func TestChangedBinaryNeedsARestart(t *testing.T) {
	env := newNginxTestEnv(t)
	master := env.launch(env.daemonizedConf("1", ""))
	// A copy of the binary under another path counts as another binary.
	other := env.path("other-nginx")
	content, err := os.ReadFile(env.installation.Binary)
	if err == nil {
		err = os.WriteFile(other, content, 0o700)
	}
	if err != nil {
		t.Fatal(err)
	}
	env.installation.Binary = other
	_, upgradeErr := env.newUnitProxy().Upgrade(t.Context())
	reloadErr := env.newUnitProxy().CheckAndReload(t.Context())
	want := " is running (PID " + strconv.Itoa(master.pid) + ") instead of " + other + ": run systemctl restart"
	for _, err := range []error{reloadErr, upgradeErr} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error containing %q", err, want)
		}
	}
	if currentMaster, ok := env.newUnitProxy().masterByPIDFile(); !ok || !currentMaster.same(master) {
		t.Errorf("master %d became %+v", master.pid, currentMaster)
	}
}

// A daemon that runs as a different user than nginx may not signal the master. It must then ask systemd to reload the unit.
func TestReloadFallsBackToSystemd(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("becoming another user needs root")
	}
	env := newNginxTestEnv(t)
	unitReloads := 0
	cfg := env.proxyConfig()
	cfg.Mode = External
	cfg.PIDFile = env.path("nginx.pid")
	cfg.ReloadUnit = func(context.Context) error {
		unitReloads++
		return nil
	}
	p := New(cfg)
	env.launch(env.daemonizedConf("one", ""))
	if !p.Adopt(t.Context()) {
		t.Fatal("not adopted")
	}
	if err := p.triggerReload(t.Context()); err != nil || unitReloads != 0 {
		t.Errorf("%v; the unit was asked %d times although a signal is permitted", err, unitReloads)
	}
	// runAsNobody runs f as an unprivileged user. The raw system call changes the UID of one thread only.
	runAsNobody := func(f func() error) error {
		done := make(chan error)
		go func() {
			runtime.LockOSThread() // never unlocked, so that Go discards the thread afterwards
			const nobody = 65534
			if _, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, nobody, nobody, nobody); errno != 0 {
				done <- errno
				return
			}
			done <- f()
		}()
		return <-done
	}
	reload := func() error { return p.triggerReload(t.Context()) }
	if err := runAsNobody(reload); err != nil {
		t.Errorf("the reload as another user failed: %v", err)
	}
	if unitReloads != 1 {
		t.Errorf("the unit was asked %d times, want once", unitReloads)
	}
	p.cfg.ReloadUnit = nil
	if err := runAsNobody(reload); !errors.Is(err, os.ErrPermission) {
		t.Errorf("without ReloadUnit: got %v, want a permission error", err)
	}
}

func TestOnlyDeadSocketsAreRemoved(t *testing.T) {
	env := newNginxTestEnv(t)
	socket, err := net.ListenUnix("unix", &net.UnixAddr{Name: env.path("control.sock"), Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	socket.SetUnlinkOnClose(false)
	if err := env.newUnitProxy().RemoveDeadSockets(t.Context()); err != nil {
		t.Fatal(err)
	}
	if isMissing(env.path("control.sock")) {
		t.Error("a socket that is listened on was removed")
	}
	if err := socket.Close(); err != nil {
		t.Fatal(err)
	}
	if err := env.newUnitProxy().RemoveDeadSockets(t.Context()); err != nil {
		t.Error(err)
	}
	if !isMissing(env.path("control.sock")) {
		t.Error("a dead socket is still there")
	}
}

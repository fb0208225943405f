package nginxproc

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"text/template"
	"time"

	"golang.org/x/sys/unix"

	"headgate/sync/nginx/luapush"
	"headgate/test/kit/needs"
)

// confTemplate is a minimal nginx.conf. The generation is the name of a configuration, such as "one". GET / responds with it, so that tests
// can see which configuration is active.
//
// Like the real nginx.conf, it reports its state on the control socket: an ID of this start of nginx ("boot"), the master's PID, and each
// worker's generation. For that, a worker records its generation in the shared dict, under the key "w/<PID>".
var confTemplate = template.Must(template.New("").Parse(`
{{range .Modules}}load_module {{.}};
{{end}}daemon off;
worker_processes 1;
pid {{.Dir}}/nginx.pid;
error_log {{.Dir}}/error.log;
events { worker_connections 64; }
http {
    access_log off;
    client_body_temp_path {{.Dir}}/t1; proxy_temp_path {{.Dir}}/t2; fastcgi_temp_path {{.Dir}}/t3;
    uwsgi_temp_path {{.Dir}}/t4; scgi_temp_path {{.Dir}}/t5;
    lua_package_path "{{.LuaPath}};;";
    lua_package_cpath "{{.LuaCPath}};;";
    lua_shared_dict meta 1m;
    init_by_lua_block {
        require("ffi").cdef("int getppid(void);")
        ngx.shared.meta:safe_add("boot", tostring(ngx.now()))
        {{.Init}}
    }
    init_worker_by_lua_block { ngx.shared.meta:set("w/" .. ngx.worker.pid(), "{{.Generation}}") }
    server {
        listen unix:{{.Dir}}/control.sock;
        location /v1/state {
            content_by_lua_block {
                local workers = {}
                for _, k in ipairs(ngx.shared.meta:get_keys(0)) do
                    if k:sub(1, 2) == "w/" then
                        workers[#workers + 1] = { pid = tonumber(k:sub(3)), generation = ngx.shared.meta:get(k) }
                    end
                end
                ngx.say(require("cjson").encode({ boot = ngx.shared.meta:get("boot"),
                    masterPid = require("ffi").C.getppid(), workers = workers }))
            }
        }
    }
    server {
        listen 127.0.0.1:{{.Port}};
        location / { return 200 "{{.Generation}}"; }
        location /slow { content_by_lua_block { ngx.sleep(0.5) ngx.say("slow") } }
    }
    {{.Extra}}
}
`))

// nginxTestEnv provides a temporary folder and a free port for a real nginx, and kills that nginx when the test ends.
type nginxTestEnv struct {
	t            *testing.T
	dir          string
	installation Installation
	port         int
	client       *luapush.Client
}

func newNginxTestEnv(t *testing.T) *nginxTestEnv {
	t.Helper()
	inst, err := Detect(t.Context(), Search{Binary: os.Getenv("HEADGATE_TEST_PROXY")})
	needs.OrSkip(t, err)
	dir, err := os.MkdirTemp("", "hg") //nolint:usetesting // a socket's path has at most 107 bytes
	if err != nil {
		t.Fatal(err)
	}
	env := &nginxTestEnv{t: t, dir: dir, installation: inst, port: reservePort(t)}
	env.client = luapush.New(luapush.Config{Socket: env.path("control.sock"), Timeout: 10 * time.Second})
	t.Cleanup(func() {
		env.client.Close()
		// Kill in a loop, because a master may start a new worker just before it is killed itself.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 2*time.Minute)
		defer cancel()
		err := poll(ctx, 10*time.Millisecond, func() bool {
			processes, err := socketHolders(env.path("control.sock"))
			if err != nil {
				t.Error(err)
			}
			for _, h := range processes {
				_ = unix.Kill(h.pid, unix.SIGKILL)
			}
			return len(processes) == 0
		})
		if err != nil {
			t.Errorf("the end of nginx: %v", err)
		}
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	return env
}

// reservePort returns a TCP port of 127.0.0.1 that the kernel assigns to no other socket until the test ends. The socket that holds it
// has SO_REUSEADDR and never listens, so nginx and the test can still listen there.
func reservePort(t *testing.T) int {
	t.Helper()
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Close(fd) })
	reuseErr := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1)
	bindErr := unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}})
	bound, err := unix.Getsockname(fd)
	if err := errors.Join(reuseErr, bindErr, err); err != nil {
		t.Fatal(err)
	}
	return bound.(*unix.SockaddrInet4).Port
}

func (env *nginxTestEnv) path(name string) string { return filepath.Join(env.dir, name) }

func (env *nginxTestEnv) conf(generation, initLua, extraDirectives string) Conf {
	env.t.Helper()
	var text bytes.Buffer
	err := confTemplate.Execute(&text, map[string]any{
		"Modules": env.installation.Modules, "LuaPath": env.installation.LuaPath, "LuaCPath": env.installation.LuaCPath,
		"Dir": env.dir, "Port": env.port, "Generation": generation, "Init": initLua, "Extra": extraDirectives,
	})
	if err != nil {
		env.t.Fatal(err)
	}
	return Conf{Text: text.Bytes(), Generation: generation}
}

func (env *nginxTestEnv) proxyConfig() Config {
	return Config{
		Mode: Managed, Binary: env.installation.Binary, Prefix: env.dir, Conf: env.path("nginx.conf"),
		Sockets: []string{env.path("control.sock")}, ErrorLog: env.path("error.log"), Output: env.path("output.log"),
		ReloadTimeout: time.Minute, Observer: env.client,
		Log: slog.New(slog.NewTextHandler(env.t.Output(), nil)),
	}
}

// The returned function stops Run, and may be called repeatedly.
func (env *nginxTestEnv) runInBackground(proxy *Proxy) (stop func() error) {
	ctx, cancel := context.WithCancel(env.t.Context())
	done := make(chan error, 1)
	go func() { done <- proxy.Run(ctx) }()
	var runErr error
	ended := false
	stop = func() error {
		cancel()
		if !ended {
			runErr = <-done
			ended = true
		}
		return runErr
	}
	env.t.Cleanup(func() {
		if err := stop(); err != nil {
			env.t.Error(err)
		}
	})
	return stop
}

// startIndependently starts nginx from a shell that then exits, as if an earlier daemon had started it.
// The shell must exit because nginx ignores the upgrade signal USR2 while its original parent lives.
func (env *nginxTestEnv) startIndependently(c Conf) {
	env.t.Helper()
	if err := os.WriteFile(env.path("nginx.conf"), c.Text, confMode); err != nil {
		env.t.Fatal(err)
	}
	// The shell starts its arguments in the background, and then waits until its standard input is closed.
	parent := exec.CommandContext(env.t.Context(), "/bin/sh", "-c", `"$0" "$@" >/dev/null 2>&1 & read end`,
		env.installation.Binary, "-p", env.dir+"/", "-c", env.path("nginx.conf"))
	parent.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	in, err := parent.StdinPipe()
	if err != nil {
		env.t.Fatal(err)
	}
	if err := parent.Start(); err != nil {
		env.t.Fatal(err)
	}
	env.eventually("nginx", env.serves(c.Generation))
	_ = in.Close()
	_ = parent.Wait() // the shell exits with an error, because "read" gets EOF
}

func (env *nginxTestEnv) get(path string) (string, error) {
	c := &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	res, err := c.Get(fmt.Sprintf("http://127.0.0.1:%d%s", env.port, path))
	if err != nil {
		return "", err
	}
	body, err := io.ReadAll(res.Body)
	return string(body), errors.Join(err, res.Body.Close())
}

func (env *nginxTestEnv) eventually(what string, done func() bool) {
	env.t.Helper()
	ctx, cancel := context.WithTimeout(env.t.Context(), 2*time.Minute)
	defer cancel()
	if err := poll(ctx, 10*time.Millisecond, done); err != nil {
		env.t.Fatalf("%s: %v", what, err)
	}
}

func (env *nginxTestEnv) serves(generation string) func() bool {
	return func() bool {
		got, err := env.get("/")
		return err == nil && got == generation
	}
}

func (env *nginxTestEnv) apply(proxy *Proxy, c Conf) {
	env.t.Helper()
	if err := proxy.Apply(env.t.Context(), c); err != nil {
		env.t.Fatal(err)
	}
}

func TestStartReloadStop(t *testing.T) {
	env := newNginxTestEnv(t)
	cfg := env.proxyConfig()
	cfg.Stop = StopWithDaemon // by default, nginx would keep running after stop()
	proxy := New(cfg)
	stop := env.runInBackground(proxy)
	// There is no nginx.conf yet, so Resume has nothing to start.
	if running, err := proxy.Resume(t.Context()); running || err != nil {
		t.Fatalf("resume: %v, %v", running, err)
	}
	env.apply(proxy, env.conf("one", "", ""))
	if got, err := env.get("/"); got != "one" {
		t.Fatalf("%q, %v", got, err)
	}
	pid := proxy.Condition().MasterPID
	// Reload nginx while a request that takes half a second is in progress.
	slow := make(chan string, 1)
	go func() {
		got, err := env.get("/slow")
		slow <- fmt.Sprint(got, err)
	}()
	env.apply(proxy, env.conf("two", "", ""))
	env.eventually("the new generation", env.serves("two"))
	if got := <-slow; got != "slow\n<nil>" { // the body, followed by a nil error
		t.Errorf("a request during the reload: %s", got)
	}
	if proxy.Condition().MasterPID != pid {
		t.Error("the master changed")
	}
	// The master must lead its own process group, so that it outlives the daemon.
	if pgid, err := unix.Getpgid(pid); err != nil || pgid != pid {
		t.Errorf("process group %d of master %d, %v", pgid, pid, err)
	}
	if err := stop(); err != nil {
		t.Fatal(err)
	}
	if _, alive := inspectProcess(pid); alive {
		t.Error("the master is still running")
	}
	for _, f := range []string{"control.sock", "nginx.conf.new", "nginx.conf.last", "nginx.pid"} {
		if _, err := os.Stat(env.path(f)); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s left behind (%v)", f, err)
		}
	}
}

func TestBrokenConfKeepsLastGood(t *testing.T) {
	env := newNginxTestEnv(t)
	proxy := New(env.proxyConfig())
	env.runInBackground(proxy)
	good := env.conf("good", "", "")
	env.apply(proxy, good)

	for name, tc := range map[string]struct {
		conf Conf
		want string
	}{
		"syntax":              {env.conf("bad", "", "no_such_directive on;"), `unknown directive "no_such_directive"`},
		"Lua at start":        {env.conf("bad", `error("as if a module were missing")`, ""), "as if a module were missing"},
		"duplicate directive": {env.conf("bad", "", "init_worker_by_lua_block { }"), "is duplicate"},
	} {
		t.Run(name, func(t *testing.T) {
			err := proxy.Apply(t.Context(), tc.conf)
			if err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Fatalf("error %v", err)
			}
			if onDisk, err := os.ReadFile(env.path("nginx.conf")); err != nil || !bytes.Equal(onDisk, good.Text) {
				t.Errorf("the last good file is not in place (%v)", err)
			}
			env.eventually("the last good generation", env.serves("good"))
			if name == "syntax" {
				var refused *ConfError
				if !errors.As(err, &refused) || refused.Line == 0 {
					t.Errorf("got %T %v, want a ConfError with a line number", err, err)
				}
			}
		})
	}
	// A valid configuration must still work after the failures.
	env.apply(proxy, env.conf("better", "", ""))
	env.eventually("the better generation", env.serves("better"))
}

// If the workers never report the expected generation, Apply must time out and roll back.
func TestReloadWithWrongGenerationIsRolledBack(t *testing.T) {
	env := newNginxTestEnv(t)
	proxy := env.runningProxy(5 * time.Second)
	// The workers will report the generation "other", while Apply waits for the generation "expected".
	c := env.conf("other", "", "")
	c.Generation = "expected"
	err := proxy.Apply(t.Context(), c)
	var failed *ReloadError
	if !errors.As(err, &failed) || !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("error %v", err)
	}
	env.eventually("the last good generation", env.serves("first"))
}

// If the very first configuration fails, there is nothing to roll back to. Apply must remove that nginx.conf, and accept the next one.
func TestFailedFirstStartLeavesNoConf(t *testing.T) {
	env := newNginxTestEnv(t)
	proxy := New(env.proxyConfig())
	env.runInBackground(proxy)
	err := proxy.Apply(t.Context(), env.conf("bad", `error("broken")`, ""))
	var failed *ReloadError
	if !errors.As(err, &failed) || !strings.Contains(err.Error(), "broken") {
		t.Fatalf("error %v", err)
	}
	if _, err := os.Stat(env.path("nginx.conf")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a configuration that never ran is in place: %v", err)
	}
	env.apply(proxy, env.conf("good", "", ""))
}

// A killed master must be restarted, and its orphaned workers must be stopped.
func TestMasterKilled(t *testing.T) {
	env := newNginxTestEnv(t)
	proxy := New(env.proxyConfig())
	env.runInBackground(proxy)
	env.apply(proxy, env.conf("one", "", ""))
	for range 2 {
		killedPID := proxy.Condition().MasterPID
		before, err := env.client.State(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if err := unix.Kill(killedPID, unix.SIGKILL); err != nil {
			t.Fatal(err)
		}
		env.eventually("another master", func() bool {
			c := proxy.Condition()
			return c.MasterPID != 0 && c.MasterPID != killedPID
		})
		if got, err := env.get("/"); got != "one" {
			t.Fatalf("%q, %v", got, err)
		}
		for _, w := range before.Workers {
			env.eventually("the end of the orphan", func() bool { _, alive := inspectProcess(w.PID); return !alive })
		}
	}
	if n := proxy.Condition().Restarts; n != 2 {
		t.Errorf("%d restarts", n)
	}
}

// The new master inherits the listeners of the killed master's workers, so no connection is refused.
func TestMasterKilledUnderLoad(t *testing.T) {
	env := newNginxTestEnv(t)
	env.startIndependently(env.conf("one", "", ""))
	proxy := New(env.proxyConfig())
	env.runInBackground(proxy)
	if running, err := proxy.Resume(t.Context()); !running || err != nil {
		t.Fatalf("resume: %v, %v", running, err)
	}
	killedPID := proxy.Condition().MasterPID
	if err := unix.Kill(killedPID, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	env.eventually("another master", func() bool {
		if got, err := env.get("/"); got != "one" {
			t.Fatalf("%q, %v", got, err)
		}
		c := proxy.Condition()
		return c.MasterPID != 0 && c.MasterPID != killedPID
	})
	for range 100 {
		if got, err := env.get("/"); got != "one" {
			t.Fatalf("%q, %v", got, err)
		}
	}
}

// TestHandOver triggers nginx's binary upgrade with USR2, which starts a second master. Proxy.HandOver switches to that master, and must
// report the switch exactly once. If the new master is then killed, another master must take over.
func TestHandOver(t *testing.T) {
	env := newNginxTestEnv(t)
	env.startIndependently(env.conf("one", "", ""))
	proxy := New(env.proxyConfig())
	env.runInBackground(proxy)
	if running, err := proxy.Resume(t.Context()); !running || err != nil {
		t.Fatalf("resume: %v, %v", running, err)
	}
	oldPID := proxy.Condition().MasterPID
	if switched, err := proxy.HandOver(t.Context()); switched || err != nil {
		t.Fatalf("handed over without a successor: %v, %v", switched, err)
	}
	if err := unix.Kill(oldPID, unix.SIGUSR2); err != nil {
		t.Fatal(err)
	}
	env.eventually("the successor", func() bool {
		switched, err := proxy.HandOver(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return switched
	})
	newPID := proxy.Condition().MasterPID
	if newPID == oldPID || newPID == 0 {
		t.Fatalf("master %d, was %d", newPID, oldPID)
	}
	env.eventually("the new master's answer", func() bool {
		s, err := env.client.State(t.Context())
		return err == nil && s.MasterPID == newPID
	})
	if switched, err := proxy.HandOver(t.Context()); switched || err != nil {
		t.Fatalf("handed over twice: %v, %v", switched, err)
	}
	if err := unix.Kill(newPID, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	env.eventually("a master that serves", func() bool {
		got, err := env.get("/")
		c := proxy.Condition()
		hasOtherMaster := c.MasterPID != newPID && c.MasterPID != 0
		return err == nil && got == "one" && hasOtherMaster
	})
}

// While the daemon restarts, nginx keeps serving. The next daemon adopts nginx and can reload it.
func TestAdopt(t *testing.T) {
	env := newNginxTestEnv(t)
	first := New(env.proxyConfig())
	stop := env.runInBackground(first)
	env.apply(first, env.conf("one", "", ""))
	pid := first.Condition().MasterPID
	if err := stop(); err != nil {
		t.Fatal(err)
	}
	if got, err := env.get("/"); got != "one" {
		t.Fatalf("%q, %v", got, err)
	}
	second := New(env.proxyConfig())
	env.runInBackground(second)
	if running, err := second.Resume(t.Context()); !running || err != nil {
		t.Fatalf("resume: %v, %v", running, err)
	}
	if got := second.Condition().MasterPID; got != pid {
		t.Errorf("adopted %d, want %d", got, pid)
	}
	env.apply(second, env.conf("two", "", ""))
	env.eventually("the new generation", env.serves("two"))
	// The second daemon must notice the master's death, although it did not start that master.
	if err := unix.Kill(pid, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	env.eventually("another master", func() bool {
		c := second.Condition()
		return c.MasterPID != 0 && c.MasterPID != pid
	})
	env.eventually("the last configuration", env.serves("two"))
}

// The daemon and the master die, but the workers keep serving. The next daemon must replace them with a new master.
func TestOrphansAtStart(t *testing.T) {
	env := newNginxTestEnv(t)
	pid := env.startUnsupervised(env.conf("one", "", ""))
	env.kill(pid)
	if got, err := env.get("/"); got != "one" {
		t.Fatalf("the orphan does not serve: %q, %v", got, err)
	}
	second := New(env.proxyConfig())
	env.runInBackground(second)
	if running, err := second.Resume(t.Context()); !running || err != nil {
		t.Fatalf("resume: %v, %v", running, err)
	}
	if got := second.Condition().MasterPID; got == pid || got == 0 {
		t.Errorf("master %d", got)
	}
	env.eventually("service", env.serves("one"))
}

func TestControlSocketIsReplacedOnlyIfStale(t *testing.T) {
	env := newNginxTestEnv(t)
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: env.path("control.sock")})
	if err != nil {
		t.Fatal(err)
	}
	l.SetUnlinkOnClose(false) // Close then leaves a stale socket file behind
	proxy := New(env.proxyConfig())
	env.runInBackground(proxy)
	err = proxy.Apply(t.Context(), env.conf("one", "", ""))
	if err == nil || !strings.Contains(err.Error(), "another process listens") {
		t.Errorf("while another process listens on the socket: %v", err)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	env.apply(proxy, env.conf("one", "", ""))
}

// In external mode, the Proxy reloads nginx but never starts or restarts it.
func TestExternal(t *testing.T) {
	env := newNginxTestEnv(t)
	cfg := env.proxyConfig()
	cfg.Mode = External
	proxy := New(cfg)
	env.runInBackground(proxy)
	if running, err := proxy.Resume(t.Context()); running || err != nil {
		t.Fatalf("resume: %v, %v", running, err)
	}
	if err := proxy.Apply(t.Context(), env.conf("one", "", "")); !errors.Is(err, ErrNotRunning) {
		t.Fatalf("error %v", err)
	}
	// Apply has written nginx.conf despite its error. Start nginx with that file, as systemd would.
	cmd := exec.CommandContext(t.Context(), env.installation.Binary, "-p", env.dir, "-c", env.path("nginx.conf"))
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	env.eventually("the start", env.serves("one"))
	env.apply(proxy, env.conf("two", "", ""))
	env.eventually("the new generation", env.serves("two"))
	if err := cmd.Process.Signal(unix.SIGTERM); err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait()
	env.eventually("the death to be seen", func() bool { return proxy.Condition().MasterPID == 0 })
	if proxy.Condition().Restarts != 0 {
		t.Error("restarted a proxy that is not ours to start")
	}
}

// If another program has reused the PID of a dead master, it must not be adopted, even if the PID file and the workers report that PID.
func TestForeignProcessIsNotAdopted(t *testing.T) {
	env := newNginxTestEnv(t)
	self := strconv.Itoa(os.Getpid())
	if err := os.WriteFile(env.path("nginx.pid"), []byte(self), 0o600); err != nil {
		t.Fatal(err)
	}
	cfg := env.proxyConfig()
	cfg.Observer = fixedPIDObserver{os.Getpid()}
	proxy := New(cfg)
	// The PID is that of the test process, which is not nginx.
	if running, err := proxy.Resume(t.Context()); running || err != nil {
		t.Fatalf("resume: %v, %v", running, err)
	}
}

type fixedPIDObserver struct{ pid int }

func (p fixedPIDObserver) State(context.Context) (luapush.State, error) {
	return luapush.State{MasterPID: p.pid}, nil
}

// A process has two methods that wait for its exit: wait uses a pidfd, and waitPolling polls. Both must block while the process lives. Both
// must return once it is dead, whether or not it has been reaped.
func TestProcessWait(t *testing.T) {
	for name, wait := range map[string]func(process, context.Context) error{
		"pidfd": process.wait, "polling": process.waitPolling,
	} {
		t.Run(name, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), "sleep", "60")
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			p, alive := inspectProcess(cmd.Process.Pid)
			if !alive {
				t.Fatal("not there")
			}
			short, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
			defer cancel()
			if err := wait(p, short); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("wait for a living process: %v", err)
			}
			if err := cmd.Process.Kill(); err != nil {
				t.Fatal(err)
			}
			if err := wait(p, t.Context()); err != nil {
				t.Error(err)
			}
			_ = cmd.Wait()
			if err := wait(p, t.Context()); err != nil {
				t.Error(err)
			}
			if err := p.signal(unix.SIGTERM); !errors.Is(err, os.ErrProcessDone) {
				t.Error(err)
			}
		})
	}
}

// TestSocketRemoved deletes the control socket of a running master. A new master must take over and recreate the socket, and no
// request may fail meanwhile.
func TestSocketRemoved(t *testing.T) {
	for name, startedByProxy := range map[string]bool{"our child": true, "adopted": false} {
		t.Run(name, func(t *testing.T) {
			env := newNginxTestEnv(t)
			proxy := New(env.proxyConfig())
			env.runInBackground(proxy)
			if startedByProxy {
				env.apply(proxy, env.conf("one", "", ""))
			} else {
				env.startIndependently(env.conf("one", "", ""))
				if running, err := proxy.Resume(t.Context()); !running || err != nil {
					t.Fatalf("resume: %v, %v", running, err)
				}
			}
			lastMasterPID := proxy.Condition().MasterPID
			for range 2 {
				if err := os.Remove(env.path("control.sock")); err != nil {
					t.Fatal(err)
				}
				if proxy.Adopt(t.Context()) {
					t.Error("adopted a proxy without a control socket")
				}
				// Send requests continuously while Resume replaces the master.
				ended := make(chan struct{})
				requestErr := make(chan error, 1)
				go func() {
					for {
						if got, err := env.get("/"); got != "one" {
							requestErr <- fmt.Errorf("%q, %w", got, err)
							return
						}
						select {
						case <-ended:
							requestErr <- nil
							return
						default:
						}
					}
				}()
				running, err := proxy.Resume(t.Context())
				close(ended)
				if !running || err != nil {
					t.Fatalf("resume: %v, %v", running, err)
				}
				if err := <-requestErr; err != nil {
					t.Errorf("a request meanwhile: %v", err)
				}
				current := proxy.Condition().MasterPID
				if s, err := env.client.State(t.Context()); err != nil || s.MasterPID != current || current == lastMasterPID {
					t.Errorf("state %+v, %v; master %d, was %d", s, err, current, lastMasterPID)
				}
				env.eventually("the end of the old master", func() bool { _, alive := inspectProcess(lastMasterPID); return !alive })
				lastMasterPID = current
			}
			env.apply(proxy, env.conf("two", "", ""))
			env.eventually("the new generation", env.serves("two"))
			if got := proxy.Condition(); got.MasterPID != lastMasterPID || got.Restarts != 2 {
				t.Errorf("condition %+v", got)
			}
		})
	}
}

// In external mode, a deleted control socket must lead to an error that asks for a restart, and not to a useless reload.
func TestSocketRemovedExternal(t *testing.T) {
	env := newNginxTestEnv(t)
	cfg := env.proxyConfig()
	cfg.Mode = External
	env.startIndependently(env.conf("one", "", ""))
	for name, adoptedBefore := range map[string]bool{"deleted after adoption": true, "deleted before adoption": false} {
		t.Run(name, func(t *testing.T) {
			proxy := New(cfg)
			if adoptedBefore {
				if running, err := proxy.Resume(t.Context()); !running || err != nil {
					t.Fatalf("resume: %v, %v", running, err)
				}
				if err := os.Remove(env.path("control.sock")); err != nil {
					t.Fatal(err)
				}
			} else if err := os.Remove(env.path("control.sock")); err != nil && !errors.Is(err, os.ErrNotExist) {
				t.Fatal(err)
			}
			// Without its control socket, nginx counts as not running. Resume returns no error for that, but Apply must.
			if running, err := proxy.Resume(t.Context()); running || err != nil {
				t.Errorf("resume: %v, %v", running, err)
			}
			err := proxy.Apply(t.Context(), env.conf("one", "", ""))
			if !errors.Is(err, ErrSocketGone) ||
				!strings.Contains(err.Error(), env.path("control.sock")+" is gone: systemctl restart headgate-proxy") {
				t.Errorf("error %v", err)
			}
			if s, err := os.ReadFile(env.path("error.log")); err != nil || bytes.Contains(s, []byte("signal 1 (SIGHUP)")) {
				t.Errorf("reloaded for nothing (%v): %s", err, s)
			}
			if got, err := env.get("/"); got != "one" {
				t.Errorf("%q, %v", got, err)
			}
			env.restartExternally(proxy) // recreates the control socket for the other case
		})
	}
}

func (env *nginxTestEnv) restartExternally(proxy *Proxy) {
	env.t.Helper()
	master, err := os.ReadFile(env.path("nginx.pid"))
	if err != nil {
		env.t.Fatal(err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(master)))
	if err != nil {
		env.t.Fatal(err)
	}
	if err := unix.Kill(pid, unix.SIGTERM); err != nil {
		env.t.Fatal(err)
	}
	env.eventually("the end", func() bool { _, alive := inspectProcess(pid); return !alive })
	env.startIndependently(env.conf("one", "", ""))
	env.eventually("the new control socket", func() bool {
		running, err := proxy.Resume(env.t.Context())
		return running && err == nil
	})
}

// If another process holds nginx's port, the error must name the address and that process. Here, the test process holds the port.
func TestAddressTaken(t *testing.T) {
	env := newNginxTestEnv(t)
	proxy := New(env.proxyConfig())
	env.runInBackground(proxy)
	address := net.JoinHostPort("127.0.0.1", strconv.Itoa(env.port))
	l, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	err = proxy.Apply(t.Context(), env.conf("one", "", ""))
	if taken := requireTakenByThisProcess(t, err); taken.Address != address {
		t.Errorf("the occupied address is %s, want %s", taken.Address, address)
	}
	pid := strconv.Itoa(os.Getpid())
	text := fmt.Sprint(err)
	if !strings.HasPrefix(text, "start nginx: "+address+" is taken by ") || !strings.Contains(text, "PID "+pid) {
		t.Errorf("the error does not name the address and its holder: %v", err)
	}
	if strings.Count(text, address) != 1 {
		t.Errorf("the error must name the address exactly once: %v", err)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	env.apply(proxy, env.conf("one", "", ""))
}

// The input is nginx's log, with its lines joined by " | ". Each address that is already in use must be returned once.
func TestParseBindFailures(t *testing.T) {
	const line = "2026/11/29 15:00:00 [emerg] 7#7: bind() to 127.0.0.1:80 failed (98: Address already in use) | "
	for name, tc := range map[string]struct {
		log  string
		want []string
	}{
		"nothing":    {"", nil},
		"five tries": {strings.Repeat(line, 5) + "still could not bind()", []string{"127.0.0.1:80"}},
		"two": {
			line + "nginx: [emerg] bind() to [::]:443 failed (98: Address already in use) | " + line, []string{"127.0.0.1:80", "[::]:443"},
		},
		"other reason": {"bind() to 0.0.0.0:80 failed (13: Permission denied)", nil},
	} {
		if got := parseBindFailures(tc.log); !slices.Equal(got, tc.want) {
			t.Errorf("%s: %q, want %q", name, got, tc.want)
		}
	}
}

package reconcile

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/plan"
	"headgate/gateway/snapshot"
	"headgate/lua"
	"headgate/sync/nginx/luapush"
	"headgate/sync/nginx/nginxproc"
	"headgate/sync/nginx/statelog"
	"headgate/test/kit/needs"
	"headgate/test/kit/testlog"
)

// realProxyEnv runs the control loop with a real nginx, the real Lua code, and a real state log (the routes stored on disk).
// Only the source and the builder are fakes: each Ingress name becomes a hostname. The routes have no backends, so a served hostname
// returns 503, and an unknown hostname returns 404.
type realProxyEnv struct {
	t       *testing.T
	dir     string
	address netip.AddrPort
	layout  nginxconf.Layout
	binary  string

	log     testlog.Buffer
	builder *fakeBuilder
	source  *fakeSource
	control *luapush.Client
	proxy   *nginxproc.Proxy
	loop    *Loop
	stop    func()
}

func newRealProxyEnv(t *testing.T) *realProxyEnv {
	t.Helper()
	installation, err := nginxproc.Detect(t.Context(), nginxproc.Search{Binary: os.Getenv("HEADGATE_TEST_PROXY")})
	needs.OrSkip(t, err)
	dir, err := os.MkdirTemp("", "hg") //nolint:usetesting // a socket's path has at most 107 bytes
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	// If the test runs as root, the workers run as another user and need access to the folder.
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	// The listener keeps the kernel from assigning the port to another test. nginx uses the same port on a loopback address of its own.
	l, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	address := netip.AddrPortFrom(netip.MustParseAddr("127.19.0.1"), l.Addr().(*net.TCPAddr).AddrPort().Port())
	if err := lua.Write(filepath.Join(dir, "lua")); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(filepath.Join(dir, "temp"), 0o755); err != nil {
		t.Fatal(err)
	}
	return &realProxyEnv{t: t, dir: dir, address: address, binary: installation.Binary, layout: nginxconf.Layout{
		HTTP2Directive: installation.Features.HTTP2Directive, HTTP3: installation.Features.HTTP3, NoThreads: installation.Features.NoThreads,
		Modules: installation.Modules, LuaPath: installation.LuaPath, LuaCPath: installation.LuaCPath,
		PIDFile: filepath.Join(dir, "nginx.pid"), TempDir: filepath.Join(dir, "temp"),
		ControlSocket: filepath.Join(dir, "control.sock"), ErrorLog: filepath.Join(dir, "error.log"),
		StateLog: filepath.Join(dir, "state.log"), LuaDir: lua.Dir(filepath.Join(dir, "lua")), LuaBuild: lua.Build(),
		TLSDir: filepath.Join(dir, "tls"),
	}}
}

func (e *realProxyEnv) startDaemon(stopMode nginxproc.StopMode) {
	e.t.Helper()
	logger := slog.New(slog.NewTextHandler(io.MultiWriter(e.t.Output(), &e.log), nil))
	e.builder = &fakeBuilder{mu: new(sync.Mutex), compileErrorsByRegex: map[string]string{}, rejectionsByProfile: map[string]string{}}
	e.builder.settings = model.Settings{WorkerProcesses: 2, WorkerConnections: 64, StateMemoryBytes: 1 << 20}
	e.builder.listeners = []model.Listener{{Address: e.address, Scheme: model.HTTP}}
	e.source = &fakeSource{changed: make(chan struct{}, 1), snap: &snapshot.Snapshot{}}
	e.control = luapush.New(luapush.Config{Socket: e.layout.ControlSocket})
	stateLog, _ := statelog.Open(statelog.Config{Path: e.layout.StateLog, Log: logger})
	e.proxy = nginxproc.New(nginxproc.Config{
		Mode: nginxproc.Managed, Stop: stopMode, Binary: e.binary, Prefix: e.dir, Conf: filepath.Join(e.dir, "nginx.conf"),
		Sockets: e.layout.Sockets(), FilesDir: e.layout.TLSDir, ErrorLog: e.layout.ErrorLog, Output: filepath.Join(e.dir, "output.log"),
		Observer: e.control, Log: logger,
	})
	e.loop = New(Config{
		Source: e.source, Builder: e.builder, Proxy: e.proxy, Control: e.control, StateLog: stateLog, Layout: e.layout,
		Settings: e.builder.settings, Listeners: e.builder.listeners, AppliedFile: filepath.Join(e.dir, "applied.json"),
		Log: logger,
	})
	ctx, cancel := context.WithCancel(e.t.Context())
	var running sync.WaitGroup
	for _, run := range []func(context.Context) error{e.loop.Run, e.proxy.Run, stateLog.Run} {
		running.Go(func() {
			if err := run(ctx); err != nil {
				e.t.Error(err)
			}
		})
	}
	e.stop = sync.OnceFunc(func() {
		cancel()
		running.Wait()
		e.control.Close()
		if err := stateLog.Close(); err != nil {
			e.t.Error(err)
		}
	})
	e.t.Cleanup(e.stop)
}

func (e *realProxyEnv) statusCode(host string) int {
	r, err := http.NewRequestWithContext(e.t.Context(), http.MethodGet, "http://"+e.address.String()+"/", nil)
	if err != nil {
		e.t.Fatal(err)
	}
	r.Host = host
	c := &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	res, err := c.Do(r)
	if err != nil {
		return 0
	}
	_, _ = io.Copy(io.Discard, res.Body)
	_ = res.Body.Close()
	return res.StatusCode
}

func (e *realProxyEnv) eventually(what string, done func() bool) {
	e.t.Helper()
	deadline := time.Now().Add(2 * time.Minute)
	for !done() {
		if time.Now().After(deadline) {
			e.t.Fatalf("%s: timed out; status %+v", what, e.loop.Status())
		}
		time.Sleep(5 * time.Millisecond) // nginx is another process, so there is no signal to wait for
	}
}

func (e *realProxyEnv) applyIngresses(names ...string) {
	e.t.Helper()
	before := e.loop.Status().Passes
	e.source.setIngresses(names...)
	e.eventually(fmt.Sprint("pass with ", names), func() bool {
		status := e.loop.Status()
		return status.Passes > before && status.Ready && len(status.Result.Model.Hosts) == len(names)
	})
}

// expectStatusCodes checks the status code of each hostname. An acknowledged push must be in effect in both of nginx's workers. So each
// request is sent four times, which gives both workers a chance to respond.
func (e *realProxyEnv) expectStatusCodes(want map[string]int) {
	e.t.Helper()
	for range 4 {
		for host, code := range want {
			if got := e.statusCode(host); got != code {
				e.t.Errorf("%s answers %d, want %d", host, got, code)
			}
		}
	}
}

func (e *realProxyEnv) expectReloads(want ...plan.Reason) {
	e.t.Helper()
	var got []plan.Reason
	for _, r := range plan.Reasons() {
		for range e.loop.Status().Reloads[r] {
			got = append(got, r)
		}
	}
	if !slices.Equal(got, want) {
		e.t.Errorf("reloads %v, want %v", got, want)
	}
}

func TestRealProxy(t *testing.T) {
	env := newRealProxyEnv(t)
	env.startDaemon(nginxproc.KeepRunning)
	env.applyIngresses("a.test")
	env.expectStatusCodes(map[string]int{"a.test": 503, "b.test": 404})
	env.applyIngresses("a.test", "b.test")
	env.expectStatusCodes(map[string]int{"a.test": 503, "b.test": 503})
	env.applyIngresses("b.test")
	env.expectStatusCodes(map[string]int{"a.test": 404, "b.test": 503})
	env.expectReloads(plan.FirstStart)
	// big-16m.test has a new profile, so it needs a reload.
	env.applyIngresses("b.test", "big-16m.test")
	env.expectReloads(plan.FirstStart, plan.NewProfile)

	// Add one valid and one invalid regular expression.
	env.applyIngresses("b.test", "big-16m.test", "regex-a.test", "regex(.test")
	if v := env.builder.compileErrorsByRegex; v["regex-a.test"] != "" || !strings.Contains(v["regex(.test"], "missing") {
		t.Errorf("want an error only for the regex with the open parenthesis, got %v", v)
	}

	// Add 40 routes with paths of 60,000 bytes. The push is so large that it needs many requests, and a reload that enlarges the dict.
	names := []string{"b.test"}
	for i := range 40 {
		names = append(names, fmt.Sprintf("h%d.test*60000", i))
	}
	env.applyIngresses(names...)
	env.expectStatusCodes(map[string]int{"b.test": 503, "h39.test": 404}) // the route of h39.test has a long path, so "/" does not match
	env.expectReloads(plan.FirstStart, plan.NewProfile, plan.Resize)
	keys, err := env.control.Keys(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, ok := keys.Pointers["host/h39.test"]; !ok {
		t.Error("the last host is missing from the dict")
	}
	if len(keys.Bodies) < len(names) {
		t.Errorf("%d bodies, want at least one for each of the %d hosts", len(keys.Bodies), len(names))
	}
	state, err := env.control.State(t.Context())
	// nginx and the state log must contain the same objects, and so have the same checksum.
	want := luastate.Checksum(env.loop.cfg.StateLog.PointersAndSizes())
	if err != nil || state.Checksum == nil || *state.Checksum != want {
		t.Errorf("the proxy's checksum is not that of the state log, %d: %+v, %v", want, state, err)
	}

	// Kill the master. Its successor must load the same routes from the state log, without a push.
	pushesBefore := env.loop.Status().Pushes
	killedPID := env.proxy.Condition().MasterPID
	if err := unix.Kill(killedPID, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	env.eventually("another master", func() bool {
		pid := env.proxy.Condition().MasterPID
		return pid != 0 && pid != killedPID
	})
	env.expectStatusCodes(map[string]int{"b.test": 503, "a.test": 404})
	// Wait until the loop has noticed the new nginx. Either of two signs proves that:
	//   - The boot ID, which is new after each start of nginx, changes. This sign is missed if the loop has noticed the new nginx already.
	//   - nginx reports that it has loaded its routes from the state log. The first nginx got its routes by pushes.
	earlierBootID := env.loop.Status().Proxy.Boot
	env.eventually("the loop to see it", func() bool {
		status := env.loop.Status()
		seesNewMaster := status.Proxy.Boot != earlierBootID || status.Proxy.Loaded.From == "log"
		return seesNewMaster && status.ProxyErr == nil && status.Ready
	})
	if got := env.loop.Status(); got.Pushes != pushesBefore {
		t.Errorf("%d pushes after the restart from the log", got.Pushes-pushesBefore)
	}

	// Restart the daemon. It must adopt nginx without a reload, and push only after a change.
	env.stop()
	env.expectStatusCodes(map[string]int{"b.test": 503})
	env.startDaemon(nginxproc.StopWithDaemon)
	env.applyIngresses(names...)
	env.expectReloads()
	if got := env.loop.Status(); got.Pushes != 0 {
		t.Errorf("%d pushes although nothing has changed", got.Pushes)
	}
	env.applyIngresses("z.test")
	env.expectStatusCodes(map[string]int{"z.test": 503, "b.test": 404})
	env.expectReloads()

	env.stop() // the second daemon was started with StopWithDaemon, so nginx stops too
	for _, f := range append(env.layout.Sockets(), env.layout.PIDFile) {
		if _, err := os.Stat(f); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s is left: %v", f, err)
		}
	}
	if got := env.statusCode("z.test"); got != 0 {
		t.Errorf("the proxy still answers %d", got)
	}
}

// After a reboot with an unreachable cluster, nginx must serve from the state log alone. The test logs how long that takes; the
// performance budget is 2 s.
func TestRealProxyStartsFromTheLog(t *testing.T) {
	env := newRealProxyEnv(t)
	env.startDaemon(nginxproc.StopWithDaemon)
	env.applyIngresses("a.test", "big-16m.test")
	env.stop()
	if err := os.Remove(filepath.Join(env.dir, "nginx.conf")); err != nil { // a reboot empties /run
		t.Fatal(err)
	}
	start := time.Now()
	env.startDaemon(nginxproc.StopWithDaemon)
	env.eventually("service", func() bool { return env.statusCode("a.test") == 503 })
	t.Logf("served after %v", time.Since(start))
	env.expectStatusCodes(map[string]int{"a.test": 503, "big-16m.test": 503, "b.test": 404})
	env.eventually("the status to report the stored state", func() bool { return env.loop.Status().LastKnownGood })
	env.applyIngresses("a.test", "big-16m.test")
	env.expectReloads(plan.FirstStart)
	if got := env.loop.Status(); got.Pushes != 0 {
		t.Errorf("%d pushes although nothing has changed", got.Pushes)
	}
}

// After a push by a second daemon, the loop must name that daemon, back off, and then restore its own state.
func TestRealProxyTwoPushers(t *testing.T) {
	env := newRealProxyEnv(t)
	env.startDaemon(nginxproc.StopWithDaemon)
	env.applyIngresses("a.test")
	other := luapush.New(luapush.Config{Socket: env.layout.ControlSocket, Pusher: "other"})
	defer other.Close()
	st, err := other.State(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	// The second daemon deletes the host a.test.
	deleteHost := plan.Delta{DeletePointers: []string{"host/a.test"}}
	push := luapush.Push{Base: st.Revision, Revision: st.Revision + 1, Records: deleteHost.Records(st.Revision + 1)}
	if _, err := other.Push(t.Context(), push); err != nil {
		t.Fatal(err)
	}
	if _, err := other.Push(t.Context(), push); !errors.Is(err, luapush.ErrStale) {
		t.Errorf("the same revision twice: %v", err)
	}
	push.Revision += 9 // any newer revision, while the base stays outdated
	push.Records = deleteHost.Records(push.Revision)
	if _, err := other.Push(t.Context(), push); !errors.Is(err, luapush.ErrBaseMismatch) {
		t.Errorf("another base: %v", err)
	}
	env.eventually("the other daemon to be named", func() bool { return env.loop.Status().OtherDaemon == "other" })
	env.eventually("the backoff to end", func() bool {
		status := env.loop.Status()
		return status.OtherDaemon == "" && status.Ready
	})
	env.expectStatusCodes(map[string]int{"a.test": 503})
}

// An upgrade of the Lua code must cause exactly one reload and no error, even if old workers still respond for a moment.
func TestRealProxyLuaUpgrade(t *testing.T) {
	env := newRealProxyEnv(t)
	env.startDaemon(nginxproc.KeepRunning)
	env.applyIngresses("a.test")
	originalLuaDir := env.layout.LuaDir
	for i := range 4 {
		// Simulate an upgrade: give the next daemon a copy of the Lua code under a new version.
		env.stop()
		env.layout.LuaBuild = fmt.Sprint("build", i)
		env.layout.LuaDir = filepath.Join(env.dir, "lua", env.layout.LuaBuild)
		if err := os.CopyFS(env.layout.LuaDir, os.DirFS(originalLuaDir)); err != nil {
			t.Fatal(err)
		}
		if i == 3 { // the last daemon also stops nginx
			env.startDaemon(nginxproc.StopWithDaemon)
		} else {
			env.startDaemon(nginxproc.KeepRunning)
		}
		env.applyIngresses("a.test", fmt.Sprint("b", i, ".test"), fmt.Sprint("regex-", i, ".test"))
		env.expectStatusCodes(map[string]int{"a.test": 503, fmt.Sprint("b", i, ".test"): 503})
		env.expectReloads(plan.LuaVersion)
		if status := env.loop.Status(); status.Failures != 0 || status.Proxy.LuaBuild != env.layout.LuaBuild {
			t.Errorf("want the new Lua code without a failure, got %+v", status)
		}
	}
	if text := env.log.String(); strings.Contains(text, "level=ERROR") {
		t.Error("logged an error")
	}
}

// If nginx's socket files are deleted, a new master must take over without a failed request, a reload or a push.
func TestRealProxySocketsRemoved(t *testing.T) {
	env := newRealProxyEnv(t)
	env.startDaemon(nginxproc.StopWithDaemon)
	env.applyIngresses("a.test")
	statusBefore := env.loop.Status()
	var sockets []string // the sockets that existed; some exist only with HTTPS
	for _, socket := range env.layout.Sockets() {
		err := os.Remove(socket)
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		sockets = append(sockets, socket)
	}
	// Keep sending requests until the loop sees a new Boot, an ID that changes with each start of nginx.
	env.eventually("another proxy", func() bool {
		if got := env.statusCode("a.test"); got != 503 {
			t.Fatalf("answered %d", got)
		}
		status := env.loop.Status()
		return status.Ready && status.ProxyErr == nil && status.Proxy.Boot != statusBefore.Proxy.Boot
	})
	env.expectStatusCodes(map[string]int{"a.test": 503, "b.test": 404})
	env.expectReloads(plan.FirstStart)
	if status := env.loop.Status(); status.Pushes != statusBefore.Pushes || status.Proxy.MasterPID == statusBefore.Proxy.MasterPID {
		t.Errorf("want a new master and no new push, got %+v", status)
	}
	for _, socket := range sockets {
		if _, err := os.Stat(socket); err != nil {
			t.Error(err)
		}
	}
	env.applyIngresses("a.test", "big-16m.test")
	env.expectReloads(plan.FirstStart, plan.NewProfile)
}

// If another process occupies the port, the error must name that process and the fix. nginx must start once the port is free.
func TestRealProxyAddressTaken(t *testing.T) {
	env := newRealProxyEnv(t)
	l, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", env.address.String())
	if err != nil {
		t.Fatal(err)
	}
	env.startDaemon(nginxproc.StopWithDaemon)
	env.source.setIngresses("a.test")
	// The process that occupies the port is this test.
	program, err := os.ReadFile("/proc/self/comm")
	if err != nil {
		t.Fatal(err)
	}
	want := fmt.Sprintf("%s is taken by %s (PID %d", env.address, strings.TrimSpace(string(program)), os.Getpid())
	env.eventually("the conflict in Status.Err", func() bool {
		status := env.loop.Status()
		return status.Err != nil && strings.HasPrefix(status.Err.Error(), want)
	})
	env.eventually("the conflict in Status.ProxyErr", func() bool {
		status := env.loop.Status()
		return status.ProxyErr != nil && strings.HasPrefix(status.ProxyErr.Error(), want)
	})
	text := env.loop.Status().Err.Error()
	if !strings.Contains(text, "): free it (") || !strings.HasSuffix(text, ") or change listeners.http") ||
		strings.Count(text, env.address.String()) != 1 {
		t.Errorf("the error must give the fix, and name the address once: %s", text)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	env.eventually("service", func() bool { return env.statusCode("a.test") == 503 && env.loop.Status().Ready })
}

func TestRealProxyDoesNotReportDeadWorkers(t *testing.T) {
	env := newRealProxyEnv(t)
	env.startDaemon(nginxproc.StopWithDaemon)
	env.applyIngresses("a.test")
	victim := env.loop.Status().Proxy.Workers[0].PID
	if err := unix.Kill(victim, unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	env.eventually("its end", func() bool { return unix.Kill(victim, 0) != nil })
	// The worker must disappear immediately, and not only when its last report has become old.
	st, err := env.control.State(t.Context())
	if err != nil || slices.ContainsFunc(st.Workers, func(w luapush.Worker) bool { return w.PID == victim }) {
		t.Errorf("%v: worker %d is dead and among %+v", err, victim, st.Workers)
	}
}

// nginx rejects 21 profiles: twenty with unknown ciphers, and one with an invalid certificate. The loop runs nginx -t in the background to
// find out which profiles are at fault. During that search, it must keep serving new hostnames that need no reload.
func TestRealProxyRefusesManyProfiles(t *testing.T) {
	env := newRealProxyEnv(t)
	env.startDaemon(nginxproc.StopWithDaemon)
	env.applyIngresses("a.test")
	names := []string{"a.test"}
	// A name that begins with "tls-cipher" gets a profile with an unknown cipher. Two such names share a profile if they have the same length,
	// so pad each name to another length.
	for i := range 20 {
		names = append(names, "tls-cipher"+strings.Repeat("4", i))
	}
	names = append(names, "tls-4") // its certificate is a placeholder text, which a real nginx cannot load
	begun := time.Now()
	env.source.setIngresses(names...)
	env.eventually("the search", func() bool { return strings.Contains(env.log.String(), "hosts that need new profiles wait") })
	// Add one hostname after another, until the loop has rejected the first profile.
	servedDuringSearch := 0
	for i := 0; len(env.builder.rejectedProfiles()) == 0; i++ {
		host := fmt.Sprint("n", i, ".test")
		names = append(names, host)
		env.source.setIngresses(names...)
		env.eventually(host, func() bool { return env.statusCode(host) == http.StatusServiceUnavailable })
		if len(env.builder.rejectedProfiles()) == 0 {
			servedDuringSearch++
		}
	}
	if servedDuringSearch == 0 {
		t.Error("no new host was served before the first profile at fault was found")
	}
	env.eventually("all of them", func() bool { return len(env.builder.rejectedProfiles()) == 21 })
	t.Logf("all found after %v, with %d pushes meanwhile", time.Since(begun), env.loop.Status().Pushes)
	env.expectStatusCodes(map[string]int{"a.test": 503, "n0.test": 503})
	for _, why := range env.builder.rejectedProfiles() {
		if !strings.Contains(why, "no cipher match") && !strings.Contains(why, "cannot load certificate") {
			t.Errorf("rejected for %s", why)
		}
	}
	env.expectReloads(plan.FirstStart)
}

// A route with an HTTPS backend changes its buffer size, which needs a new profile. No request may fail, so the changed route must not
// reach an old worker that lacks the profile.
func TestRealProxyNewProfile(t *testing.T) {
	env := newRealProxyEnv(t)
	backend := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusNoContent)
	}))
	backend.StartTLS()
	defer backend.Close()
	env.startDaemon(nginxproc.StopWithDaemon)
	setBufferSizeKiB := func(size int) {
		env.builder.mu.Lock() // the loop may be building
		defer env.builder.mu.Unlock()
		env.builder.servicesByHost = map[string]string{"a.test": backend.Listener.Addr().String()}
		env.builder.profilesByHost = map[string]model.Profile{"a.test": {Protocol: model.ProtocolHTTPS, BufferSize: uint16(size)}}
	}
	setBufferSizeKiB(0) // the default size
	env.applyIngresses("a.test")
	env.expectStatusCodes(map[string]int{"a.test": http.StatusNoContent})
	// Change the size four times. Send requests while the loop reloads nginx, and for 300 ms afterwards.
	for i := range 4 {
		reloads := env.loop.Status().ReloadCount
		setBufferSizeKiB(8 + i)
		env.source.setIngresses("a.test") // triggers a build
		env.eventually("the reload", func() bool {
			if got := env.statusCode("a.test"); got != http.StatusNoContent {
				t.Errorf("change %d: answered %d", i, got)
			}
			return env.loop.Status().ReloadCount > reloads
		})
		for end := time.Now().Add(300 * time.Millisecond); time.Now().Before(end); {
			if got := env.statusCode("a.test"); got != http.StatusNoContent {
				t.Errorf("change %d: answered %d after the reload", i, got)
			}
		}
	}
}

package nginx_test

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/internal/process"
	"headgate/sync/nginx/nginxproc"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

func TestMain(m *testing.M) {
	os.Exit(product.Isolate(func() int { return sharedLua.Stop(defaultProxies.Stop(m.Run())) }))
}

// testProxy is a real nginx that runs headgate's Lua code on loopback, with its own files in one temporary folder.
//
// The test plays the role of the daemon. It edits the model, and then applies it in one of two ways. push sends the routes and upstreams to
// the Lua code, through an HTTP API on a Unix socket (the control socket). reload applies a change of nginx.conf.
type testProxy struct {
	// expectedError is the text of a system error that the test causes on purpose. nginx may log it without failing the test.
	expectedError string

	t          testing.TB
	dir        string
	layout     nginxconf.Layout
	model      *model.Model
	cmd        *exec.Cmd
	control    *http.Transport
	revision   uint64 // the number of the latest push
	killedPIDs []int  // PIDs of workers that the test killed; nginx's alerts about them are expected
	http       netip.AddrPort
	https      netip.AddrPort
	namespace  *netns.Namespace // nginx's network namespace, or nil for the test's own
}

func (p *testProxy) dial(ctx context.Context, address netip.AddrPort) (conn net.Conn, err error) {
	connect := func() error {
		conn, err = (&net.Dialer{}).DialContext(ctx, "tcp", address.String())
		return err
	}
	if p.namespace == nil {
		err = connect()
	} else {
		err = p.namespace.Do(connect)
	}
	return conn, err
}

// detectNginx locates the nginx binary and its features once, in the same way as the daemon.
var detectNginx = sync.OnceValues(func() (nginxproc.Installation, error) {
	return nginxproc.Detect(context.Background(), nginxproc.Search{Binary: os.Getenv("HEADGATE_TEST_PROXY")})
})

func installedNginx(t testing.TB) nginxproc.Installation {
	t.Helper()
	found, err := detectNginx()
	needs.OrSkip(t, err)
	return found
}

// newTestLayout returns a layout for the installed nginx, with every file below dir except for the Lua code.
func newTestLayout(t testing.TB, dir string) nginxconf.Layout {
	t.Helper()
	found, luaFiles := installedNginx(t), sharedLua.Get(t)
	l := nginxconf.Layout{
		HTTP2Directive: found.Features.HTTP2Directive, HTTP3: found.Features.HTTP3, NoThreads: found.Features.NoThreads,
		Modules: found.Modules, LuaPath: found.LuaPath, LuaCPath: found.LuaCPath,
		PIDFile: dir + "/nginx.pid", TempDir: dir + "/temp",
		ControlSocket: dir + "/control.sock",
		ErrorLog:      dir + "/error.log", ErrorQueue: dir + "/errors.queue", StateLog: dir + "/state.log",
		LuaDir: luaFiles.dir, LuaBuild: luaFiles.build,
		DefaultCertificate: dir + "/default.crt", DefaultKey: dir + "/default.key", TLSDir: dir + "/tls",
	}
	if os.Geteuid() == 0 {
		// Only root can read the files that the test writes, so the workers must run as root too.
		l.User, l.Group = "root", "root"
	}
	return l
}

func defaultSettings() model.Settings {
	httpSettings := model.DefaultHTTP()
	httpSettings.Pool.IdleTimeout = time.Minute // tests of reused connections must also pass on a busy machine
	return model.Settings{
		HTTP:            httpSettings,
		WorkerProcesses: 2, WorkerConnections: 1024, StateMemoryBytes: 8 << 20, RedirectPort: 443,
		HSTS:                  model.HSTS{Enabled: true, MaxAge: 365 * 24 * time.Hour, IncludeSubdomains: true},
		NoTLSRedirectPrefixes: []string{"/.well-known/acme-challenge"},
	}
}

// startProxy starts nginx without routes, with an HTTP and an HTTPS listener on free ports.
func startProxy(t *testing.T, settings model.Settings, profiles ...model.Profile) *testProxy {
	t.Helper()
	return startProxyIn(t, nil, settings, profiles...)
}

func startProxyIn(t testing.TB, namespace *netns.Namespace, settings model.Settings, profiles ...model.Profile) *testProxy {
	t.Helper()
	dir := product.PublicDir(t)
	p := &testProxy{
		t: t, dir: dir, layout: newTestLayout(t, dir),
		http: freeAddress(t), https: freeAddress(t), namespace: namespace,
	}
	p.layout.KeepProfiles = profiles
	p.model = &model.Model{Settings: settings, Listeners: []model.Listener{
		{Address: p.http, Scheme: model.HTTP}, {Address: p.https, Scheme: model.HTTPS, HTTP2: true},
	}}
	p.control = httpclient.Unix(p.layout.ControlSocket).Transport()
	writeCertificateFiles(t, p.layout.DefaultCertificate, p.layout.DefaultKey, "default.invalid")
	p.writeConf()
	p.startNginx()
	t.Cleanup(p.stopAndCheckLog)
	return p
}

func (p *testProxy) writeConf() nginxconf.Config {
	p.t.Helper()
	c, err := nginxconf.Render(p.model, p.layout)
	product.Must(p.t, err)
	product.Must(p.t, os.MkdirAll(p.layout.TLSDir, 0o750))
	for _, f := range c.Files {
		product.Must(p.t, os.WriteFile(f.Path, f.Content, 0o600))
	}
	product.Must(p.t, os.WriteFile(p.dir+"/nginx.conf", c.Text, 0o600))
	product.Must(p.t, os.MkdirAll(p.layout.TempDir, 0o755))
	return c
}

func (p *testProxy) startNginx() {
	p.t.Helper()
	for _, s := range p.layout.Sockets() {
		_ = os.Remove(s)
	}
	p.cmd = exec.Command(installedNginx(p.t).Binary, "-p", p.dir, "-c", p.dir+"/nginx.conf", "-e", p.dir+"/error.log")
	p.cmd.Stdout, p.cmd.Stderr = os.Stderr, os.Stderr
	start := p.cmd.Start
	if p.namespace != nil {
		start = func() error { return p.namespace.Start(p.cmd) }
	}
	product.Must(p.t, start())
	p.eventually("nginx answers", func() error {
		_, err := p.callControl(http.MethodGet, "/v1/state", nil, nil)
		return err
	})
	p.eventually("all workers report", func() error {
		if workers := p.state().Workers; len(workers) < p.model.Settings.WorkerProcesses {
			return fmt.Errorf("%+v", workers)
		}
		return nil
	})
}

// awaitIdleWorkers waits until no worker is running or waiting for the disk. Tests need it because nginx runs a request's log phase after
// the client already has the response.
func (p *testProxy) awaitIdleWorkers() {
	p.t.Helper()
	product.AwaitIdleWorkers(p.t, p.cmd.Process.Pid)
}

// stopAndCheckLog stops nginx, and fails the test if the error log has an unexpected alert or Lua error.
func (p *testProxy) stopAndCheckLog() {
	if p.cmd.ProcessState == nil { // after kill, the PID may belong to another process
		_ = product.Terminate(p.cmd.Process.Pid)
	}
	_ = p.cmd.Wait()
	p.control.CloseIdleConnections()
	p.checkLog()
}

func (p *testProxy) checkLog() {
	log := p.errorLog()
	failureMarkers := []string{"[alert]", "[crit]", "[emerg]", "lua entry thread aborted", "failed to run"}
	stopping := false
	for line := range strings.Lines(log) {
		stopping = stopping || strings.Contains(line, fmt.Sprintf("(SIGTERM) received from %d,", os.Getpid()))
		if stopping && isCausedByFastShutdown(line) {
			continue
		}
		isExpected := p.expectedError != "" && strings.Contains(line, p.expectedError)
		if isExpected || p.isAboutKilledWorker(line) {
			continue
		}
		if slices.ContainsFunc(failureMarkers, func(marker string) bool { return strings.Contains(line, marker) }) {
			p.t.Errorf("error log: %s", line)
		}
	}
	if p.t.Failed() {
		p.t.Logf("error log:\n%s", log)
	}
}

// isCausedByFastShutdown recognises two alerts that SIGTERM itself can cause:
//   - In nginx 1.22, a worker that is still draining after a reload reports its open connections as leaked.
//   - A worker fails to connect to retry.sock, because the master has just removed it. Workers use that socket for a self-test of how
//     this nginx build retries requests.
func isCausedByFastShutdown(line string) bool {
	reportsLeak := strings.Contains(line, " left in connection ") || strings.HasSuffix(line, ": aborting\n")
	return reportsLeak || strings.Contains(line, "/retry.sock failed (2: ") // error 2 is ENOENT
}

func (p *testProxy) isAboutKilledWorker(line string) bool {
	return slices.ContainsFunc(p.killedPIDs, func(pid int) bool {
		return strings.HasSuffix(strings.TrimSpace(line), fmt.Sprintf(": worker process %d exited on signal 9", pid)) ||
			strings.HasSuffix(strings.TrimSpace(line), fmt.Sprintf(" was locked by %d", pid)) // the worker died holding a shared dict's lock
	})
}

// kill simulates a crash by killing the master process and all workers.
func (p *testProxy) kill() {
	p.t.Helper()
	pids := append([]int{p.cmd.Process.Pid}, p.workerPIDs()...)
	for _, pid := range pids {
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
	_ = p.cmd.Wait()
	p.eventually("the workers are gone", func() error {
		for _, pid := range pids[1:] { // pids[0] is the master, which Wait has already reaped
			worker := process.ByPID(pid)
			threads, _ := worker.Threads() // the sockets stay open until the last thread exits
			if state := worker.State(); (state != 0 && state != 'Z') || len(threads) > 1 {
				return fmt.Errorf("worker %d is still there", pid)
			}
		}
		return nil
	})
	p.control.CloseIdleConnections()
}

func (p *testProxy) workerPIDs() []int {
	p.t.Helper()
	return product.Children(p.t, p.cmd.Process.Pid)
}

// errorLog returns nginx's error log. New lines first go to a queue file, from which a timer in nginx moves them to the log. errorLog
// waits up to two seconds for that, and appends any lines that are still queued.
func (p *testProxy) errorLog() string {
	var queued []byte
	_ = product.Poll(2*time.Second, func() error {
		queued, _ = os.ReadFile(p.dir + "/errors.queue") // a missing file counts as empty
		queued = bytes.Trim(queued, "\x00")              // lines that were already moved leave a hole in the file, which reads as zero bytes
		nginxHasExited := p.cmd != nil && p.cmd.ProcessState != nil
		if len(queued) > 0 && !nginxHasExited {
			return errors.New("lines are queued")
		}
		return nil
	})
	b, err := os.ReadFile(p.dir + "/error.log")
	if err != nil {
		return err.Error()
	}
	return string(b) + string(queued)
}

func (p *testProxy) eventually(description string, check func() error) {
	p.t.Helper()
	if err := product.Poll(product.WaitTimeout, check); err != nil {
		p.t.Fatalf("%s: %v", description, err)
	}
}

// callControl sends a request to the control socket. As the protocol requires, it retries if the worker that responds is exiting.
func (p *testProxy) callControl(method, path string, header map[string]string, body []byte) (response httpclient.Response, err error) {
	product.Until(p.t, "a worker answers that is not exiting", func() bool {
		response, err = p.callControlOnce(method, path, header, body)
		workerIsExiting := err == nil && response.Status == http.StatusServiceUnavailable && strings.Contains(response.Body, `"exiting"`)
		return !workerIsExiting
	})
	return response, err
}

func (p *testProxy) callControlOnce(method, path string, header map[string]string, body []byte) (httpclient.Response, error) {
	got := httpclient.Client{}.Do(context.Background(), httpclient.Request{
		Method: method, URL: "http://control" + path, Header: httpclient.HeaderLines(header), Body: string(body), Via: p.control,
	})
	return got, got.Err
}

func (p *testProxy) mustCallControl(method, path string, header map[string]string, body []byte) httpclient.Response {
	p.t.Helper()
	response, err := p.callControl(method, path, header, body)
	if err != nil {
		p.t.Fatalf("%s %s: %v", method, path, err)
	}
	return response
}

// proxyState is the response to GET /v1/state.
type proxyState struct {
	Boot         string // an ID that changes whenever nginx recreates the shared dict that holds the pushed state
	LuaBuild     string // the version of the loaded Lua code
	Generation   string
	NginxVersion string
	Pusher       string // the process that committed the last push
	Schema       int    // the version of the push format
	MasterPid    int
	Revision     uint64
	Workers      []struct {
		PID        int
		SeenMs     int // the age of the worker's report, in milliseconds
		Generation string
		Revision   uint64
		Errors     []string
	}
	Dict struct{ Capacity, Free int64 }
	// Loaded describes the state with which nginx started. From is "log" if it was restored from disk, and otherwise "empty".
	Loaded struct {
		From, Error string
		Revision    uint64
	}
}

func (p *testProxy) state() proxyState {
	p.t.Helper()
	response := p.mustCallControl(http.MethodGet, "/v1/state", nil, nil)
	var s proxyState
	if err := json.Unmarshal([]byte(response.Body), &s); err != nil {
		p.t.Fatalf("GET /v1/state: %v\n%s", err, response.Body)
	}
	return s
}

// storedKeys lists the proxy's state, in which each object has two entries. The results are the hash of each pointer, and the hashes of all
// bodies.
func (p *testProxy) storedKeys() (pointers map[string]string, bodies map[string]bool) {
	p.t.Helper()
	pointers, bodies = map[string]string{}, map[string]bool{}
	for line := range strings.Lines(string(p.mustCallControl(http.MethodGet, "/v1/keys", nil, nil).Body)) {
		// A line is either a pointer, "host/a.test HASH", or a body, "body/HASH".
		key, hash, isPointer := strings.Cut(strings.TrimSpace(line), " ")
		if isPointer {
			pointers[key] = hash
		} else {
			bodies[strings.TrimPrefix(key, "body/")] = true
		}
	}
	return pointers, bodies
}

// diffRecords returns the records of a push that changes the proxy's state into the model. Their order ensures that nothing ever refers to
// a missing object:
//  1. the new bodies
//  2. the pointers to objects that the proxy reaches only through others, such as upstreams
//  3. the pointers to the entry points, such as hosts
//  4. the commit
//  5. the deletions
func (p *testProxy) diffRecords(revision uint64) []luastate.Record {
	p.t.Helper()
	pointers, bodies := p.storedKeys()
	var newBodies, leafPointers, entryPointers, deletedPointers, deletedBodies []luastate.Record
	usedHashes := map[string]bool{}
	for _, object := range luastate.NewEncoder().Encode(p.model).Objects() {
		storedHash, known := pointers[object.Key]
		// Remove each object of the model from pointers. What remains after this loop is not in the model, and is deleted from the proxy.
		delete(pointers, object.Key)
		if object.Keep {
			usedHashes[storedHash] = true
			continue
		}
		// Several objects can have the same body, which is sent at most once.
		if !bodies[object.Hash] && !usedHashes[object.Hash] {
			newBodies = append(newBodies, luastate.Record{Op: luastate.OpBody, Key: object.Hash, Value: object.Body})
		}
		usedHashes[object.Hash] = true
		if known && storedHash == object.Hash {
			continue
		}
		r := luastate.Record{Op: luastate.OpPointer, Key: object.Key, Value: []byte(object.Hash)}
		if luastate.IsEntryPoint(object.Key) {
			entryPointers = append(entryPointers, r)
		} else {
			leafPointers = append(leafPointers, r)
		}
	}
	for name := range pointers {
		deletedPointers = append(deletedPointers, luastate.Record{Op: luastate.OpDeletePointer, Key: name})
	}
	for hash := range bodies {
		if !usedHashes[hash] {
			deletedBodies = append(deletedBodies, luastate.Record{Op: luastate.OpDeleteBody, Key: hash})
		}
	}
	commit := luastate.Record{Op: luastate.OpRevision, Value: strconv.AppendUint(nil, revision, 10)}
	return slices.Concat(newBodies, leafPointers, entryPointers, []luastate.Record{commit}, deletedPointers, deletedBodies)
}

func encodeRecords(records []luastate.Record) []byte {
	var b []byte
	for _, r := range records {
		b = luastate.AppendRecord(b, r)
	}
	return b
}

func encodeInParts(records []luastate.Record, size int) [][]byte {
	parts := [][]byte{nil}
	for _, r := range records {
		last := len(parts) - 1
		if used := len(parts[last]); used > 0 && used+r.Len() > size { // an empty part takes a record of any size
			parts = append(parts, nil)
			last++
		}
		parts[last] = luastate.AppendRecord(parts[last], r)
	}
	return parts
}

// pushHeaders returns the headers for one part of a push. base is the revision that the proxy must have, or "*" for any. part has the
// form "2/3".
func pushHeaders(revision uint64, base, part string) map[string]string {
	return map[string]string{
		"X-Headgate-Schema": "1", "X-Headgate-Pusher": "test", "X-Headgate-Base": base,
		"X-Headgate-Revision": strconv.FormatUint(revision, 10), "X-Headgate-Part": part,
	}
}

// tryPush sends the model to the running workers. It returns the response to the last part, or to the first part that is rejected.
func (p *testProxy) tryPush() httpclient.Response {
	p.t.Helper()
	p.revision++
	const partBytes = 256 << 10
	parts := encodeInParts(p.diffRecords(p.revision), partBytes)
	for i, part := range parts {
		header := pushHeaders(p.revision, "*", fmt.Sprintf("%d/%d", i+1, len(parts)))
		response := p.mustCallControl(http.MethodPut, "/v1/state", header, part)
		// The proxy responds with 202 while it expects more parts.
		if response.Status != http.StatusAccepted || i == len(parts)-1 {
			return response
		}
	}
	return httpclient.Response{}
}

func (p *testProxy) push() {
	p.t.Helper()
	if response := p.tryPush(); response.Status != http.StatusOK {
		p.t.Fatalf("push of revision %d: %d %s", p.revision, response.Status, response.Body)
	}
}

// reload writes nginx.conf, signals nginx, and waits until all new workers run.
func (p *testProxy) reload() nginxconf.Config {
	p.t.Helper()
	conf := p.writeConf()
	product.Must(p.t, p.cmd.Process.Signal(syscall.SIGHUP))
	p.eventually("workers of the new generation", func() error {
		s := p.state()
		newWorkers := 0
		for _, w := range s.Workers {
			if w.Generation == conf.Generation {
				newWorkers++
			}
		}
		if newWorkers < p.model.Settings.WorkerProcesses || s.Generation != conf.Generation {
			return fmt.Errorf("%d workers of generation %s: %+v", newWorkers, conf.Generation, s)
		}
		return nil
	})
	return conf
}

// awaitWorkersExit waits until the given workers have exited. For about 100 ms after a reload, old workers still accept connections.
func (p *testProxy) awaitWorkersExit(oldPIDs []int) {
	p.t.Helper()
	p.eventually("the old workers are gone", func() error {
		for _, pid := range p.workerPIDs() {
			if slices.Contains(oldPIDs, pid) {
				return fmt.Errorf("worker %d is still there", pid)
			}
		}
		return nil
	})
}

// freeAddress reserves an address that refuses connections until the test listens on it.
func freeAddress(t testing.TB) netip.AddrPort { return netip.MustParseAddrPort(product.FreeAddress(t)) }

func selfSignedCertificate(t *testing.T, id model.CertificateID, names ...string) *model.Certificate {
	t.Helper()
	c := testcert.Issue(nil, names[0], names...)
	return &model.Certificate{ID: id, Chain: c.Certificate, Key: testcert.KeyDER(c), NotAfter: c.Leaf.NotAfter}
}

func writeCertificateFiles(t testing.TB, certPath, keyPath string, names ...string) {
	t.Helper()
	c := testcert.Issue(nil, names[0], names...)
	product.Replace(t, certPath, string(testcert.CertificatePEM(c)))
	product.Replace(t, keyPath, string(testcert.KeyPEM(c)))
}

// testRequest describes a client request. Each request uses a new connection.
type testRequest struct {
	method, host, path string
	header             map[string]string
	body               io.Reader
	tls                bool
	sni                string // defaults to host
	http2              bool
}

func (p *testProxy) httpClient(protocol httpclient.Protocol) httpclient.Client {
	client := httpclient.Client{HTTP: p.http.String(), HTTPS: p.https.String(), Protocol: protocol}
	if p.namespace != nil {
		client.Dial = p.namespace.Dial
	}
	return client
}

func (r testRequest) withOrigin(origin string) httpclient.Request {
	return httpclient.Request{Method: r.method, URL: origin + r.path, Header: httpclient.HeaderLines(r.header), BodyReader: r.body}
}

// trySend sends a request that may fail. After a failure, the response is empty.
func (p *testProxy) trySend(ctx context.Context, r testRequest) (httpclient.Response, error) {
	client := p.httpClient(httpclient.HTTP1)
	client.Header = []string{"Host: " + r.host}
	origin := "http://" + client.HTTP
	if r.tls {
		origin = "https://" + client.HTTPS
		client.TLS = httpclient.SNI(cmp.Or(r.sni, r.host))
		if r.http2 {
			client.Protocol = httpclient.HTTP2
		}
	}
	got := client.Do(ctx, r.withOrigin(origin))
	if got.Err != nil {
		return httpclient.Response{}, got.Err
	}
	return got, nil
}

func (p *testProxy) send(r testRequest) httpclient.Response {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), product.WaitTimeout)
	defer cancel()
	res, err := p.trySend(ctx, r)
	if err != nil {
		p.t.Fatalf("%s %s%s: %v", r.method, r.host, r.path, err)
	}
	return res
}

func (p *testProxy) get(host, path string) httpclient.Response {
	p.t.Helper()
	return p.send(testRequest{host: host, path: path})
}

// sendRaw writes text to a new connection, and returns everything that the proxy sends until it closes the connection.
func (p *testProxy) sendRaw(text string) string {
	p.t.Helper()
	conn, err := net.Dial("tcp", p.http.String())
	product.Must(p.t, err)
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(product.WaitTimeout))
	if _, err := io.WriteString(conn, text); err != nil {
		p.t.Fatal(err)
	}
	b, err := io.ReadAll(conn)
	if err != nil {
		p.t.Fatalf("%q: %v", text, err)
	}
	return string(b)
}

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
	"headgate/lua"
	"headgate/sync/nginx/nginxproc"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/needs"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
)

func TestMain(m *testing.M) { os.Exit(product.Isolate(m.Run)) }

// dpProxy is a real nginx on loopback, with everything it writes in one folder.
type dpProxy struct {
	// expectedError is the text of a system error that the test causes on purpose. nginx may log it without failing the test.
	expectedError string

	t        *testing.T
	dir      string
	layout   nginxconf.Layout
	model    *model.Model
	cmd      *exec.Cmd
	control  *http.Transport
	revision uint64
	killed   []int // workers that the test killed: nginx logs an alert of each
	http     netip.AddrPort
	https    netip.AddrPort
	inside   *netns.Namespace // where it runs; nil: where the test does
}

// dial connects to the proxy as a client on its host does.
func (p *dpProxy) dial(ctx context.Context, address netip.AddrPort) (conn net.Conn, err error) {
	connect := func() error {
		conn, err = (&net.Dialer{}).DialContext(ctx, "tcp", address.String())
		return err
	}
	if p.inside == nil {
		err = connect()
	} else {
		err = p.inside.Do(connect)
	}
	return conn, err
}

// dpFind finds the proxy as the daemon does.
var dpFind = sync.OnceValues(func() (nginxproc.Installation, error) {
	return nginxproc.Detect(context.Background(), nginxproc.Search{Binary: os.Getenv("HEADGATE_TEST_PROXY")})
})

// dpInstallation is the proxy that the tests run.
func dpInstallation(t *testing.T) nginxproc.Installation {
	t.Helper()
	found, err := dpFind()
	needs.OrSkip(t, err)
	return found
}

// dpLayout puts every path below dir.
func dpLayout(t *testing.T, dir string) nginxconf.Layout {
	t.Helper()
	found := dpInstallation(t)
	l := nginxconf.Layout{
		HTTP2Directive: found.Features.HTTP2Directive, HTTP3: found.Features.HTTP3, NoThreads: found.Features.NoThreads,
		Modules: found.Modules, LuaPath: found.LuaPath, LuaCPath: found.LuaCPath,
		PIDFile: dir + "/nginx.pid", TempDir: dir + "/temp",
		ControlSocket: dir + "/control.sock",
		ErrorLog:      dir + "/error.log", ErrorQueue: dir + "/errors.queue", StateLog: dir + "/state.log",
		LuaDir: lua.Dir(dir + "/lua"), LuaBuild: lua.Build(),
		DefaultCertificate: dir + "/default.crt", DefaultKey: dir + "/default.key", TLSDir: dir + "/tls",
	}
	if os.Geteuid() == 0 {
		// The folder of a test belongs to root alone.
		l.User, l.Group = "root", "root"
	}
	return l
}

// dpSettings are the settings of a small proxy.
func dpSettings() model.Settings {
	native := model.DefaultHTTP()
	native.Pool.Timeout = time.Minute // tests of reused connections must also pass on a busy machine
	return model.Settings{
		HTTP:            native,
		WorkerProcesses: 2, WorkerConnections: 1024, StateMemoryBytes: 8 << 20, RedirectPort: 443,
		HSTS:                  model.HSTS{Enabled: true, MaxAge: 31536000 * time.Second, IncludeSubdomains: true},
		NoTLSRedirectPrefixes: []string{"/.well-known/acme-challenge"},
	}
}

// dpStart starts nginx with an empty state. The model's listeners are chosen here.
func dpStart(t *testing.T, settings model.Settings, profiles ...model.Profile) *dpProxy {
	t.Helper()
	return dpStartIn(t, nil, settings, profiles...)
}

// dpStartIn starts nginx in a network namespace; nil is that of the test.
func dpStartIn(t *testing.T, inside *netns.Namespace, settings model.Settings, profiles ...model.Profile) *dpProxy {
	t.Helper()
	dir := t.TempDir()
	p := &dpProxy{
		t: t, dir: dir, layout: dpLayout(t, dir),
		http: dpFreePort(t), https: dpFreePort(t), inside: inside,
	}
	p.layout.KeepProfiles = profiles
	p.model = &model.Model{Settings: settings, Listeners: []model.Listener{
		{Address: p.http, Scheme: model.HTTP}, {Address: p.https, Scheme: model.HTTPS, HTTP2: true},
	}}
	p.control = httpclient.Unix(p.layout.ControlSocket).Transport()
	product.Must(t, lua.Write(dir+"/lua"))
	dpWriteCertificate(t, p.layout.DefaultCertificate, p.layout.DefaultKey, "default.invalid")
	p.writeConf()
	p.run()
	t.Cleanup(p.end)
	return p
}

// writeConf renders the model and returns the configuration.
func (p *dpProxy) writeConf() nginxconf.Config {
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

// run starts nginx and waits until all workers have started.
func (p *dpProxy) run() {
	p.t.Helper()
	for _, s := range p.layout.Sockets() {
		_ = os.Remove(s)
	}
	p.cmd = exec.Command(dpInstallation(p.t).Binary, "-p", p.dir, "-c", p.dir+"/nginx.conf", "-e", p.dir+"/error.log")
	p.cmd.Stdout, p.cmd.Stderr = os.Stderr, os.Stderr
	start := p.cmd.Start
	if p.inside != nil {
		start = func() error { return p.inside.Start(p.cmd) }
	}
	product.Must(p.t, start())
	p.eventually("nginx answers", func() error {
		_, err := p.call(http.MethodGet, "/v1/state", nil, nil)
		return err
	})
	p.eventually("all workers report", func() error {
		if workers := p.state().Workers; len(workers) < p.model.Settings.WorkerProcesses {
			return fmt.Errorf("%+v", workers)
		}
		return nil
	})
}

// idle waits until each worker has finished what it is doing. The log phase of a request runs after the client has its answer.
func (p *dpProxy) idle() {
	p.t.Helper()
	for _, pid := range p.workerPIDs() {
		p.eventually("the worker is idle", func() error {
			stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid)) // it may have ended
			if bytes.Contains(stat, []byte(") R ")) || bytes.Contains(stat, []byte(") D ")) {
				return fmt.Errorf("%s", stat)
			}
			return nil
		})
	}
}

// end stops nginx and looks for complaints of our Lua code.
func (p *dpProxy) end() {
	_ = p.cmd.Process.Signal(syscall.SIGTERM)
	_ = p.cmd.Wait()
	p.control.CloseIdleConnections()
	log := p.errorLog()
	stopping := false
	for line := range strings.Lines(log) {
		stopping = stopping || strings.Contains(line, fmt.Sprintf("(SIGTERM) received from %d,", os.Getpid()))
		if stopping && isCausedByFastShutdown(line) {
			continue
		}
		if p.tellsOfKilled(line) || p.expectedError != "" && strings.Contains(line, p.expectedError) {
			continue
		}
		if strings.Contains(line, "[alert]") || strings.Contains(line, "[crit]") || strings.Contains(line, "[emerg]") ||
			strings.Contains(line, "lua entry thread aborted") || strings.Contains(line, "failed to run") {
			p.t.Errorf("error log: %s", line)
		}
	}
	if p.t.Failed() {
		p.t.Logf("error log:\n%s", log)
	}
}

// isCausedByFastShutdown recognises the alerts that SIGTERM itself can cause. In nginx 1.22, a worker that is still draining after a
// reload reports its open connections as leaked. And the master removes a socket that a worker may be using for its self-test.
func isCausedByFastShutdown(line string) bool {
	return strings.Contains(line, " left in connection ") || strings.HasSuffix(line, ": aborting\n") ||
		strings.Contains(line, "/retry.sock failed (2: ")
}

// tellsOfKilled recognises nginx's alert of a worker that the test itself killed.
func (p *dpProxy) tellsOfKilled(line string) bool {
	return slices.ContainsFunc(p.killed, func(pid int) bool {
		return strings.HasSuffix(strings.TrimSpace(line), fmt.Sprintf(": worker process %d exited on signal 9", pid)) ||
			strings.HasSuffix(strings.TrimSpace(line), fmt.Sprintf(" was locked by %d", pid)) // the master unlocks the dict
	})
}

// kill ends master and workers at once, as a crash does.
func (p *dpProxy) kill() {
	p.t.Helper()
	pids := append([]int{p.cmd.Process.Pid}, p.workerPIDs()...)
	for _, pid := range pids {
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
	_ = p.cmd.Wait()
	p.eventually("the workers are gone", func() error {
		for _, pid := range pids[1:] {
			stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
			threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid)) // the last one closes the listeners
			if len(threads) > 1 || err == nil && !bytes.Contains(stat, []byte(") Z ")) {
				return fmt.Errorf("worker %d is still there", pid)
			}
		}
		return nil
	})
	p.control.CloseIdleConnections()
}

func (p *dpProxy) workerPIDs() []int {
	p.t.Helper()
	return product.Children(p.t, p.cmd.Process.Pid)
}

// errorLog gives all that nginx has said; what nobody is there to take out of the queue stands at the end.
func (p *dpProxy) errorLog() string {
	var queued []byte
	_ = product.Poll(2*time.Second, func() error { // a timer of nginx empties the queue
		queued, _ = os.ReadFile(p.dir + "/errors.queue") // none is empty
		if queued = bytes.Trim(queued, "\x00"); len(queued) > 0 && (p.cmd == nil || p.cmd.ProcessState == nil) {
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

// eventually waits until check has no complaint.
func (p *dpProxy) eventually(what string, check func() error) {
	p.t.Helper()
	if err := product.Poll(product.WaitTimeout, check); err != nil {
		p.t.Fatalf("%s: %v", what, err)
	}
}

// call asks a worker; as the contract wants it, one that is on its way out is not the last that is asked.
func (p *dpProxy) call(method, path string, header map[string]string, body []byte) (a httpclient.Response, err error) {
	product.Until(p.t, "a worker answers that is not exiting", func() bool {
		a, err = p.callOnce(method, path, header, body)
		return err != nil || a.Status != http.StatusServiceUnavailable || !strings.Contains(a.Body, `"exiting"`)
	})
	return a, err
}

func (p *dpProxy) callOnce(method, path string, header map[string]string, body []byte) (httpclient.Response, error) {
	got := httpclient.Client{}.Do(context.Background(), httpclient.Request{
		Method: method, URL: "http://control" + path, Header: httpclient.HeaderLines(header), Body: string(body), Via: p.control,
	})
	return got, got.Err
}

func (p *dpProxy) must(method, path string, header map[string]string, body []byte) httpclient.Response {
	p.t.Helper()
	a, err := p.call(method, path, header, body)
	if err != nil {
		p.t.Fatalf("%s %s: %v", method, path, err)
	}
	return a
}

type dpState struct {
	Boot, LuaBuild, Generation, NginxVersion, Pusher string
	Schema, MasterPid                                int
	Revision                                         uint64
	Workers                                          []struct {
		PID, SeenMs int
		Generation  string
		Revision    uint64
		Errors      []string
	}
	Dict   struct{ Capacity, Free int64 }
	Loaded struct {
		From, Error string
		Revision    uint64
	}
}

func (p *dpProxy) state() dpState {
	p.t.Helper()
	a := p.must(http.MethodGet, "/v1/state", nil, nil)
	var s dpState
	if err := json.Unmarshal([]byte(a.Body), &s); err != nil {
		p.t.Fatalf("GET /v1/state: %v\n%s", err, a.Body)
	}
	return s
}

// keys returns pointers with their hashes, and the bodies.
func (p *dpProxy) keys() (map[string]string, map[string]bool) {
	p.t.Helper()
	pointers, bodies := map[string]string{}, map[string]bool{}
	for line := range strings.Lines(string(p.must(http.MethodGet, "/v1/keys", nil, nil).Body)) {
		key, hash, pointer := strings.Cut(strings.TrimSpace(line), " ")
		if pointer {
			pointers[key] = hash
		} else {
			bodies[strings.TrimPrefix(key, "body/")] = true
		}
	}
	return pointers, bodies
}

// records computes the push from what the proxy holds to the model.
func (p *dpProxy) records(revision uint64) []luastate.Record {
	p.t.Helper()
	pointers, bodies := p.keys()
	var add, set, late, del, drop []luastate.Record
	used := map[string]bool{}
	for _, o := range luastate.NewEncoder().Encode(p.model).Objects() {
		had, known := pointers[o.Pointer]
		delete(pointers, o.Pointer)
		if o.Keep {
			used[had] = true
			continue
		}
		if !bodies[o.Hash] && !used[o.Hash] {
			add = append(add, luastate.Record{Op: luastate.OpBody, Key: o.Hash, Value: o.Body})
		}
		used[o.Hash] = true
		if known && had == o.Hash {
			continue
		}
		r := luastate.Record{Op: luastate.OpPointer, Key: o.Pointer, Value: []byte(o.Hash)}
		if luastate.Referring(o.Pointer) {
			late = append(late, r)
		} else {
			set = append(set, r)
		}
	}
	for name := range pointers {
		del = append(del, luastate.Record{Op: luastate.OpDelete, Key: name})
	}
	for hash := range bodies {
		if !used[hash] {
			drop = append(drop, luastate.Record{Op: luastate.OpDrop, Key: hash})
		}
	}
	commit := luastate.Record{Op: luastate.OpRevision, Value: strconv.AppendUint(nil, revision, 10)}
	return slices.Concat(add, set, late, []luastate.Record{commit}, del, drop)
}

func dpEncode(records []luastate.Record) []byte {
	var b []byte
	for _, r := range records {
		b = luastate.AppendRecord(b, r)
	}
	return b
}

// dpParts encodes records in parts of about size bytes.
func dpParts(records []luastate.Record, size int) [][]byte {
	parts := [][]byte{nil}
	for _, r := range records {
		last := len(parts) - 1
		if n := len(parts[last]); n > 0 && n+r.Len() > size {
			parts = append(parts, nil)
			last++
		}
		parts[last] = luastate.AppendRecord(parts[last], r)
	}
	return parts
}

func dpHeaders(revision uint64, base, part string) map[string]string {
	return map[string]string{
		"X-Headgate-Schema": "1", "X-Headgate-Pusher": "test", "X-Headgate-Base": base,
		"X-Headgate-Revision": strconv.FormatUint(revision, 10), "X-Headgate-Part": part,
	}
}

// push brings the proxy to the model and returns the answer to the last part.
func (p *dpProxy) tryPush() httpclient.Response {
	p.t.Helper()
	p.revision++
	parts := dpParts(p.records(p.revision), 256<<10)
	for i, part := range parts {
		a := p.must(http.MethodPut, "/v1/state", dpHeaders(p.revision, "*", fmt.Sprintf("%d/%d", i+1, len(parts))), part)
		if a.Status != http.StatusAccepted || i == len(parts)-1 {
			return a
		}
	}
	return httpclient.Response{}
}

func (p *dpProxy) push() {
	p.t.Helper()
	if a := p.tryPush(); a.Status != http.StatusOK {
		p.t.Fatalf("push of revision %d: %d %s", p.revision, a.Status, a.Body)
	}
}

// reload loads the rendered model and waits for workers of the new generation.
func (p *dpProxy) reload() nginxconf.Config {
	p.t.Helper()
	c := p.writeConf()
	product.Must(p.t, p.cmd.Process.Signal(syscall.SIGHUP))
	p.eventually("workers of the new generation", func() error {
		s := p.state()
		n := 0
		for _, w := range s.Workers {
			if w.Generation == c.Generation {
				n++
			}
		}
		if n < p.model.Settings.WorkerProcesses || s.Generation != c.Generation {
			return fmt.Errorf("%d workers of generation %s: %+v", n, c.Generation, s)
		}
		return nil
	})
	return c
}

// settle waits until the workers of older generations are gone: for some 100 ms after a reload both
// kinds accept connections.
func (p *dpProxy) settle(old []int) {
	p.t.Helper()
	p.eventually("the old workers are gone", func() error {
		for _, pid := range p.workerPIDs() {
			if slices.Contains(old, pid) {
				return fmt.Errorf("worker %d is still there", pid)
			}
		}
		return nil
	})
}

// dpFreePort is an address that refuses connections until the test listens on it.
func dpFreePort(t *testing.T) netip.AddrPort { return netip.MustParseAddrPort(product.FreeAddress(t)) }

// dpCertificate makes a self-signed certificate for names.
func dpCertificate(t *testing.T, id model.CertificateID, names ...string) *model.Certificate {
	t.Helper()
	c := product.Issue(t, nil, names[0], names...)
	return &model.Certificate{ID: id, Chain: c.Certificate, Key: product.KeyDER(c), NotAfter: c.Leaf.NotAfter}
}

func dpWriteCertificate(t *testing.T, certificate, key string, names ...string) {
	t.Helper()
	c := product.Issue(t, nil, names[0], names...)
	product.Replace(t, certificate, string(product.CertificatePEM(c)))
	product.Replace(t, key, string(product.KeyPEM(c)))
}

// dpRequest is one request through the proxy on a connection of its own.
type dpRequest struct {
	method, host, path string
	header             map[string]string
	body               io.Reader
	tls                bool
	sni                string // "" is host
	http2              bool
}

// httpClient connects to the proxy's listeners, from inside its network namespace if it has one.
func (p *dpProxy) httpClient(protocol httpclient.Protocol) httpclient.Client {
	client := httpclient.Client{HTTP: p.http.String(), HTTPS: p.https.String(), Protocol: protocol}
	if p.inside != nil {
		client.Dial = p.inside.Dial
	}
	return client
}

// at returns the request for an origin such as "https://a.test".
func (r dpRequest) at(origin string) httpclient.Request {
	return httpclient.Request{Method: r.method, URL: origin + r.path, Header: httpclient.HeaderLines(r.header), BodyReader: r.body}
}

// try sends a request that may fail. After a failure, the response is empty.
func (p *dpProxy) try(ctx context.Context, r dpRequest) (httpclient.Response, error) {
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
	got := client.Do(ctx, r.at(origin))
	if got.Err != nil {
		return httpclient.Response{}, got.Err
	}
	return got, nil
}

func (p *dpProxy) do(r dpRequest) httpclient.Response {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), product.WaitTimeout)
	defer cancel()
	res, err := p.try(ctx, r)
	if err != nil {
		p.t.Fatalf("%s %s%s: %v", r.method, r.host, r.path, err)
	}
	return res
}

// get makes a plain request and returns the answer.
func (p *dpProxy) get(host, path string) httpclient.Response {
	p.t.Helper()
	return p.do(dpRequest{host: host, path: path})
}

// raw sends bytes on a connection and returns all that comes back.
func (p *dpProxy) raw(text string) string {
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

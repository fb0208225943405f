package reconcile

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/snapshot"
	"headgate/sync/nginx/luapush"
	"headgate/sync/nginx/nginxproc"
	"headgate/sync/nginx/statelog"
)

// This file has the fakes for tests of the control loop.

// fakeNginx simulates nginx for the control loop. Tests set its fields to inject faults.
type fakeNginx struct {
	mu           sync.Mutex
	changed      chan struct{} // wakes the loop when nginx has stopped
	stateLogPath string
	// external simulates an nginx that systemd runs, which Apply and Resume cannot start.
	external bool

	running          bool
	generationOnDisk string
	files            []nginxproc.File // the files that came with the last applied nginx.conf
	generation       string
	luaBuild         string
	dictCapacity     int64 // size of the dict in bytes
	dictsCreated     int   // how often the dict was created, by a start or by a resize
	dict             dict
	pusher           string        // the name of the daemon that pushed last
	lockHolder       string        // if set, this other daemon holds the push lock
	noMemory         bool          // reject every push as out of memory
	unreachable      bool          // the control socket does not respond
	socketDeleted    bool          // the control socket's file was deleted
	staleResponses   int           // after a reload, this many responses still come from an old worker
	oldWorkerReports int           // after a reload, this many responses list an old worker as still active
	beforeReload     luapush.State // the generation and the Lua version that an old worker reports
	draining         int           // number of old generations whose workers still have connections
	longConnections  bool          // old workers keep their connections, so each reload increases draining
	loseAcks         int           // this many pushes are applied, but their response is lost

	invalidTexts     map[string]string // text in nginx.conf → error message of nginx -t
	failsToLoad      string            // an nginx.conf with this text passes nginx -t, but fails to load
	testDuration     time.Duration     // how long Test takes
	conflictingTexts []string          // nginx -t accepts each of these texts, but not all of them together

	reloads, configTests, keysCalls int      // counts of reloads, runs of nginx -t, and calls of Keys
	events                          []string // "reload", "failed reload" or "push"
	pushTimes                       []time.Time
}

type dict struct {
	pointers map[string]string // object name → hash
	bodies   map[string]string // hash → JSON
	revision uint64
}

func (d dict) checksum() uint32 {
	lengths := map[string]int{}
	for hash, body := range d.bodies {
		lengths[hash] = len(body)
	}
	return luastate.Checksum(d.pointers, lengths)
}

func newDict() dict { return dict{pointers: map[string]string{}, bodies: map[string]string{}} }

var dictSizePattern = regexp.MustCompile(`lua_shared_dict headgate_state (\d+)`)

func (n *fakeNginx) Changed() <-chan struct{} { return n.changed }

func (n *fakeNginx) HandOver(context.Context) (bool, error) { return false, nil }

func (n *fakeNginx) DrainingGenerations() (current, limit int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.draining, 8
}

func (n *fakeNginx) Adopt(context.Context) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.running && !n.socketDeleted
}

func (n *fakeNginx) Resume(context.Context) (bool, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.running && !n.external && n.generationOnDisk != "" {
		n.boot(n.generationOnDisk)
	}
	return n.running && !n.socketDeleted, nil
}

func (n *fakeNginx) boot(generation string) {
	n.running = true
	n.generation = generation
	n.recreateDict()
}

// recreateDict makes a new dict and loads the state log into it.
func (n *fakeNginx) recreateDict() {
	n.dictsCreated++
	n.dict = newDict()
	n.pusher = ""
	if _, err := os.Stat(n.stateLogPath); err != nil {
		return
	}
	stateLog, _ := statelog.Open(statelog.Config{Path: n.stateLogPath}) // the daemon holds the file's lock, so the log opens read-only
	defer func() { _ = stateLog.Close() }()
	n.dict.revision = stateLog.Revision()
	pointers, bodySizesByHash := stateLog.PointersAndSizes()
	n.dict.pointers = pointers
	for hash := range bodySizesByHash {
		b, err := stateLog.Body(hash)
		if err != nil {
			panic(err)
		}
		n.dict.bodies[hash] = string(b)
	}
}

func (n *fakeNginx) Test(ctx context.Context, c nginxproc.Conf) error {
	n.mu.Lock()
	duration := n.testDuration
	n.mu.Unlock()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(duration):
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.validateConfig(c.Text)
}

func (n *fakeNginx) validateConfig(text []byte) error {
	n.configTests++
	missing := func(part string) bool { return !strings.Contains(string(text), part) }
	hasAllConflictingTexts := len(n.conflictingTexts) > 0 && !slices.ContainsFunc(n.conflictingTexts, missing)
	if hasAllConflictingTexts {
		return &nginxproc.ConfError{Message: "not together"}
	}
	for bad, complaint := range n.invalidTexts {
		if strings.Contains(string(text), bad) {
			return &nginxproc.ConfError{Message: complaint, Line: 1}
		}
	}
	return nil
}

// Apply validates and saves a configuration, and then starts or reloads nginx. Both count as the event "reload".
func (n *fakeNginx) Apply(_ context.Context, c nginxproc.Conf) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if err := n.validateConfig(c.Text); err != nil {
		return err
	}
	if n.failsToLoad != "" && strings.Contains(string(c.Text), n.failsToLoad) {
		n.events = append(n.events, "failed reload")
		return &nginxproc.ReloadError{Operation: "reload", Cause: context.DeadlineExceeded}
	}
	n.generationOnDisk = c.Generation
	n.files = c.Files
	if n.socketDeleted {
		return fmt.Errorf("the control socket is gone: %w", nginxproc.ErrSocketGone)
	}
	n.beforeReload = luapush.State{LuaBuild: n.luaBuild, Generation: n.generation}
	if !n.running && n.external {
		return nginxproc.ErrNotRunning
	}
	n.reloads++
	if n.longConnections {
		n.draining++
	}
	newDictCapacity := int64(0)
	if m := dictSizePattern.FindSubmatch(c.Text); m != nil {
		newDictCapacity, _ = strconv.ParseInt(string(m[1]), 10, 64)
	}
	n.luaBuild = n.luaBuildOf(c.Text)
	switch {
	case !n.running:
		n.dictCapacity = newDictCapacity
		n.boot(c.Generation)
	case n.dictCapacity != newDictCapacity: // a dict of another size starts afresh
		n.dictCapacity = newDictCapacity
		n.recreateDict()
	}
	n.generation = c.Generation
	n.events = append(n.events, "reload")
	return nil
}

func (n *fakeNginx) luaBuildOf(text []byte) string {
	for _, b := range []string{"build1", "build2"} {
		if strings.Contains(string(text), b) {
			return b
		}
	}
	return ""
}

func (n *fakeNginx) kill() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.running = false
	select {
	case n.changed <- struct{}{}:
	default:
	}
}

// fakeControlClient is one daemon's client for the control socket of a fakeNginx.
type fakeControlClient struct {
	*fakeNginx
	name string
}

func (c fakeControlClient) Pusher() string { return c.name }

func (c fakeControlClient) checkReachable() error {
	if !c.running || c.unreachable {
		return luapush.ErrUnreachable
	}
	return nil
}

func (c fakeControlClient) State(context.Context) (luapush.State, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	const masterPID, currentWorkerPID, oldWorkerPID = 1, 2, 3
	hasOldWorker := c.beforeReload.Generation != "" // false until the first reload
	// Imitate an old worker that still responds after a reload, and reports the old versions.
	if c.staleResponses > 0 && hasOldWorker {
		c.staleResponses--
		return luapush.State{
			Boot: fmt.Sprint("boot-", c.dictsCreated), Schema: luastate.Schema, LuaBuild: c.beforeReload.LuaBuild,
			Generation: c.beforeReload.Generation, Revision: c.dict.revision, MasterPID: masterPID, Pusher: c.pusher,
			Dict: luapush.Dict{Capacity: c.dictCapacity},
		}, c.checkReachable()
	}
	workers := []luapush.Worker{{PID: currentWorkerPID, Generation: c.generation, Revision: c.dict.revision}}
	if hasOldWorker {
		// The old worker counts as shutting down once oldWorkerReports has been used up.
		oldWorker := luapush.Worker{PID: oldWorkerPID, Generation: c.beforeReload.Generation, ShuttingDown: c.oldWorkerReports == 0}
		workers = append(workers, oldWorker)
		c.oldWorkerReports = max(0, c.oldWorkerReports-1)
	}
	return luapush.State{
		Boot: fmt.Sprint("boot-", c.dictsCreated), Schema: luastate.Schema, LuaBuild: c.luaBuild, Generation: c.generation,
		Revision: c.dict.revision, MasterPID: masterPID, Dict: luapush.Dict{Capacity: c.dictCapacity}, Pusher: c.pusher, Workers: workers,
		Checksum: new(c.dict.checksum()),
	}, c.checkReachable()
}

func (c fakeControlClient) Keys(context.Context) (luapush.Keys, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.keysCalls++
	return luapush.Keys{Pointers: maps.Clone(c.dict.pointers), Bodies: slices.Collect(maps.Keys(c.dict.bodies))}, c.checkReachable()
}

// This fake rejects every pattern that contains "(".
func (c fakeControlClient) CheckRegexes(_ context.Context, patterns []string) (map[string]string, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	verdicts := map[string]string{}
	for _, p := range patterns {
		if strings.Contains(p, "(") {
			verdicts[p] = "missing )"
		} else {
			verdicts[p] = ""
		}
	}
	return verdicts, c.checkReachable()
}

func (c fakeControlClient) Push(_ context.Context, p luapush.Push) (uint64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.checkReachable(); err != nil {
		return 0, err
	}
	switch {
	case c.lockHolder != "":
		return 0, &luapush.ResponseError{Kind: luapush.ErrBusy, Status: 409, Pusher: c.lockHolder}
	case p.Revision <= c.dict.revision:
		return 0, &luapush.ResponseError{Kind: luapush.ErrStale, Status: 409}
	case !p.AnyBase && p.Base != c.dict.revision:
		return 0, &luapush.ResponseError{Kind: luapush.ErrBaseMismatch, Status: 409}
	case c.noMemory || c.sizeAfter(p.Records) > c.dictCapacity:
		return 0, &luapush.ResponseError{Kind: luapush.ErrMemory, Status: 507}
	}
	for _, r := range p.Records {
		switch r.Op {
		case luastate.OpBody:
			c.dict.bodies[r.Key] = string(r.Value)
		case luastate.OpPointer:
			if _, ok := c.dict.bodies[string(r.Value)]; !ok {
				return 0, fmt.Errorf("pointer %s to no body", r.Key)
			}
			c.dict.pointers[r.Key] = string(r.Value)
		case luastate.OpRevision:
			c.dict.revision = p.Revision
			c.pusher = c.name
		case luastate.OpDeletePointer:
			delete(c.dict.pointers, r.Key)
		case luastate.OpDeleteBody:
			delete(c.dict.bodies, r.Key)
		}
	}
	c.events = append(c.events, "push")
	c.pushTimes = append(c.pushTimes, time.Now())
	if c.loseAcks > 0 {
		c.loseAcks--
		return 0, luapush.ErrUnreachable
	}
	return p.Revision, nil
}

// sizeAfter roughly estimates the size of the dict after adding the records.
func (c fakeControlClient) sizeAfter(records []luastate.Record) int64 {
	var n int64
	for _, b := range c.dict.bodies {
		n += int64(len(b))
	}
	for _, r := range records {
		n += int64(len(r.Value))
	}
	return n
}

// fakeBuilder turns each Ingress into a virtual host of the same name, with one route. A test imitates an edit of an Ingress by giving it a
// version number, as in setIngresses("a*3"). Version 3 has the path "/xxx" instead of "/", and its Service has the endpoint 10.0.0.3.
//
// The prefix of the Ingress's name selects special behavior:
//   - "big-16m", "big-256m" and "buffered" need their own profile (a set of nginx settings), and so a reload.
//   - "tls-" needs a profile with TLS to the backend. The certificates and ciphers for that are called an identity. With "tls-lost", the
//     profile refers to an identity that the model lacks.
//   - "regex" uses the name as a regular expression, which nginx must validate.
//   - "cert-1" has a valid certificate. "keep-1" stands for the same Ingress after its Secret has become invalid, so nginx must
//     keep the certificate that it already has. Both therefore use the same certificate ID, "ns/keep-1".
type fakeBuilder struct {
	hostTLS              model.HostTLS
	settings             model.Settings
	listeners            []model.Listener
	compileErrorsByRegex map[string]string // regular expression → compile error
	mu                   *sync.Mutex       // guards rejectionsByProfile, servicesByHost and profilesByHost; shared by copies of the builder
	rejectionsByProfile  map[string]string // profile name → why nginx has rejected it
	builds               int
	externalNames        []string                 // the DNS names of ExternalName Services
	servicesByHost       map[string]string        // host → name of its Service, which has one endpoint
	profilesByHost       map[string]model.Profile // host → profile; overrides the name's prefix
	keptUpstreams        []model.UpstreamID
	edit                 func(*model.Host) // changes each host at the end; may be nil
}

// The loop calls the next four methods to pass facts about nginx and the host to the next build. This fake ignores facts about ports.

func (b *fakeBuilder) StoreRegexVerdicts(v map[string]string) { maps.Copy(b.compileErrorsByRegex, v) }
func (*fakeBuilder) RefusePorts(map[netip.AddrPort]string)    {}

func (*fakeBuilder) ReportTakenUDP(map[netip.AddrPort]compose.TakenPort) {}

func (b *fakeBuilder) KeepUpstreams(ids []model.UpstreamID) { b.keptUpstreams = ids }

func (b *fakeBuilder) RejectProfile(name, why string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.rejectionsByProfile[name] = why
}

func (b *fakeBuilder) rejectedProfiles() map[string]string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return maps.Clone(b.rejectionsByProfile)
}

func newProfile(body model.BodyClass, buffering bool) model.Profile {
	return model.Profile{BodyClass: body, Buffering: buffering}
}

func (b *fakeBuilder) Build(s *snapshot.Snapshot, _ time.Time) *compose.Result {
	b.builds++
	result := &compose.Result{
		Model: &model.Model{Settings: b.settings, Listeners: b.listeners, HostTLS: b.hostTLS}, ExternalNames: b.externalNames,
	}
	for _, ingress := range s.Ingresses {
		version := ingress.Generation // setIngresses stores the version number in metadata.generation
		path := "/" + strings.Repeat("x", int(version))
		route := &model.Route{
			Match:    model.Match{Path: model.PathMatch{Type: model.PathPrefix, Value: path}},
			Timeouts: model.Timeouts{Connect: time.Minute, Send: time.Minute, Read: time.Minute}, Retry: model.Retry{Tries: 1},
		}
		host := &model.Host{Name: model.HostName(ingress.Name), Routes: []*model.Route{route}}
		switch {
		case strings.HasPrefix(ingress.Name, "regex"):
			// An unknown regex is handed to the loop, which asks nginx to compile it and then builds again.
			if verdict, known := b.compileErrorsByRegex[ingress.Name]; !known {
				result.UnvalidatedRegexes = append(result.UnvalidatedRegexes, ingress.Name)
				route.Unavailable = "not validated"
			} else if verdict != "" {
				route.Unavailable = verdict
			}
		case strings.HasPrefix(ingress.Name, "big-16m"):
			route.Profile = model.Profile{BodyClass: model.Body16M}
		case strings.HasPrefix(ingress.Name, "big-256m"):
			route.Profile = model.Profile{BodyClass: model.Body256M}
		case strings.HasPrefix(ingress.Name, "tls-"):
			id := fakeIdentity(ingress.Name)
			route.Profile = model.Profile{Protocol: model.ProtocolHTTPS, Identity: id.ID}
			if !strings.HasPrefix(ingress.Name, "tls-lost") {
				result.Model.Identities = append(result.Model.Identities, id)
			}
		case strings.HasPrefix(ingress.Name, "buffered"):
			route.Profile = model.Profile{Buffering: true}
		case strings.HasPrefix(ingress.Name, "keep-"):
			result.Model.Certificates = append(result.Model.Certificates,
				&model.Certificate{ID: model.CertificateID("ns/" + ingress.Name), Keep: true})
		case strings.HasPrefix(ingress.Name, "cert-"):
			name := strings.Replace(ingress.Name, "cert-", "keep-", 1)
			result.Model.Certificates = append(result.Model.Certificates, &model.Certificate{
				ID: model.CertificateID("ns/" + name), Chain: [][]byte{[]byte("chain")}, Key: model.Secret("key")})
		}
		b.mu.Lock()
		profiles, services := b.profilesByHost, b.servicesByHost
		b.mu.Unlock()
		if p, overridden := profiles[ingress.Name]; overridden {
			route.Profile = p
		}
		if service := services[ingress.Name]; service != "" {
			u := fakeUpstream(service, version)
			route.Backends = []model.Backend{{Upstream: u.ID, Weight: 1}}
			result.Model.Upstreams = result.Model.Upstreams.With(u)
		}
		if reason, isRejected := b.rejectedProfiles()[nginxconf.ProfileName(route.Profile)]; isRejected {
			route.Profile = model.Profile{}
			route.Unavailable = reason
		}
		if b.edit != nil {
			b.edit(host)
		}
		result.Model.Hosts = append(result.Model.Hosts, host)
	}
	return result
}

// fakeUpstream returns an upstream with the single endpoint 10.0.0.<lastOctet>:80. If service is itself an address, that is the endpoint.
func fakeUpstream(service string, lastOctet int64) *model.Upstream {
	address, err := netip.ParseAddrPort(service)
	if err != nil {
		address = netip.MustParseAddrPort(fmt.Sprintf("10.0.0.%d:80", lastOctet))
	}
	return &model.Upstream{
		ID: model.UpstreamID("ns/" + service + "/80"), Algorithm: model.RoundRobin, Ejection: model.Ejection{Off: true},
		Peers: []model.Peer{{Address: address, Weight: 1}},
	}
}

// fakeIdentity returns TLS settings for a backend. The ID is one "a" for each byte of the name, so only names of different lengths get
// different IDs. The prefix "tls-cipher" gives an invalid cipher list and no certificate.
func fakeIdentity(name string) *model.Identity {
	if strings.HasPrefix(name, "tls-cipher") {
		return &model.Identity{ID: model.IdentityID(strings.Repeat("a", len(name))), Ciphers: "NO-SUCH-CIPHER"}
	}
	return &model.Identity{
		ID: model.IdentityID(strings.Repeat("a", len(name))), Certificate: []byte("certificate of " + name), Key: model.Secret("key of " + name),
		CA: []byte("ca"), Verify: true, Name: "peer.test",
	}
}

type fakeSource struct {
	changed  chan struct{}
	mu       sync.Mutex
	snap     *snapshot.Snapshot
	complete bool // all objects have been read once; the loop builds nothing before that
}

func (s *fakeSource) Changed() <-chan struct{} { return s.changed }

func (s *fakeSource) Snapshot() (*snapshot.Snapshot, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.snap, s.complete
}

// setIngresses publishes a snapshot with one Ingress per name. "a*3" stands for version 3 of the Ingress "a", and "a" for version 0.
func (s *fakeSource) setIngresses(names ...string) {
	snap := &snapshot.Snapshot{}
	slices.Sort(names)
	for _, n := range names {
		name, suffix, _ := strings.Cut(n, "*")
		version, _ := strconv.ParseInt(suffix, 10, 64)
		snap.Ingresses = append(snap.Ingresses, &snapshot.Ingress{Name: name, Generation: version})
	}
	s.mu.Lock()
	s.snap = snap
	s.complete = true
	s.mu.Unlock()
	select {
	case s.changed <- struct{}{}:
	default:
	}
}

// loopTestEnv is a Loop with fake dependencies. It runs in a synctest bubble, so time is simulated.
type loopTestEnv struct {
	t       testing.TB
	dir     string
	nginx   *fakeNginx
	builder *fakeBuilder
	source  *fakeSource
	log     *statelog.Log
	loop    *Loop
	passes  []Pass // one entry for each successful iteration of the loop
	cfg     Config
	stop    func() // stops the loop; set by start
}

func newLoopTestEnv(t testing.TB) *loopTestEnv {
	dir := t.TempDir()
	env := &loopTestEnv{t: t, dir: dir, nginx: &fakeNginx{
		changed: make(chan struct{}, 1), stateLogPath: filepath.Join(dir, "state.log"), luaBuild: "build1",
	}}
	env.newDaemon("me")
	return env
}

// newDaemon prepares a new run of the daemon. It keeps the fake nginx and the files of the previous run.
func (e *loopTestEnv) newDaemon(name string) {
	e.builder = &fakeBuilder{mu: new(sync.Mutex), compileErrorsByRegex: map[string]string{}, rejectionsByProfile: map[string]string{}}
	e.builder.settings = model.Settings{WorkerConnections: 512, StateMemoryBytes: 1 << 20}
	e.builder.listeners = []model.Listener{{Address: netip.MustParseAddrPort("0.0.0.0:80"), Scheme: model.HTTP}}
	e.source = &fakeSource{changed: make(chan struct{}, 1), snap: &snapshot.Snapshot{}}
	e.log, _ = statelog.Open(statelog.Config{Path: filepath.Join(e.dir, "state.log")})
	e.cfg = Config{
		Source: e.source, Builder: e.builder, Proxy: e.nginx, Control: fakeControlClient{e.nginx, name}, StateLog: e.log,
		Layout: nginxconf.Layout{
			PIDFile: "/run/h/pid", TempDir: "/run/h/temp", ControlSocket: "/run/h/c.sock",
			ErrorLog: "stderr", StateLog: "/var/h/state.log", LuaDir: "/run/h/lua/build1", LuaBuild: "build1", TLSDir: "/run/h/tls",
		},
		Settings: e.builder.settings, Listeners: e.builder.listeners, AppliedFile: filepath.Join(e.dir, "applied.json"),
		OnApplied: func(p Pass) { e.passes = append(e.passes, p) },
		Log:       slog.New(slog.NewTextHandler(e.t.Output(), nil)),
	}
}

func (e *loopTestEnv) start() {
	e.t.Helper()
	e.loop = New(e.cfg)
	ctx, cancel := context.WithCancel(e.t.Context())
	done := make(chan error, 1)
	go func() { done <- e.loop.Run(ctx) }()
	e.stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			e.t.Error(err)
		}
		if err := e.log.Close(); err != nil {
			e.t.Error(err)
		}
	})
	synctest.Wait()
}

// startAndServe starts the loop with the space-separated Ingresses, and expects one reload and one push to serve them.
func (e *loopTestEnv) startAndServe(names string) {
	e.t.Helper()
	e.start()
	e.updateAndExpect(names, "reload", "push")
}

// updateAndExpect replaces the Ingresses with the space-separated names. It expects that nginx then serves them, and that exactly the
// given events have occurred.
func (e *loopTestEnv) updateAndExpect(names string, events ...string) {
	e.t.Helper()
	list := strings.Fields(names)
	e.source.setIngresses(list...)
	e.settle()
	// The served hosts have the names of the Ingresses, without suffixes such as "*3".
	for i, name := range list {
		list[i], _, _ = strings.Cut(name, "*")
	}
	slices.Sort(list)
	e.expectHostsAndEvents(strings.Join(list, " "), events...)
}

func (e *loopTestEnv) expectHealthy() {
	e.t.Helper()
	if s := e.loop.Status(); s.Err != nil || !s.Ready {
		e.t.Errorf("status %+v", s)
	}
}

// settle advances the clock far enough for debouncing and one retry.
func (e *loopTestEnv) settle() {
	e.wait(150 * time.Millisecond)
}

func (e *loopTestEnv) wait(d time.Duration) {
	synctest.Sleep(d)
}

func (e *loopTestEnv) changeNginx(f func(*fakeNginx)) {
	e.nginx.mu.Lock()
	defer e.nginx.mu.Unlock()
	f(e.nginx)
}

// servedHosts returns the names of the virtual hosts in nginx, sorted and separated by spaces.
func (e *loopTestEnv) servedHosts() string {
	e.nginx.mu.Lock()
	defer e.nginx.mu.Unlock()
	var names []string
	for p := range e.nginx.dict.pointers {
		if h, ok := strings.CutPrefix(p, "host/"); ok {
			names = append(names, h)
		}
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

// expectHostsAndEvents checks the served hosts, and the events since the last call.
func (e *loopTestEnv) expectHostsAndEvents(hosts string, events ...string) {
	e.t.Helper()
	if got := e.servedHosts(); got != hosts {
		e.t.Errorf("the proxy serves %q, want %q (status: %v)", got, hosts, e.loop.Status().Err)
	}
	e.nginx.mu.Lock()
	defer e.nginx.mu.Unlock()
	if !slices.Equal(e.nginx.events, events) {
		e.t.Errorf("events %q, want %q", e.nginx.events, events)
	}
	e.nginx.events = nil
}

package daemon

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"headgate/api"
	"headgate/api/admin"
	"headgate/api/audit"
	"headgate/api/dashboard"
	"headgate/api/vipclient"
	"headgate/component"
	"headgate/component/quarantine"
	"headgate/config"
	"headgate/gateway/compose"
	"headgate/internal/statefile"
	"headgate/ops/apply"
	"headgate/sync/assemble"
	"headgate/sync/backend/externalname"
	"headgate/sync/backend/healthcheck"
	"headgate/sync/backend/idp"
	"headgate/sync/backend/podreach"
	"headgate/sync/nginx/luapush"
	"headgate/sync/nginx/nginxproc"
	"headgate/sync/nginx/statelog"
	"headgate/sync/reconcile"
	"headgate/sync/source/geoip"
	"headgate/sync/source/lastgood"
	"headgate/sync/source/layers"
	"headgate/sync/source/lossguard"
	"headgate/sync/status/kubestatus"
	"headgate/sync/status/programmed"
	"headgate/sync/stream/forwarding"
	"headgate/sync/stream/relayproc"
	"headgate/sync/telemetry/tracing"
	"headgate/sync/telemetry/traffic"
)

// daemon holds the core of one `headgate run`. Optional features are not fields here: they are listed in components.go.
type daemon struct {
	bgpRead sync.Once

	config config.Config // as at the start; inForce has what a reload changes
	paths  assemble.Paths
	log    *slog.Logger
	base   admin.Status

	// level is that of log, and load reads the configuration again.
	level *slog.LevelVar
	load  func() (config.Config, error)
	file  string // that load reads
	// verdict says whether that file is refused, and awaitingRestart has the keys that the last reload could not apply.
	verdict         fileVerdict
	awaitingRestart atomic.Pointer[[]string]
	// passwords are the digests of the BGP password files at the last reload, by path.
	passwords atomic.Pointer[passwordDigests]
	// machine is what was found on this host; it never changes.
	machine assemble.Machine
	// inForce is the loop's configuration, which a reload replaces as a whole. reloading serializes reloads.
	inForce   atomic.Pointer[inForce]
	reloading sync.Mutex
	problems  *kubestatus.ProblemLog

	// private makes the proxy listen on unix sockets only.
	private bool
	// listens makes an exception from that for the configured listeners. It also leaves out the host's own directives, and has the error
	// log written at once.
	listens bool
	// nginxAs is the user that root runs nginx as; nil: as this process.
	nginxAs *syscall.Credential

	socket  *admin.Socket
	metrics *admin.Metrics
	traffic traffic.Meter
	traces  *tracing.Exporter

	api    *api.Server
	events *api.Events
	trail  *audit.Trail
	site   dashboard.Site
	apply  apply.Service

	components *component.Set
	quarantine *quarantine.Guard
	grading    grading
	symptoms   symptomState
	// otherProcesses holds what the VIP process and the stream process have last reported to watchProcesses.
	otherProcesses atomic.Pointer[admin.Status]

	inventory  *inventory
	programmed *programmed.Host

	source   source
	guard    *lossguard.Guard
	objects  *layers.Stack // what the loop reads: the source, behind the guard, with the layers of the components
	geoip    *geoip.Keeper
	resolver *externalname.Resolver
	checker  *healthcheck.Checker
	issuers  *idp.Keeper
	ways     *podreach.Keeper
	kernel   *forwarding.Client
	control  *luapush.Client
	stateLog *statelog.Log
	lastGood *lastgood.Keeper
	// logged is what the state log held at the start. It is read when first asked for, which takes a while for thousands of hosts.
	logged  func() lastgood.State
	proxy   *nginxproc.Proxy
	relay   *relayproc.Keeper
	loop    *reconcile.Loop
	explain *explainService
	loaded  chan struct{} // capacity 1: full once a complete state is served
}

func makeDaemon(c config.Config, version string, log *slog.Logger) *daemon {
	return &daemon{
		config: c, paths: assemble.PathsOf(c), log: log, base: assemble.Base(version, os.Getpid(), time.Now()),
		problems: kubestatus.NewProblemLog(log.With("component", "build")),
		level:    new(slog.LevelVar), load: func() (config.Config, error) { return c, nil },
		loaded:  make(chan struct{}, 1),
		grading: grading{changed: make(chan struct{}, 1), faulty: make(chan struct{}, 1), stopped: make(chan struct{})},
		events:  api.NewEvents(), programmed: newProgrammed(c),
	}
}

// open builds every part of the daemon. After an error it closes what it has opened.
func (d *daemon) open(ctx context.Context) error {
	if err := d.build(ctx); err != nil {
		return errors.Join(err, d.close())
	}
	return nil
}

func (d *daemon) build(ctx context.Context) error {
	var err error
	if d.socket, err = admin.Open(ctx, d.config.RuntimeDir); err != nil {
		return err
	}
	var binary string
	d.machine, binary, err = d.prepareMachine(ctx)
	if err != nil {
		return err
	}
	d.buildMetrics(ctx)
	if d.source, err = newSource(d.config, d.base.Version, d.programmed, d.log); err != nil {
		return err
	}
	d.checker = healthcheck.New(healthcheck.Config{Concurrency: d.config.HealthChecks.Concurrency, Logger: d.log.With("component", "health")})
	d.resolver = externalname.New(externalname.Config{Servers: d.config.DNS.Servers, Logger: d.log.With("component", "externalname")})
	d.issuers = idp.New(d.paths.Providers, d.log.With("component", "providers"))
	d.control = luapush.New(luapush.Config{Socket: d.paths.ControlSocket})
	d.metrics.Follow(d.control.Metrics)
	d.openTracing()
	d.openStateLog()
	d.guard = d.source.guarded(d.config, d.guardFile(), d.log)
	if err := d.openManifests(); err != nil {
		return err
	}
	d.lastGood = lastgood.New(d.paths.LastGood, d.log.With("component", "lastgood"))
	d.geoip = geoip.Open(geoip.Config{Database: d.config.GeoIPDatabase, Table: d.paths.Countries, Log: d.log.With("component", "geoip")})
	d.openDashboard(ctx)
	host := d.componentHost()
	d.quarantine = quarantine.New(host, d.quarantineAccess())
	d.components = newComponents(host, d.homeAccess(), d.servedStateAccess(), d.quarantine)
	d.components.RegisterMetrics(d.metrics)
	d.stackLayers()
	d.buildLoop(ctx, binary)
	d.buildAPI()
	return nil
}

// prepareMachine finds nginx and puts on disk what it needs before it can start.
func (d *daemon) prepareMachine(ctx context.Context) (assemble.Machine, string, error) {
	var m assemble.Machine
	if err := assemble.CheckBinary(d.config.Proxy.Binary); err != nil {
		return m, "", err
	}
	search := assemble.Search(d.config)
	search.As = d.nginxAs
	found, err := nginxproc.Detect(ctx, search)
	if err != nil {
		return m, "", err
	}
	if m, err = assemble.Prepare(d.config, d.paths, found, time.Now()); err != nil {
		return m, "", err
	}
	if refused := m.Certificate.Refused; refused != nil {
		d.log.Warn("a new default certificate was made: the one that was there cannot be used", "err", refused)
	}
	d.base.Certificates = []admin.Certificate{{ID: "default", NotAfter: m.Certificate.NotAfter}}
	return m, found.Binary, nil
}

func (d *daemon) openStateLog() {
	written := lastgood.Written(d.paths.StateLog)
	d.logged = sync.OnceValue(func() lastgood.State {
		state, err := lastgood.ReadState(d.stateLog, written)
		if err != nil {
			d.log.Warn("the last known good state is not counted completely", "err", err)
		}
		return state
	})
	var found statelog.Recovery
	d.stateLog, found = statelog.Open(statelog.Config{Path: d.paths.StateLog, Log: d.log.With("component", "statelog")})
	d.log.Debug("state log opened", "revision", found.Revision, "cutBytes", found.CutBytes)
}

func (d *daemon) buildLoop(ctx context.Context, binary string) {
	d.proxy = nginxproc.New(d.processConfig(binary, assemble.Layout(d.config, d.paths, d.machine).Sockets()))
	f := d.firstInForce(ctx)
	d.inForce.Store(f)
	builder := &loopBuilder{
		Builder: compose.New(f.options), apiServers: d.apiServers, edge: &edgeHosts{socket: vipclient.PathsOf(d.config).Socket},
		components: d.components, observe: d.metrics.ObserveBuild, timer: &d.symptoms.builds, log: d.log,
	}
	kept := d.lastGood.Load()
	if kept.Classless == nil { // as former versions leave it: all that was served may stay served
		kept.Classless = d.logged().Served()
	}
	builder.Remember(kept)
	d.explain = newExplainService(d, f.layout)
	c := reconcile.Config{
		Source: d.objects, Resolver: d.resolver, Providers: d.issuers, Checker: d.checks(),
		Secrets: d.source.secrets, ConfigMaps: d.source.configMaps,
		Proxy: d.proxy, Ports: d.proxy, StateLog: d.stateLog,
		Control: timedControl{d.control, d.metrics.ObservePush}, AppliedFile: d.paths.Applied, Log: d.log.With("component", "reconcile"),
	}
	d.ways = podreach.New(podreach.Config{
		Socket: builder.edge.socket, VIPs: assemble.Reach(d.config).VIPs, ProbeInterval: time.Duration(d.config.Reach.ProbeInterval),
		Log: d.log.With("component", "reach"),
	})
	d.kernel = forwarding.NewClient(builder.edge.socket, d.log.With("component", "forwarding"))
	if !d.private { // a daemon that only explains leaves the network alone
		c.Forward = d.forward
		c.Forwarded = d.kernel.Changed()
		builder.kernel = d.kernel
		c.Ways = d.ways
		builder.ways = d.ways
		d.relay = d.newRelay()
		c.Streams = d.relay
		c.Corrections = d.storedCorrections()
	}
	d.inventory = newInventory(d)
	c.Recorder = d.inventory.history
	d.configure(&c, f, builder)
	d.loop = reconcile.New(c)
}

func (d *daemon) processConfig(binary string, sockets []string) nginxproc.Config {
	c := nginxproc.Config{
		Binary: binary, Prefix: d.config.RuntimeDir, Conf: d.paths.Conf, FilesDir: d.paths.TLS, Sockets: sockets,
		Output: d.paths.Output, As: d.nginxAs, Observer: d.control, Log: d.log.With("component", "nginxproc"),
		BeforeTest: func() error { return assemble.ShareErrorQueue(d.paths.ErrorQueue) },
	}
	if d.paths.ErrorLog != "stderr" {
		c.ErrorLog = d.paths.ErrorLog
	}
	if d.config.Proxy.Mode == config.Managed {
		c.Mode = nginxproc.Managed
	} else {
		c.PIDFile = d.paths.PID
		c.ProxyDir = d.paths.ProxyDir
		c.Unit = assemble.ProxyUnit
		c.LogDir = assemble.LogDir
		c.ReloadUnit = nginxproc.UnitReloader(assemble.ProxyUnit)
	}
	if d.config.Proxy.StopWithDaemon {
		c.Stop = nginxproc.StopWithDaemon
	}
	return c
}

// checks are run by a daemon that serves; one that only explains leaves the peers alone.
func (d *daemon) checks() reconcile.Checker {
	if d.private {
		return nil
	}
	return d.checker
}

// guardFile is where the guard stores how much was served. Without a state log there is nothing to serve instead, so the file is reset.
func (d *daemon) guardFile() string {
	if d.stateLog.Revision() == 0 {
		if err := statefile.Remove(d.paths.Guard); err != nil {
			d.log.Warn("cannot reset the loss guard, although the state log is empty", "err", err)
		}
	}
	return d.paths.Guard
}

// close gives up what was opened; nothing runs any more.
func (d *daemon) close() error {
	var errs []error
	if d.control != nil {
		d.control.Close()
	}
	if d.stateLog != nil {
		errs = append(errs, d.stateLog.Close())
	}
	if d.site.Listener != nil {
		d.site.Listener.Close()
	}
	if d.socket != nil {
		errs = append(errs, d.socket.Close())
	}
	return errors.Join(errs...)
}

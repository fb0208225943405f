// Package reconcile is the daemon's control loop, which keeps nginx (the proxy) in line with the Kubernetes objects.
//
// After each change, the loop runs a "pass". A pass builds the routing model from the newest snapshot of the objects, compares it with
// the observed state of nginx, and applies the difference in three steps:
//  1. It reloads nginx, if nginx.conf has changed. A typical cause is a new profile: a combination of buffer, protocol and TLS settings.
//  2. It appends the changed routes, endpoints and certificates to the state log on disk.
//  3. It pushes these changes into the running nginx. Each push has a number, the revision.
package reconcile

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"sync/atomic"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/plan"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
	"headgate/internal/tick"
	"headgate/sync/nginx/luapush"
	"headgate/sync/nginx/nginxproc"
)

// Source provides snapshots of the Kubernetes objects. complete is false until all objects have been read once.
// The loop builds nothing before that.
type Source interface {
	Changed() <-chan struct{}
	Snapshot() (s *snapshot.Snapshot, complete bool)
}

// Resolver resolves the DNS names of ExternalName Services in the background.
type Resolver interface {
	Changed() <-chan struct{}
	Want(names []string)
	Resolutions() []*snapshot.Resolution
}

// Providers fetches the public keys with which the proxy verifies tokens, from identity providers such as an OpenID Connect server. It runs
// in the background.
type Providers interface {
	Changed() <-chan struct{}
	Want(providers []*model.Shared, upstreams sorted.List[*model.Upstream])
	Known() []*snapshot.Provider
}

// Checker runs active health checks.
type Checker interface {
	Changed() <-chan struct{}
	SetChecks(checks sorted.List[*compose.Check])
	Verdicts() []snapshot.Verdict
	Delayed() []string // the namespaces whose checks are running late
}

// OnDemandFetcher fetches individual Secrets or ConfigMaps and adds them to the Source's snapshots. *kubewatch.Source implements it.
type OnDemandFetcher interface {
	// Want requests the objects, and reports whether all of them have been looked up. If not, ask again after Source.Changed signals.
	Want([]snapshot.Key) bool
}

// Cluster tells what a complete snapshot still lacks. *kubewatch.Source implements it.
type Cluster interface {
	// Unread lists the objects for which the API server has not answered yet. An empty Key stands for a whole kind.
	Unread() []problem.Ref
	// Answers reports whether the API server is ready.
	Answers() bool
}

// Kernel forwards TCP and UDP ports, and announces the addresses of Services and Gateways.
type Kernel interface {
	// Changed signals that the state of the forwarding has changed in a way that requires a new build.
	Changed() <-chan struct{}
	// Apply installs a build, but keeps nginx's ports closed on the withheld addresses.
	Apply(ctx context.Context, build *compose.Result, withheld []netip.Addr)
	// IsCurrent reports whether the last Apply is known to be in force.
	IsCurrent() bool
}

// Builder turns snapshots into routing models. Its other methods pass on facts about nginx and the host for the next build.
// *compose.Builder implements it.
type Builder interface {
	Build(*snapshot.Snapshot, time.Time) *compose.Result
	// StoreRegexVerdicts takes nginx's compile error for each pattern, or "" for a valid one.
	StoreRegexVerdicts(map[string]string)
	// RejectProfile records that `nginx -t` has rejected a profile. Its routes then return 503.
	RejectProfile(name, why string)
	// RefusePorts sets the addresses on which this host cannot listen, each with the reason.
	RefusePorts(why map[netip.AddrPort]string)
	// ReportTakenUDP sets the UDP ports that other programs on this host use.
	ReportTakenUDP(map[netip.AddrPort]compose.TakenPort)
	// KeepUpstreams makes builds include the endpoints of these upstreams, even if no route uses them.
	KeepUpstreams([]model.UpstreamID)
}

// Proxy starts and reloads nginx. *nginxproc.Proxy implements it.
type Proxy interface {
	Changed() <-chan struct{}
	// Adopt takes control of an nginx that is already running, for example after a restart of the daemon. It never starts nginx.
	Adopt(context.Context) (running bool)
	// Resume is like Adopt. But if no nginx is running and the daemon manages nginx, Resume starts it with the nginx.conf on disk.
	Resume(context.Context) (running bool, err error)
	Apply(context.Context, nginxproc.Conf) error
	Test(ctx context.Context, c nginxproc.Conf) error
	// HandOver detects an upgrade of nginx's binary, and reports whether a new master process has just taken over.
	HandOver(context.Context) (bool, error)
	// DrainingGenerations returns how many earlier configurations still have workers with open connections, and the limit for that number.
	DrainingGenerations() (count, limit int)
}

// Control is the client of nginx's control socket. *luapush.Client implements it.
type Control interface {
	// Pusher returns the name under which this daemon pushes.
	Pusher() string
	State(context.Context) (luapush.State, error)
	Keys(context.Context) (luapush.Keys, error)
	Push(context.Context, luapush.Push) (uint64, error)
	CheckRegexes(context.Context, []string) (map[string]string, error)
}

// StateLog keeps the pushed state on disk. *statelog.Log implements it.
type StateLog interface {
	Append(revision uint64, records []luastate.Record) error
	Revision() uint64
	// PointersAndSizes lists the stored objects. hashByName maps an object's name, such as "host/shop.test", to the hash of its content.
	// sizeByHash has the size of each content, and Body returns the content itself.
	PointersAndSizes() (hashByName map[string]string, sizeByHash map[string]int)
	Body(hash string) ([]byte, error)
	// Condition returns the error that currently prevents writing, or nil.
	Condition() error
}

// Config holds the loop's dependencies and settings. A field is required unless its comment gives a default or allows nil.
type Config struct {
	Source       Source
	Resolver     Resolver        // nil: ExternalNames stay unresolved
	Providers    Providers       // nil: no keys are fetched
	Checker      Checker         // nil: all endpoints are assumed healthy
	Secrets      OnDemandFetcher // nil: snapshots already contain all Secrets
	ConfigMaps   OnDemandFetcher // nil: snapshots already contain all ConfigMaps
	Cluster      Cluster         // nil: a complete snapshot lacks nothing
	Kernel       Kernel          // nil: nothing is forwarded or announced
	Reachability Reachability    // nil: the network paths to pods are not probed
	Recorder     Recorder        // nil: no history is kept
	Streams      Streams         // nil: there is no separate process for TLS passthrough and the PROXY protocol
	Ports        Ports           // nil: all ports are assumed free
	Builder      Builder
	Proxy        Proxy
	Control      Control
	StateLog     StateLog

	// Layout has the host-specific options for rendering nginx.conf. The loop itself sets its Keep fields, such as KeepProfiles, which retain
	// the parts of nginx.conf that the old routes still need.
	Layout nginxconf.Layout
	// Settings and Listeners are used to start nginx from the state log, before the first build.
	Settings  model.Settings
	Listeners []model.Listener
	// StartWithoutListeners makes the start from the state log fail closed: nginx opens neither Listeners nor the stored ports of Gateways,
	// until the first build. Set it if Settings may lack an access restriction, such as a list of blocked client IPs.
	StartWithoutListeners bool
	// AppliedFile records which nginx.conf was applied, for the next start of the daemon. Its folder must exist.
	AppliedFile string

	// Window and MaxDelay debounce changes that arrive shortly after a pass. The next pass waits until no change has arrived for Window
	// (default 20 ms), but at most for MaxDelay (default 100 ms).
	Window, MaxDelay time.Duration
	// ObservePeriod is the interval for polling nginx's state; 0 means 1 s.
	ObservePeriod time.Duration
	// OnApplied is called after each successful pass, on the loop's goroutine. It must not block, and may use the Builder. May be nil.
	OnApplied func(Pass)
	// Corrections is called instead of a build while the source is incomplete. It returns replacements for outdated objects in the state
	// log, keyed by their names there. May be nil.
	Corrections func(context.Context) map[string]*luastate.Object
	// RefreshStreams is called while the first build waits. It copies the endpoints of a provisional build into the stored TCP and UDP
	// services. May be nil.
	RefreshStreams func(context.Context, *compose.Result)
	// Adapt applies settings from Kubernetes objects before each build. May be nil.
	Adapt Adapt
	// Log may be nil.
	Log *slog.Logger
}

// Adapt is a hook that runs at the start of each pass, to apply settings that come from Kubernetes objects such as a ConfigMap.
// It may change the same Config fields as Reconfigure, and returns the snapshot to build. If it fails, the pass applies nothing.
type Adapt func(context.Context, *Config, *snapshot.Snapshot) (*snapshot.Snapshot, error)

// Pass describes a successful pass.
type Pass struct {
	Result  *compose.Result
	Objects *snapshot.Snapshot
	// Revision is the revision that nginx has committed.
	Revision uint64
	Changed  bool
	Started  time.Time
	Took     time.Duration
}

const (
	defaultWindow   = 20 * time.Millisecond
	defaultMaxDelay = 100 * time.Millisecond
)

const (
	// resolveTimeout is how long the first pass waits for ExternalNames to be resolved. Without their addresses, the pass would remove
	// endpoints that nginx is still using.
	resolveTimeout = 5 * time.Second
	// rebuildPeriod forces a regular pass. It catches time-dependent changes that no build has predicted, such as after a clock change.
	rebuildPeriod = time.Hour
	// fetchTimeout is how long a pass waits for newly referenced Secrets. Otherwise it would report them as missing, and the routes that
	// need them would return 503.
	fetchTimeout = 2 * time.Second
	// unreadTimeout is how long the first build waits for an object while the API server is ready.
	unreadTimeout = time.Minute
	// callTimeout limits one operation on the control socket. Each HTTP request of the operation also has its own, shorter timeout.
	callTimeout = time.Minute
)

// Loop is the reconciler. Only Run's goroutine changes its state. Status may be called from any goroutine.
type Loop struct {
	cfg                 Config
	log                 *slog.Logger
	status              atomic.Pointer[Status]
	snapshotRequests    chan chan StateSnapshot // asks for a copy of the state; unbuffered, so a send succeeds only once the loop handles it
	heartbeats          atomic.Uint64
	reconfigureRequests chan reconfigureRequest // unbuffered too
	catchUpRequests     chan chan catchUpResult // unbuffered too

	// Only Run's goroutine uses the fields below. The parts may read each other, but each changes only through its own methods.
	proxy          proxyState
	conf           servedConf
	search         faultSearch
	ports          portTracker
	reloadLimiter  reloadLimiter
	failedReload   reloadBackoff
	encoder        *luastate.Encoder
	renderCache    nginxconf.Cache
	waits          inputWaits
	unread         unreadWait
	addresses      gatewayAddresses
	debounce       debouncer
	retry          retrySchedule
	daemonConflict daemonConflict

	nextStatus       Status          // working copy that publish stores in status
	lastBuild        *compose.Result // nil before the first build
	builtSnapshot    *snapshot.Snapshot
	unreachableCause error // the known cause of nginx not responding, or nil
	// handledCertificateChange is the last Result.NextCertificateChange for which a pass was requested.
	handledCertificateChange time.Time
}

// New makes a loop; it starts nothing.
func New(cfg Config) *Loop {
	defaultTo(&cfg.Window, defaultWindow)
	defaultTo(&cfg.MaxDelay, defaultMaxDelay)
	defaultTo(&cfg.ObservePeriod, time.Second)
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	l := &Loop{
		cfg: cfg, log: cfg.Log, encoder: luastate.NewEncoder(),
		snapshotRequests:    make(chan chan StateSnapshot),
		reconfigureRequests: make(chan reconfigureRequest),
		catchUpRequests:     make(chan chan catchUpResult),
		debounce:            debouncer{window: cfg.Window, maxDelay: cfg.MaxDelay},
	}
	// The parts point to l.cfg, because Reconfigure and Adapt change it.
	l.proxy = proxyState{control: cfg.Control, stateLog: cfg.StateLog, log: l.log, heartbeats: &l.heartbeats, stale: true}
	l.search = faultSearch{
		cfg: &l.cfg, proxy: &l.proxy, log: l.log, heartbeats: &l.heartbeats, rejected: map[string]bool{}, validated: map[string]bool{},
	}
	l.reloadLimiter = reloadLimiter{cfg: &l.cfg, proxy: &l.proxy, search: &l.search}
	l.ports = portTracker{cfg: &l.cfg, conf: &l.conf, proxy: &l.proxy, limiter: &l.reloadLimiter}
	l.conf.saver.OnFailure = func(err error) { l.log.Warn("applied configuration not remembered", "err", err) }
	l.waits = inputWaits{cfg: &l.cfg, retry: &l.retry}
	l.nextStatus.Reloads = make(map[plan.Reason]uint64)
	l.publish()
	return l
}

func defaultTo(d *time.Duration, defaultValue time.Duration) {
	if *d <= 0 {
		*d = defaultValue
	}
}

// Run reconciles until ctx ends, and then returns nil. A failed pass is logged, reported by Status, and retried.
func (l *Loop) Run(ctx context.Context) error {
	defer l.conf.saver.Start(ctx)()
	defer l.search.cancel()
	l.adoptOrStartProxy(ctx)
	l.debounce.requestPass(time.Now())

	nextObservation := tick.After(l.cfg.ObservePeriod)
	rebuild := time.NewTicker(rebuildPeriod)
	defer rebuild.Stop()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		l.heartbeats.Add(1)
		timer.Reset(time.Until(l.nextPassTime()))
		select {
		case <-ctx.Done():
			return nil
		case <-l.cfg.Source.Changed():
			l.debounce.requestPass(time.Now())
		case <-l.resolverChanged():
			l.debounce.requestPass(time.Now())
		case <-l.providersChanged():
			l.debounce.requestPass(time.Now())
		case <-l.healthChanged():
			l.debounce.requestPass(time.Now())
		case <-l.reachabilityChanged():
			l.debounce.requestPass(time.Now())
		case <-l.kernelChanged():
			l.debounce.requestPass(time.Now())
		case <-l.streamsChanged():
			l.debounce.requestPass(time.Now())
		case result := <-l.search.done():
			l.finishSearch(result)
		case <-rebuild.C:
			l.debounce.requestPass(time.Now())
		case <-l.cfg.Proxy.Changed():
			l.observe(ctx)
		case <-nextObservation:
			nextObservation = tick.After(l.cfg.ObservePeriod)
			l.observe(ctx)
			if needsBuild := l.ports.recheck(); needsBuild {
				l.debounce.requestPass(time.Now())
			}
			l.checkCertificateValidity(time.Now())
			l.releaseFormerAddresses(time.Now())
		case <-timer.C:
			l.runPassIfDue(ctx)
		case reply := <-l.snapshotRequests:
			reply <- l.copyState()
		case reply := <-l.catchUpRequests:
			reply <- l.catchUp(ctx)
		case r := <-l.reconfigureRequests:
			r.reply <- l.reconfigure(ctx, r.change)
		}
		l.publish()
	}
}

// checkCertificateValidity requests a pass when a certificate becomes valid or expires, because a hostname may then need a different
// certificate.
func (l *Loop) checkCertificateValidity(now time.Time) {
	if l.lastBuild == nil {
		return
	}
	changeAt := l.lastBuild.NextCertificateChange
	due := !changeAt.IsZero() && !now.Before(changeAt)
	alreadyRequested := changeAt.Equal(l.handledCertificateChange)
	if due && !alreadyRequested {
		l.handledCertificateChange = changeAt
		l.debounce.requestPass(now)
	}
}

// Beats returns a heartbeat counter of Run's goroutine. The counter rises at least once per Config.ObservePeriod, and between the steps of
// a pass. The longest step, a call to the control socket, may take a minute. Any goroutine may call Beats.
func (l *Loop) Beats() uint64 { return l.heartbeats.Load() }

func (l *Loop) resolverChanged() <-chan struct{} {
	if l.cfg.Resolver == nil {
		return nil
	}
	return l.cfg.Resolver.Changed()
}

func (l *Loop) providersChanged() <-chan struct{} {
	if l.cfg.Providers == nil {
		return nil
	}
	return l.cfg.Providers.Changed()
}

func (l *Loop) healthChanged() <-chan struct{} {
	if l.cfg.Checker == nil {
		return nil
	}
	return l.cfg.Checker.Changed()
}

func (l *Loop) nextPassTime() time.Time {
	const never = 24 * time.Hour
	next := time.Now().Add(never)
	for _, d := range []time.Time{l.debounce.due(), l.retry.due()} {
		if !d.IsZero() && d.Before(next) {
			next = d
		}
	}
	// If another daemon pushes to the same proxy, nothing is due before our backoff ends.
	if until := l.daemonConflict.until(); next.Before(until) {
		next = until
	}
	return next
}

// The timer may fire early after the due time has moved.
func (l *Loop) runPassIfDue(ctx context.Context) {
	now := time.Now()
	if now.Before(l.nextPassTime()) {
		return
	}
	_ = l.runPass(ctx, now) // reported by Status and the log
}

func (l *Loop) runPass(ctx context.Context, now time.Time) error {
	l.debounce.notePass(now)
	l.retry.cancelPending() // this pass replaces any scheduled retry
	err := l.pass(ctx)
	// Restart the debounce window at the end too, so that a slow pass is followed by a pause.
	l.debounce.notePass(time.Now())
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err == nil {
		l.retry.resetBackoff()
		if l.nextStatus.Err != nil {
			l.log.Info("recovered", "revision", l.proxy.applied.Revision)
		}
		l.nextStatus.Err = nil
		return nil
	}
	l.nextStatus.Failures++
	l.scheduleRetryOfPass(err)
	l.nextStatus.Err = err
	return err
}

func (l *Loop) scheduleRetryOfPass(err error) {
	if errors.Is(err, errPanic) { // no retry, because the same input would panic again
		return
	}
	l.proxy.markStale()
	if errors.Is(err, errOtherDaemon) {
		// The conflict has been logged, and has a backoff of its own.
		l.retry.scheduleAfter(time.Now(), time.Until(l.daemonConflict.until()))
		return
	}
	wait := l.retry.noteFailure(time.Now())
	repeated := l.nextStatus.Err != nil && l.nextStatus.Err.Error() == err.Error()
	if !repeated {
		l.log.Error("pass failed", "err", err, "retryIn", wait)
	}
}

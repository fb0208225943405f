// Package reconcile is the daemon's control loop. After a change, a pass builds the newest snapshot, compares the result with the observed
// state of the proxy, and applies the difference: a reload if one is needed, then the state log, then the push. The loop owns the applied
// state and the revision counter. gateway/ decides what to serve, and other packages of sync/ do the I/O; this one decides order, waiting,
// retries and what to report.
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
	"headgate/gateway/snapshot"
	"headgate/internal/sorted"
	"headgate/internal/tick"
	"headgate/sync/nginx/luapush"
	"headgate/sync/nginx/nginxproc"
)

// Source gives the newest snapshot. complete is false until everything was read once: nothing is
// applied before.
type Source interface {
	Changed() <-chan struct{}
	Snapshot() (s *snapshot.Snapshot, complete bool)
}

// Resolver keeps ExternalNames resolved.
type Resolver interface {
	Changed() <-chan struct{}
	Want(names []string)
	Resolutions() []*snapshot.Resolution
}

// Providers keeps the keys of identity providers current; *providers.Keeper does.
type Providers interface {
	Changed() <-chan struct{}
	Want(providers []*model.Shared, upstreams sorted.List[*model.Upstream])
	Known() []*snapshot.Provider
}

// Checker runs active health checks; *health.Checker does.
type Checker interface {
	Changed() <-chan struct{}
	Want(checks sorted.List[*compose.Check])
	Verdicts() []snapshot.Verdict
	Delayed() []string
}

// Named fetches objects that a source reads only on demand, and adds them to its snapshots; *kubewatch.Source does.
type Named interface {
	// Want reports whether all of them have been looked up. The source's Changed signals when that may have happened.
	Want([]snapshot.Key) bool
}

// Builder turns snapshots into models; *compose.Builder does.
type Builder interface {
	Build(*snapshot.Snapshot, time.Time) *compose.Result
	LearnRegexes(map[string]string)
	RejectProfile(name, why string)
	RefusePorts(why map[netip.AddrPort]string)
	ReportTakenUDP(map[netip.AddrPort]compose.TakenPort)
}

// Proxy runs nginx; *nginxproc.Proxy does.
type Proxy interface {
	Changed() <-chan struct{}
	// Adopt takes over a running proxy. Resume also starts one in managed mode.
	Adopt(context.Context) (running bool)
	Resume(context.Context) (running bool, err error)
	Apply(context.Context, nginxproc.Conf) error
	Test(ctx context.Context, c nginxproc.Conf) error
	// HandOver follows an upgrade of nginx's binary, and reports whether another master has just taken over.
	HandOver(context.Context) (bool, error)
	// DrainingLoads returns how many earlier configurations still have connections, and the limit.
	DrainingLoads() (now, most int)
}

// Control is the proxy's control socket; *luapush.Client is.
type Control interface {
	Pusher() string
	State(context.Context) (luapush.State, error)
	Keys(context.Context) (luapush.Keys, error)
	Push(context.Context, luapush.Push) (uint64, error)
	CheckRegexes(context.Context, []string) (map[string]string, error)
}

// StateLog keeps the pushed state on disk; *statelog.Log does.
type StateLog interface {
	Append(revision uint64, records []luastate.Record) error
	Revision() uint64
	Held() (pointers map[string]string, bodies map[string]int)
	Body(hash string) ([]byte, error)
	Condition() error
}

// Config is what the loop works with. Everything without a note is required.
type Config struct {
	Source     Source
	Resolver   Resolver  // nil: ExternalNames stay unresolved
	Providers  Providers // nil: no keys are fetched
	Checker    Checker   // nil: all peers are assumed healthy
	Secrets    Named     // nil: the source has them all
	ConfigMaps Named     // likewise
	Ways       Ways      // nil: nothing is probed
	Recorder   Recorder  // nil: no history is kept
	Streams    Streams   // nil: there is no stream process
	Ports      Ports     // nil: all ports are assumed free
	Builder    Builder
	Proxy      Proxy
	Control    Control
	StateLog   StateLog

	// Layout is how nginx.conf is rendered; its KeepProfiles are set by the loop.
	Layout nginxconf.Layout
	// Settings and Listeners serve a start from the state log, before any build.
	Settings  model.Settings
	Listeners []model.Listener
	// AppliedFile remembers over a restart of the daemon which configuration was applied; its folder
	// exists.
	AppliedFile string

	// Window is how long the loop waits for further changes after one that follows closely on a
	// pass; 0 means 20 ms. MaxDelay bounds how long a change waits; 0 means 100 ms.
	Window, MaxDelay time.Duration
	// ObservePeriod is the time between two looks at the proxy; 0 means 1 s.
	ObservePeriod time.Duration
	// Applied is called after each successful pass, on the loop's goroutine. It must not block, and may use the Builder. May be nil.
	Applied func(Pass)
	// Forward gets each build before the proxy does, and Forwarded signals that the kernel's answer asks for another. Both may be nil.
	Forward   func(context.Context, *compose.Result)
	Forwarded <-chan struct{}
	// Corrections is called in place of a build while the source is incomplete. It returns replacements for objects of the state log,
	// by their pointers. May be nil.
	Corrections func(context.Context) map[string]*luastate.Object
	// Adapt may be nil.
	Adapt Adapt
	// Log may be nil.
	Log *slog.Logger
}

// Adapt is called at the start of each pass, for settings that come from the source. It may change what Reconfigure may, and returns
// the snapshot to build. After an error nothing is applied.
type Adapt func(context.Context, *Config, *snapshot.Snapshot) (*snapshot.Snapshot, error)

// Pass describes a successful pass.
type Pass struct {
	Result *compose.Result
	// Objects are what Result was built from.
	Objects *snapshot.Snapshot
	// Revision is the one that the proxy committed.
	Revision uint64
	// Changed signals that this pass pushed or reloaded.
	Changed bool
	Started time.Time
	Took    time.Duration
}

// The defaults of Config.
const (
	defaultWindow   = 20 * time.Millisecond
	defaultMaxDelay = 100 * time.Millisecond
)

// Fixed timeouts and periods.
const (
	// resolveTimeout is how long the first pass waits for ExternalNames to be resolved. Without their addresses it would remove peers that
	// the proxy still has.
	resolveTimeout = 5 * time.Second
	// rebuildPeriod is for what changes with time alone and is not announced by a build, as after the clock was set back.
	rebuildPeriod = time.Hour
	// secretTimeout is how long a pass waits for newly referenced Secrets. Without them it would report them as missing, and their paths
	// would answer 503.
	secretTimeout = 2 * time.Second
	// callTimeout bounds a call to the control socket, which has its own deadline for each request.
	callTimeout = time.Minute
)

// Loop is the reconciler. Run owns it; Status may be called from anywhere.
type Loop struct {
	cfg     Config
	log     *slog.Logger
	encoder *luastate.Encoder
	status  atomic.Pointer[Status]
	asked   chan chan Moment // unbuffered, so that a caller knows whether the loop took its request
	beats   atomic.Uint64
	changes chan request // unbuffered, for the same reason
	// catchUps is unbuffered, too.
	catchUps chan chan caughtUp

	// All below belongs to Run's goroutine.
	now          Status // the next value of status
	applied      plan.Applied
	stale        bool            // applied must be observed before the next plan
	served       []model.Profile // profiles that the last pushed state uses; nil before the first push
	parts        parts           // what served refers to
	revision     uint64          // the last one that was used
	logged       bool            // the log holds what the proxy holds
	result       *compose.Result
	composed     *snapshot.Snapshot // the snapshot of the last build
	storedConfig storedConfig
	rejected     map[string]bool
	failed       failedLoad
	search       *search // nil unless one is running
	// cleared are the profiles that a search found to be valid, until nginx runs them.
	cleared  map[string]bool
	why      error     // why the proxy cannot answer, as far as that is known; nil once it does
	waiting  time.Time // since when the first pass waits for ExternalNames or probes
	asking   struct{ secrets, configMaps asking }
	rendered nginxconf.Cache
	debounce debouncer
	retry    backOff
	conflict daemonConflict
	pace     pace
	ports    ports
	// wantedSecrets saves asking the source again after each changed endpoint.
	wantedSecrets wantedSecrets
	// copyChecksUntil is zero unless workers of release 0.3 may still route requests.
	copyChecksUntil time.Time
	// certificatesChanged is the last Result.CertificatesChange for which a pass was requested.
	certificatesChanged time.Time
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
		cfg: cfg, log: cfg.Log, encoder: luastate.NewEncoder(), stale: true,
		asked:    make(chan chan Moment),
		changes:  make(chan request),
		catchUps: make(chan chan caughtUp),
		rejected: make(map[string]bool),
		cleared:  make(map[string]bool),
		debounce: debouncer{window: cfg.Window, maxDelay: cfg.MaxDelay},
	}
	l.now.Reloads = make(map[plan.Reason]uint64)
	l.publish()
	return l
}

func defaultTo(d *time.Duration, otherwise time.Duration) {
	if *d <= 0 {
		*d = otherwise
	}
}

// Run reconciles until ctx ends; then it returns nil. What fails is reported by Status and the log, and
// is tried again.
func (l *Loop) Run(ctx context.Context) error {
	defer l.endSearch()
	l.begin(ctx)
	l.debounce.change(time.Now())

	observe := tick.After(l.cfg.ObservePeriod)
	rebuild := time.NewTicker(rebuildPeriod)
	defer rebuild.Stop()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		l.beats.Add(1)
		timer.Reset(time.Until(l.due()))
		select {
		case <-ctx.Done():
			return nil
		case <-l.cfg.Source.Changed():
			l.debounce.change(time.Now())
		case <-l.resolved():
			l.debounce.change(time.Now())
		case <-l.providersChanged():
			l.debounce.change(time.Now())
		case <-l.healthChanged():
			l.debounce.change(time.Now())
		case <-l.waysChanged():
			l.debounce.change(time.Now())
		case <-l.cfg.Forwarded:
			l.debounce.change(time.Now())
		case <-l.streamsChanged():
			l.debounce.change(time.Now())
		case f := <-l.searched():
			l.conclude(f)
		case <-rebuild.C:
			l.debounce.change(time.Now())
		case <-l.cfg.Proxy.Changed():
			l.observe(ctx)
		case <-observe:
			observe = tick.After(l.cfg.ObservePeriod)
			l.observe(ctx)
			l.retryWaiting()
			l.followCertificates(time.Now())
		case <-timer.C:
			l.attempt(ctx)
		case answer := <-l.asked:
			answer <- l.moment()
		case answer := <-l.catchUps:
			answer <- l.catchUp(ctx)
		case r := <-l.changes:
			r.answer <- l.reconfigure(ctx, r.change)
		}
		l.publish()
	}
}

// followCertificates requests a pass when a certificate has become valid or runs out, because a host may have to switch to another one.
func (l *Loop) followCertificates(now time.Time) {
	if l.result == nil {
		return
	}
	if at := l.result.CertificatesChange; !at.IsZero() && !now.Before(at) && !at.Equal(l.certificatesChanged) {
		l.certificatesChanged = at
		l.debounce.change(now)
	}
}

// Beats is a heartbeat counter of Run's goroutine. It rises at least once in Config.ObservePeriod, and between the steps of a pass. The
// longest step, a call to the control socket, may take a minute. Any goroutine may call it.
func (l *Loop) Beats() uint64 { return l.beats.Load() }

func (l *Loop) resolved() <-chan struct{} {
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

// due is when the next pass is: for a change, or for another try.
func (l *Loop) due() time.Time {
	const never = 24 * time.Hour
	t := time.Now().Add(never)
	for _, d := range []time.Time{l.debounce.due(), l.retry.due()} {
		if !d.IsZero() && d.Before(t) {
			t = d
		}
	}
	// If another daemon pushes to the same proxy, nothing is due before our back-off ends.
	if until := l.conflict.until(); t.Before(until) {
		t = until
	}
	return t
}

// attempt runs a pass if one is due. The timer may fire early after the due time has moved.
func (l *Loop) attempt(ctx context.Context) {
	now := time.Now()
	if now.Before(l.due()) {
		return
	}
	_ = l.run(ctx, now) // reported by Status and the log
}

// run runs a pass, and schedules a retry if it fails.
func (l *Loop) run(ctx context.Context, now time.Time) error {
	l.debounce.passed(now)
	l.retry.clear()
	err := l.pass(ctx)
	l.debounce.passed(time.Now())
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err == nil {
		l.retry.reset()
		if l.now.Err != nil {
			l.log.Info("recovered", "revision", l.applied.Revision)
		}
		l.now.Err = nil
		return nil
	}
	l.now.Failures++
	if errors.Is(err, errPanic) {
		l.now.Err = err
		return err
	}
	l.stale = true
	if errors.Is(err, errOtherDaemon) {
		// The conflict has been logged, and has a back-off of its own.
		l.retry.soon(time.Now(), time.Until(l.conflict.until()))
		l.now.Err = err
		return err
	}
	wait := l.retry.fail(time.Now())
	repeated := l.now.Err != nil && l.now.Err.Error() == err.Error()
	if !repeated {
		l.log.Error("pass failed", "err", err, "retryIn", wait)
	}
	l.now.Err = err
	return err
}

package reconcile

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/plan"
	"headgate/internal/retry"
	"headgate/sync/nginx/luapush"
	"headgate/sync/nginx/nginxproc"
)

// reloadBackoff delays retries of a configuration that nginx failed to run. The delay matters because each attempt restarts the workers,
// which closes all idle client connections.
type reloadBackoff struct {
	generation string
	err        error
	wait       time.Duration
	until      time.Time
}

const (
	initialReloadWait = time.Second
	maxReloadWait     = 5 * time.Minute
	// portConflictWait caps the delay while another process occupies a port. Such an attempt is harmless, because it starts no workers.
	portConflictWait = 5 * time.Second
)

func (b *reloadBackoff) noteFailure(generation string, err error, now time.Time) {
	if b.generation != generation {
		*b = reloadBackoff{generation: generation}
	}
	b.err = err
	b.wait = retry.Backoff{Initial: initialReloadWait, Max: maxReloadWait}.Next(b.wait)
	if _, ok := errors.AsType[*portConflictError](err); ok {
		b.wait = min(b.wait, portConflictWait)
	}
	b.until = now.Add(b.wait)
}

func (b *reloadBackoff) recentError(generation string) error {
	if b.generation != generation || !time.Now().Before(b.until) {
		return nil
	}
	return b.err
}

func renderFor(m *model.Model, dictBytes int64, layout nginxconf.Layout) (nginxconf.Config, error) {
	return nginxconf.Render(withDictSize(m, dictBytes), layout)
}

func withDictSize(m *model.Model, dictBytes int64) *model.Model {
	sized := *m
	sized.Settings.StateMemoryBytes = dictBytes
	return &sized
}

func (l *Loop) layout() nginxconf.Layout { return l.layoutWithProfiles(nil) }

// layoutWithProfiles returns options that render the profiles in keep in addition to those of the model.
func (l *Loop) layoutWithProfiles(keep []model.Profile) nginxconf.Layout {
	layout := l.conf.withKeptParts(l.cfg.Layout)
	layout.KeepProfiles = keep
	layout.KeepPassthrough = l.lastBuild == nil && l.conf.stored.Passthrough
	return layout
}

// startFromLog starts nginx with the routes that are stored on disk in the state log, before the Kubernetes objects have been read. It
// renders the last applied configuration again, for the installed version and this host.
func (l *Loop) startFromLog(ctx context.Context) error {
	var listeners []model.Listener
	if !l.cfg.StartWithoutListeners {
		listeners, _ = l.ports.storedListeners()
	}
	m := l.conf.modelForStoredRoutes(l.cfg.Settings, listeners)
	// The previous nginx may have had an enlarged dict. Start with the configured size again, unless the stored state needs more.
	hashByName, sizeByHash := l.cfg.StateLog.PointersAndSizes()
	dictBytes := plan.DictSizeFor(hashByName, sizeByHash, m.Settings.StateMemoryBytes)
	return l.reload(ctx, m, plan.Plan{Reload: []plan.Reason{plan.FirstStart}, StateBytes: dictBytes})
}

// reload makes nginx run the configuration for m.
//
// If nginx -t rejects the configuration, reload starts a search for the faulty profiles. Two special errors tell the caller how to go on:
//   - errSearching: the search runs in the background. The reload has to wait, but pushes can continue.
//   - errRebuild: the faulty profiles were found and rejected. The model must be built again without them.
func (l *Loop) reload(ctx context.Context, m *model.Model, reloadPlan plan.Plan) error {
	if !l.proxy.runsKnownConfig() {
		l.search.cancel() // any search was started for an nginx that has since exited
	}
	config, err := renderFor(m, reloadPlan.StateBytes, l.layoutWithProfiles(l.search.withoutRejected(l.conf.profilesInUse())))
	if err != nil {
		return err
	}
	if l.search.isRunning() { // Until the running search ends, reload only with the profiles that are known to be valid.
		return l.reloadDuringSearch(ctx, m, reloadPlan, config)
	}
	if err := l.failedReload.recentError(config.Generation); err != nil {
		return err
	}
	err = l.loadConfig(ctx, config, m, reloadPlan)
	var confErr *nginxproc.ConfError
	if !errors.As(err, &confErr) {
		// nginx -t has not rejected the configuration. So there is no need to remember which profiles earlier searches have found valid.
		l.search.forgetValidated()
		return err
	}
	rejected := rejection{conf: config, err: confErr, model: m, plan: reloadPlan, layout: l.layout()}
	if l.proxy.runsKnownConfig() {
		l.search.start(ctx, rejected)
		// Changes that need no new profile, such as a new listener, must not wait for the search. Without any, this returns errSearching.
		return l.reloadDuringSearch(ctx, m, reloadPlan, config)
	}
	// nginx is not running, so a search cannot hold up any pushes. Wait for its result.
	err = l.search.runSynchronously(ctx, rejected)
	if !errors.Is(err, errRebuild) {
		l.recordRejectedConfig(config.Generation, reloadPlan.Reload, err)
	}
	return err
}

func (l *Loop) finishSearch(result searchResult) {
	if rejected, err := l.search.finish(result); !errors.Is(err, errRebuild) {
		l.recordRejectedConfig(rejected.conf.Generation, rejected.plan.Reload, err)
	}
	l.debounce.requestPass(time.Now())
}

func (l *Loop) recordRejectedConfig(generation string, reasons []plan.Reason, err error) {
	now := time.Now()
	l.failedReload.noteFailure(generation, err, now)
	l.noteReload(Reload{Time: now, Reasons: reasons, Err: err})
}

// loadConfig applies a rendered configuration and records the outcome. A *nginxproc.ConfError does not count as a failure yet, because
// the caller may still find and remove the faulty profile.
func (l *Loop) loadConfig(ctx context.Context, config nginxconf.Config, m *model.Model, reloadPlan plan.Plan) error {
	started := time.Now()
	l.heartbeats.Add(1)
	err := l.cfg.Proxy.Apply(ctx, confOf(config))
	l.heartbeats.Add(1)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	err = explainPortConflict(err, m.Listeners)
	if _, ok := errors.AsType[*nginxproc.ConfError](err); ok {
		return err
	}
	l.noteReload(Reload{Time: started, Reasons: reloadPlan.Reload, Took: time.Since(started), Err: err})
	switch {
	case err == nil:
		l.recordSuccessfulReload(config, m, reloadPlan)
		return l.awaitNewWorkers(ctx, config)
	case errors.Is(err, nginxproc.ErrNotRunning), errors.Is(err, nginxproc.ErrSocketGone):
		// The file is on disk, and the next start of nginx will use it.
		l.storeConfig(config, m, reloadPlan)
	default:
		l.failedReload.noteFailure(config.Generation, err, time.Now())
	}
	return err
}

func (l *Loop) recordSuccessfulReload(config nginxconf.Config, m *model.Model, reloadPlan plan.Plan) {
	l.failedReload = reloadBackoff{}
	l.reloadLimiter.chargeReload(l.ports.requesters)
	l.nextStatus.ReloadCount++
	for _, r := range reloadPlan.Reload {
		l.nextStatus.Reloads[r]++
	}
	l.log.Info("proxy reloaded", "reasons", reloadPlan.Reload, "took", l.nextStatus.LastReload.Took)
	l.proxy.noteReload(config)
	l.storeConfig(config, m, reloadPlan)
}

func confOf(c nginxconf.Config) nginxproc.Conf {
	conf := nginxproc.Conf{Text: c.Text, Generation: c.Generation}
	for _, f := range c.Files {
		conf.Files = append(conf.Files, nginxproc.File{Path: f.Path, Content: f.Content})
	}
	return conf
}

// These are the timeouts of awaitNewWorkers. After a reload, the old workers keep responding for about 0.1 s.
const (
	newWorkersTimeout = 5 * time.Second
	oldWorkersTimeout = time.Second
	workerPollPeriod  = 10 * time.Millisecond
)

// awaitNewWorkers waits until a worker with the new configuration and Lua code responds, so that later calls reach the new workers. It then
// waits until the old workers stop accepting connections, because those workers lack the profiles that the next push may need.
//
// A timeout is not an error, because the loop's next check of nginx notices the mismatch. Only a cancelled ctx is an error.
func (l *Loop) awaitNewWorkers(ctx context.Context, config nginxconf.Config) error {
	isNewWorker := func(s luapush.State) bool {
		return s.Generation == config.Generation && s.LuaBuild == l.cfg.Layout.LuaBuild
	}
	if err := l.pollProxyState(ctx, newWorkersTimeout, isNewWorker); err != nil {
		return err
	}
	isAcceptingOldWorker := func(w luapush.Worker) bool { return w.Generation != config.Generation && !w.ShuttingDown }
	return l.pollProxyState(ctx, oldWorkersTimeout, func(s luapush.State) bool {
		return !slices.ContainsFunc(s.Workers, isAcceptingOldWorker)
	})
}

func (l *Loop) pollProxyState(ctx context.Context, timeout time.Duration, done func(luapush.State) bool) error {
	waitCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		if s, err := l.fetchProxyState(waitCtx); err == nil && done(s) {
			return nil
		}
		timer := time.NewTimer(workerPollPeriod)
		select {
		case <-waitCtx.Done():
			timer.Stop()
			return ctx.Err()
		case <-timer.C:
		}
	}
}

type portConflictError struct {
	message string
	cause   error
}

func (e *portConflictError) Error() string { return e.message }

func (e *portConflictError) Unwrap() error { return e.cause }

func explainPortConflict(err error, listeners []model.Listener) error {
	var failed *nginxproc.ReloadError
	if !errors.As(err, &failed) || len(failed.Taken) == 0 {
		return err
	}
	messages := make([]string, len(failed.Taken))
	for i, t := range failed.Taken {
		configKey := "listeners"
		for _, listener := range listeners {
			if listener.Address.String() == t.Address {
				configKey = "listeners." + string(listener.Scheme)
			}
		}
		if t.UDP {
			configKey = "listeners.http3"
		}
		messages[i] = t.String() + " or change " + configKey
	}
	return &portConflictError{message: strings.Join(messages, "; "), cause: err}
}

func (l *Loop) storeConfig(config nginxconf.Config, m *model.Model, reloadPlan plan.Plan) {
	stored := newStoredConfig(config, m.Settings.DefaultProfile, reloadPlan.StateBytes)
	stored.Opened = listenersFromGateways(m.Listeners, l.cfg.Listeners)
	l.conf.store(l.cfg.AppliedFile, stored)
}

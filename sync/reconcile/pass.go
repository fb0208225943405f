package reconcile

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/plan"
	"headgate/gateway/snapshot"
	"headgate/sync/nginx/luapush"
	"headgate/sync/nginx/nginxproc"
)

// errRebuild makes the pass build and apply again, because it has learned of a new constraint.
var errRebuild = errors.New("build again")

// errWaiting means that a build lacks inputs that are still being fetched, and must not be applied.
var errWaiting = errors.New("the build waits for its inputs")

// maxBuilds limits the builds of one pass. A pass builds again if nginx needs more shared memory, or rejects a profile.
const maxBuilds = 16

// adoptOrStartProxy takes over a running nginx. If there is none, it starts nginx from the state log, without waiting for the cluster.
func (l *Loop) adoptOrStartProxy(ctx context.Context) {
	if err := l.conf.load(l.cfg.AppliedFile); err != nil {
		l.log.Warn("applied configuration not remembered: the proxy will be reloaded once", "err", err)
	}
	l.addresses.load(l.cfg.StateLog)
	running := l.cfg.Proxy.Adopt(ctx)
	if !running && l.cfg.StateLog.Revision() > 0 && ctx.Err() == nil {
		err := l.startFromLog(ctx)
		if err != nil {
			l.log.Error("proxy not started from the state log", "err", err)
		}
		running = err == nil
	}
	if !running {
		// As a last resort, Resume starts nginx with the nginx.conf that is on disk. An old configuration is better than none.
		if _, err := l.cfg.Proxy.Resume(ctx); err != nil {
			l.log.Error("proxy not resumed", "err", err)
		}
	}
	s, err := l.fetchProxyState(ctx) // only for Status; the first pass fetches the state again
	if err == nil && s.Revision > 0 {
		l.log.Info("serving the last good state until a source has been read completely", "revision", s.Revision)
	}
	l.publish()
}

// pass builds nothing until the source has read all objects, because a partial snapshot would remove valid routes.
func (l *Loop) pass(ctx context.Context) error {
	started := time.Now()
	l.noteUnreadBeforeSnapshot()
	snap, complete := l.cfg.Source.Snapshot()
	if !complete {
		return l.correctStoredState(ctx) // meanwhile, only fix outdated endpoints in the stored state
	}
	if l.cfg.Adapt != nil {
		var err error
		if snap, err = l.cfg.Adapt(ctx, &l.cfg, snap); err != nil {
			return err
		}
	}
	l.nextStatus.Passes++
	changed := false
	for range maxBuilds {
		l.heartbeats.Add(1)
		result, err := l.buildOrRecover(ctx, snap)
		if errors.Is(err, errWaiting) {
			return l.refreshStoredEndpoints(ctx, result)
		}
		l.nextStatus.Synced, l.nextStatus.WaitsFor = true, nil
		if err != nil {
			return err
		}
		result = l.withFormerAddresses(l.withUnreadExplained(result))
		withheld := l.forward(ctx, result)
		result = l.applyStreams(ctx, result, snap)
		changedNow, err := l.apply(ctx, result)
		changed = changed || changedNow
		if len(withheld) > 0 { // nginx may know these addresses by now.
			l.forward(ctx, result)
		}
		if errors.Is(err, errRebuild) {
			continue
		}
		result = l.reloadLimiter.withWaitingProblems(result, snap)
		result = l.withLateCheckWarnings(result, snap)
		l.lastBuild = result
		l.nextStatus.Objects = l.builtSnapshot // snap, plus the results of DNS lookups, health checks and key fetches
		if err != nil {
			l.nextStatus.Ready = false
			return err
		}
		l.finishPass(Pass{
			Result: result, Objects: l.builtSnapshot, Revision: l.proxy.applied.Revision, Changed: changed,
			Started: started, Took: time.Since(started),
		})
		return nil
	}
	return fmt.Errorf("nginx still rejects the configuration after %d attempts to build it", maxBuilds)
}

func (l *Loop) finishPass(p Pass) {
	l.nextStatus.Ready = true
	l.nextStatus.LastPass = time.Now()
	l.daemonConflict.markResolved() // The pass has succeeded, so no second daemon is competing for this nginx.
	if p.Changed {
		l.log.Info("applied", "revision", p.Revision, "took", p.Took)
	}
	l.publish()
	if l.cfg.OnApplied != nil {
		l.cfg.OnApplied(p)
	}
}

// errPanic marks a build that has panicked. The same objects would cause that again, so the loop waits for the next change.
var errPanic = errors.New("the build has panicked, so the last state stays in service until the next change; " +
	"please report this bug as docs/compatibility.md describes")

// buildOrRecover turns a panic into an error. All hosts build the same objects, so a crash would put them all into a restart loop.
func (l *Loop) buildOrRecover(ctx context.Context, snap *snapshot.Snapshot) (result *compose.Result, err error) {
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("%w: %v", errPanic, cause)
			if !errors.Is(l.nextStatus.Err, errPanic) { // log only the first of consecutive panics
				l.log.Error("the build has panicked", "err", cause, "stack", string(debug.Stack()))
			}
		}
	}()
	return l.build(ctx, snap)
}

// build returns errWaiting if the pass has to wait for the API server, DNS or network probes. With that error, it returns the provisional
// result, if there is one.
func (l *Loop) build(ctx context.Context, snap *snapshot.Snapshot) (*compose.Result, error) {
	if l.postponeForNetworkKinds() {
		return nil, errWaiting
	}
	objects := l.withBackgroundResults(snap)
	l.builtSnapshot = objects
	result := l.ports.buildWithUsablePorts(objects)
	l.requestBackgroundWork(result)
	isFirst := l.lastBuild == nil
	if (isFirst && l.waits.mustWaitForDNS(objects, result.ExternalNames)) ||
		l.waits.mustWaitForFetches(result, objects) ||
		l.postponeForUnread() ||
		(isFirst && l.waits.mustWaitForProbes()) {
		return result, errWaiting
	}
	// The build leaves out rules whose regular expressions nginx has not validated yet.
	if len(result.UnvalidatedRegexes) == 0 {
		return result, nil
	}
	if err := l.refreshApplied(ctx); err != nil {
		return nil, err
	}
	if isProxyUsable := l.proxy.applied.Known; !isProxyUsable {
		// Only a running nginx can validate the expressions, so start it without the rules that use them.
		if err := l.startForRegexCheck(ctx, result); err != nil {
			return nil, err
		}
	}
	callCtx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	compileErrors, err := l.cfg.Control.CheckRegexes(callCtx, result.UnvalidatedRegexes)
	if err != nil {
		return nil, fmt.Errorf("check %d regular expressions: %w", len(result.UnvalidatedRegexes), err)
	}
	l.cfg.Builder.StoreRegexVerdicts(compileErrors)
	result = l.ports.buildWithUsablePorts(objects)
	l.requestBackgroundWork(result) // the newly validated rules may add backends
	if isFirst && l.waits.mustWaitForProbes() {
		return nil, errWaiting
	}
	return result, nil
}

func (l *Loop) requestBackgroundWork(result *compose.Result) {
	if l.cfg.Resolver != nil {
		l.cfg.Resolver.Want(result.ExternalNames)
	}
	if l.cfg.Checker != nil {
		l.cfg.Checker.SetChecks(result.HealthChecks)
	}
	if l.cfg.Providers != nil {
		l.cfg.Providers.Want(result.IdentityProviders, result.Model.Upstreams)
	}
}

// startForRegexCheck starts nginx, so that it can compile regular expressions. A rejected profile (errRebuild) is not a failure here,
// because the caller builds again anyway.
func (l *Loop) startForRegexCheck(ctx context.Context, result *compose.Result) error {
	err := l.reload(ctx, result.Model, plan.Plan{Reload: []plan.Reason{plan.FirstStart}, StateBytes: l.proxy.stateBytes(result.Model)})
	if err != nil && !errors.Is(err, errRebuild) {
		return err
	}
	return l.refreshApplied(ctx)
}

func (l *Loop) withBackgroundResults(snap *snapshot.Snapshot) *snapshot.Snapshot {
	s := *snap
	if l.cfg.Resolver != nil {
		s.Resolutions = l.cfg.Resolver.Resolutions()
	}
	if l.cfg.Checker != nil {
		s.HealthCheckResults = l.cfg.Checker.Verdicts()
	}
	if l.cfg.Providers != nil {
		s.Providers = l.cfg.Providers.Known()
	}
	return &s
}

// refreshApplied reads nginx's actual state into l.proxy, if necessary. If nginx does not respond, refreshApplied tries to restart it
// with its old configuration.
func (l *Loop) refreshApplied(ctx context.Context) error {
	if l.proxy.isCurrent() {
		return nil
	}
	if err := l.resync(ctx); err != nil {
		return err
	}
	if l.proxy.responds() {
		return nil
	}
	running, err := l.cfg.Proxy.Resume(ctx)
	if err != nil {
		l.log.Error("proxy not resumed", "err", err)
	}
	if !running {
		return ctx.Err() // This is usually nil. The caller sees from l.proxy that nginx is down.
	}
	return l.resync(ctx)
}

// If the reload fails, apply still pushes the changes that do not depend on it.
func (l *Loop) apply(ctx context.Context, result *compose.Result) (changed bool, err error) {
	l.completeBinaryUpgrade(ctx)
	if err := l.refreshApplied(ctx); err != nil {
		return false, err
	}
	encoded := l.encoder.Encode(result.Model)
	desired, err := l.computeDesired(result.Model, encoded)
	if err != nil {
		return false, err
	}
	diff := plan.Diff(l.proxy.applied, desired)
	modelToServe := result.Model
	// If a namespace has caused too many reloads, serve an interim model without its new settings, which needs no reload.
	now := time.Now()
	if interim, wait := l.reloadLimiter.postpone(modelToServe, diff, now); interim != nil {
		l.retry.scheduleAfter(now, wait)
		modelToServe = interim
		encoded = l.encoder.Encode(modelToServe)
		if desired, err = l.computeDesired(modelToServe, encoded); err != nil {
			return false, err
		}
		diff = plan.Diff(l.proxy.applied, desired)
	}
	var outcome reloadOutcome
	if len(diff.Reload) > 0 {
		if outcome, err = l.reloadAndVerify(ctx, modelToServe, diff); err != nil {
			return outcome.reloaded, err
		}
		// While a search is running, nginx.conf lacks the new profiles, so no pushed route may use them.
		modelToServe = l.search.updateProtectedHosts(modelToServe, l.reloadLimiter.lastServed)
		state := l.search.freezeWaitingHosts(modelToServe, l.encoder.Encode(modelToServe))

		// Compare again, because the reload has changed nginx's state.
		desired.State = l.proxy.restoreKeptObjects(state)
		diff = plan.Diff(l.proxy.applied, desired)
	}
	l.nextStatus.TooLarge = diff.Delta.TooLarge
	if !diff.Push {
		l.proxy.confirm(desired.State)
	} else if err := l.push(ctx, update{state: desired.State, delta: diff.Delta}); err != nil {
		return outcome.reloaded, errors.Join(outcome.reloadErr, err)
	}
	l.addresses.notePushed(modelToServe)
	if l.search.isRunning() { // The routes then use only the profiles that nginx already has.
		l.conf.notePushedFor(l.proxy.applied.Config)
	} else {
		l.conf.notePushedFor(desired.Config)
	}
	l.reloadLimiter.noteServed(modelToServe)
	return outcome.reloaded || diff.Push, outcome.reloadErr
}

// reloadOutcome says how an attempt to reload nginx has ended. In the zero value, nginx was not reloaded and nothing has failed: no reload
// was needed, or it has to wait.
type reloadOutcome struct {
	reloaded  bool
	reloadErr error
}

// reloadAndVerify reloads nginx, and checks that it can accept pushes. It reports errors in two places:
//   - reloadOutcome.reloadErr: the reload has failed. nginx usually keeps running with its old configuration, so the pass can still push.
//   - The second result: the pass cannot push, for example because nginx is down.
func (l *Loop) reloadAndVerify(ctx context.Context, m *model.Model, diff plan.Plan) (reloadOutcome, error) {
	reloadErr := l.reload(ctx, m, diff)
	if errors.Is(reloadErr, errRebuild) {
		return reloadOutcome{}, errRebuild
	}
	if errors.Is(reloadErr, errSearching) {
		return reloadOutcome{}, nil
	}
	outcome := reloadOutcome{reloaded: reloadErr == nil, reloadErr: reloadErr}
	err := l.verifyAfterReload(ctx, diff)
	if reloadErr != nil && errors.Is(err, luapush.ErrUnreachable) {
		return outcome, l.recordUnreachableCause(reloadErr) // the failed reload is the root cause
	}
	if err != nil {
		return outcome, errors.Join(reloadErr, err)
	}
	return outcome, nil
}

// recordUnreachableCause makes Status report a port conflict or a deleted control socket, and not the resulting connection error.
func (l *Loop) recordUnreachableCause(cause error) error {
	l.unreachableCause = nil
	var taken *portConflictError
	if errors.As(cause, &taken) || errors.Is(cause, nginxproc.ErrSocketGone) {
		l.unreachableCause = cause
		l.nextStatus.ProxyErr = cause
	}
	return cause
}

func (l *Loop) verifyAfterReload(ctx context.Context, p plan.Plan) error {
	l.proxy.markStale()
	if err := l.resync(ctx); err != nil {
		return err
	}
	switch {
	case !l.proxy.responds():
		return luapush.ErrUnreachable
	case !l.proxy.applied.Known: // nginx responds, but its Lua code uses another format (schema) for the state
		return fmt.Errorf("%w: schema %d, wanted %d", luapush.ErrSchema, l.proxy.applied.Schema, luastate.Schema)
	case slices.Contains(p.Reload, plan.LuaVersion) && l.proxy.applied.LuaBuild != l.cfg.Layout.LuaBuild:
		return fmt.Errorf("the proxy runs Lua build %s instead of %s", l.proxy.applied.LuaBuild, l.cfg.Layout.LuaBuild)
	}
	return nil
}

func (l *Loop) computeDesired(m *model.Model, encoded luastate.State) (plan.Desired, error) {
	size := l.proxy.stateBytes(m)
	config, err := l.renderCache.Render(withDictSize(m, size), l.layout())
	if err != nil {
		return plan.Desired{}, err
	}
	// Refused lists the profiles that could not be rendered. Build again without them.
	if len(config.Refused) > 0 {
		for name, why := range config.Refused {
			l.search.rejectProfile(name, why)
		}
		return plan.Desired{}, errRebuild
	}
	return plan.Desired{Config: config, State: l.proxy.restoreKeptObjects(encoded), LuaBuild: l.cfg.Layout.LuaBuild, StateBytes: size}, nil
}

func (l *Loop) push(ctx context.Context, u update) error {
	storeHistoryEntry := l.prepareHistoryEntry(u.state, u.delta)
	err := l.proxy.push(ctx, u)
	if locked, ok := errors.AsType[*luapush.ResponseError](err); ok && errors.Is(err, luapush.ErrBusy) {
		if l.daemonConflict.otherDaemon != locked.Pusher {
			l.log.Warn("another daemon pushes to this proxy", "pusher", locked.Pusher)
		}
		l.daemonConflict.noteLocked(locked.Pusher, time.Now())
		return fmt.Errorf("%w: %w", errOtherDaemon, err)
	}
	if err != nil {
		return err
	}
	l.nextStatus.Pushes++
	storeHistoryEntry()
	return nil
}

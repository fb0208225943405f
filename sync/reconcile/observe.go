package reconcile

import (
	"context"
	"errors"
	"slices"
	"time"

	"headgate/gateway/luastate"
	"headgate/gateway/nginxconf"
	"headgate/gateway/plan"
	"headgate/sync/nginx/luapush"
)

// observe polls the state of nginx (the proxy). It schedules a reconciliation pass if that state is not the state that the loop has
// applied, for example because nginx was restarted.
//
// l.applied is the loop's record of nginx's state. Setting l.appliedIsStale makes the next pass read that state again, and
// l.debounce.noteChange schedules that pass.
func (l *Loop) observe(ctx context.Context) {
	l.completeBinaryUpgrade(ctx)
	observed, err := l.fetchProxyState(ctx)
	if ctx.Err() != nil {
		return
	}
	if errors.Is(err, luapush.ErrFull) {
		return // nginx has no free connection, but it is alive and has kept its state
	}
	if err != nil {
		// l.nextStatus collects the status that the loop will publish next. Warn only once, and not before the cluster has been read.
		if !l.appliedIsStale && l.nextStatus.Synced {
			l.log.Warn("proxy does not answer", "err", err)
		}
		l.noteUnreachable()
		return
	}
	otherDaemonPushed := l.detectConflict(observed)
	if otherDaemonPushed {
		l.debounce.noteChange(time.Now())
		return
	}
	if l.appliedIsStale || l.matchesApplied(observed) { // If the state is stale already, a pass has been scheduled.
		return
	}
	l.appliedIsStale = true
	l.debounce.noteChange(time.Now())
}

// completeBinaryUpgrade completes an upgrade of the nginx binary, during which an old and a new master process run side by side. Only one
// master may keep its workers. Each master has the routes in its own shared memory (the shared dict), and a push would reach only one of
// them.
func (l *Loop) completeBinaryUpgrade(ctx context.Context) {
	switched, err := l.cfg.Proxy.HandOver(ctx)
	if err != nil {
		l.log.Warn("proxy not handed over", "err", err)
	}
	if switched {
		l.appliedIsStale = true
		l.applied.Known = false // The next pass must also list the objects in the shared memory again.
		l.debounce.noteChange(time.Now())
	}
}

// noteUnreachable marks the applied state as stale. The first time, it schedules a pass, because nginx may have been restarted.
func (l *Loop) noteUnreachable() {
	first := !l.appliedIsStale
	l.appliedIsStale = true
	if first {
		l.debounce.noteChange(time.Now())
	}
}

// matchesApplied reports whether nginx is in the state that the loop has applied. It compares four IDs: Boot identifies nginx's shared
// memory, Revision the last push, Generation the nginx.conf, and LuaBuild the Lua code.
func (l *Loop) matchesApplied(observed luapush.State) bool {
	sameRoutes := observed.Boot == l.applied.BootID && observed.Revision == l.applied.Revision
	sameSetup := observed.Generation == l.applied.Config.Generation && observed.LuaBuild == l.applied.LuaBuild
	return sameRoutes && sameSetup
}

// isOtherDaemon reports whether pusher, the ID of the daemon that has last pushed to nginx, differs from this daemon's own ID.
func (l *Loop) isOtherDaemon(pusher string) bool {
	return pusher != "" && pusher != l.cfg.Control.Pusher()
}

// errOtherDaemon ends a pass because another daemon pushes to the same proxy.
var errOtherDaemon = errors.New("another daemon pushes to this proxy: run only one headgate per proxy, or give each its own runtimeDir")

// detectConflict reports whether another daemon has pushed since the last poll, and starts a backoff if so. It never finds a conflict in an
// nginx that the loop sees for the first time. That is intended, because the last push to such an nginx most likely came from this daemon's
// previous run.
func (l *Loop) detectConflict(observed luapush.State) bool {
	sameNginx := observed.Boot == l.applied.BootID
	hasNewPush := observed.Revision != l.applied.Revision
	if !sameNginx || !hasNewPush || !l.isOtherDaemon(observed.Pusher) {
		return false
	}
	l.appliedIsStale = true
	l.applied.Known = false                // The other daemon has changed the objects, so they must be listed again.
	l.applied.Revision = observed.Revision // The next poll must not count the same push again.
	l.backOffFrom(observed.Pusher)
	return true
}

func (l *Loop) backOffFrom(pusher string) {
	l.daemonConflict.notePush(pusher, time.Now())
	l.log.Warn("another daemon pushes to this proxy", "pusher", pusher, "retryIn", time.Until(l.daemonConflict.until()))
}

// fetchProxyState fetches nginx's state, and records the result for Status.
func (l *Loop) fetchProxyState(ctx context.Context) (luapush.State, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	observed, err := l.cfg.Control.State(ctx)
	l.nextStatus.ProxyErr = err
	if errors.Is(err, luapush.ErrFull) {
		// nginx has no free connection. Stay ready, or a load balancer in front would shift the overload to the other edge hosts.
		return observed, err
	}
	if err != nil {
		if l.unreachableCause != nil {
			l.nextStatus.ProxyErr = l.unreachableCause // The known cause says more than the connection error.
		}
		l.nextStatus.Proxy.Workers = nil
		l.nextStatus.Ready = false
		return observed, err
	}
	l.nextStatus.Proxy = observed
	l.unreachableCause = nil
	l.adaptToOldWorkers(observed, time.Now())
	return observed, nil
}

// resync sets l.applied to nginx's actual state. If nginx is unreachable, it clears l.applied.
func (l *Loop) resync(ctx context.Context) error {
	observed, err := l.fetchProxyState(ctx)
	if errors.Is(err, luapush.ErrUnreachable) {
		// Forget nginx's state, except for the fact that the last push found the shared memory full. The next start then enlarges it.
		l.applied = plan.Applied{DictWasFull: l.applied.DictWasFull}
		l.publish() // report the outage now, because restarting nginx may take a while
		return ctx.Err()
	}
	if err != nil {
		return err
	}
	otherDaemonPushed := l.detectConflict(observed)
	if otherDaemonPushed {
		return errOtherDaemon
	}
	config := l.configOf(observed)
	// If the shared dict is unchanged, at most a reload has happened, so its contents need not be read again.
	if l.applied.Known && observed.Boot == l.applied.BootID && observed.Revision == l.applied.Revision {
		l.applied.Config = config
		l.applied.LuaBuild = observed.LuaBuild
		l.applied.Schema = observed.Schema
		l.appliedIsStale = false
		return nil
	}
	actual := plan.Applied{
		Config: config, Revision: observed.Revision, LuaBuild: observed.LuaBuild, Schema: observed.Schema, BootID: observed.Boot,
		StateBytes: observed.Dict.Capacity, DictWasFull: l.applied.DictWasFull,
	}
	// The contents are of no use if the Lua code has another version of the state format.
	if observed.Schema == luastate.Schema {
		if err := l.readStoredObjects(ctx, observed, &actual); err != nil {
			return err
		}
	}
	l.applied = actual
	l.appliedIsStale = false
	l.stateLogInSync = false                      // The state log, the copy of all pushes on disk, must be compared with the new contents.
	l.revision = max(l.revision, actual.Revision) // The next push must get a higher number than nginx has seen.
	return nil
}

// readStoredObjects fills in the contents of the shared dict: the hash of each named object (Pointers), and the size for each hash
// (Bodies). If nginx's checksum matches the state log on disk, it copies them from the log. That avoids a listing, which stalls a worker
// for tens of milliseconds with 100,000 keys, and locks the dict meanwhile.
func (l *Loop) readStoredObjects(ctx context.Context, observed luapush.State, actual *plan.Applied) error {
	hashByName, sizeByHash := l.cfg.StateLog.PointersAndSizes()
	sameRevision := observed.Revision > 0 && observed.Revision == l.cfg.StateLog.Revision()
	if sameRevision && observed.Checksum != nil && *observed.Checksum == luastate.Checksum(hashByName, sizeByHash) {
		actual.Pointers = hashByName
		actual.Bodies = sizeByHash
		actual.Known = true
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	keys, err := l.cfg.Control.Keys(ctx)
	if err != nil {
		return err
	}
	actual.Pointers = keys.Pointers
	actual.Bodies = make(map[string]int, len(keys.Bodies))
	actual.Known = true
	for _, hash := range keys.Bodies {
		actual.Bodies[hash] = sizeByHash[hash] // nginx lists no sizes. A body that the state log lacks gets the size 0.
	}
	return nil
}

// configOf looks up the nginx.conf that nginx runs, by its ID (the generation). The result is empty if the ID is unknown.
func (l *Loop) configOf(observed luapush.State) nginxconf.Config {
	if observed.Generation == "" {
		return nginxconf.Config{}
	}
	switch observed.Generation {
	case l.applied.Config.Generation:
		return l.applied.Config
	case l.storedConfig.Generation: // the configuration that was saved on disk
		return l.storedConfig.config()
	}
	return nginxconf.Config{}
}

// restoreKeptObjects gives content to the objects that are marked Keep but that nginx does not have. Suppose that a certificate's Secret
// becomes invalid. The desired state then has no content for the certificate, and only says to keep the version in nginx. If nginx has lost
// that version, for example in a restart, it is taken from the state log on disk.
func (l *Loop) restoreKeptObjects(desired luastate.State) luastate.State {
	isLost := func(o *luastate.Object) bool {
		if !o.Keep {
			return false
		}
		_, exists := l.applied.Pointers[o.Key]
		return !exists
	}
	if !slices.ContainsFunc(desired.Skipped(), isLost) { // Skipped lists the objects that are not pushed, including those marked Keep.
		return desired
	}
	loggedHashes, _ := l.cfg.StateLog.PointersAndSizes()
	objects := desired.Objects()
	for i, o := range objects {
		if !isLost(o) || loggedHashes[o.Key] == "" {
			continue
		}
		body, err := l.cfg.StateLog.Body(loggedHashes[o.Key])
		if err != nil {
			l.log.Warn("last good object not read from the state log", "pointer", o.Key, "err", err)
			continue
		}
		objects[i] = &luastate.Object{Key: o.Key, Hash: loggedHashes[o.Key], Body: body}
	}
	return luastate.NewState(objects...)
}

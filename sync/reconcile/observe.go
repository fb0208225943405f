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
// The loop sends routes and other objects to nginx in numbered updates, called pushes. nginx keeps the objects in a shared memory zone,
// the shared dict. l.applied is the loop's record of nginx's state, and two flags say how much of that record is in doubt:
//   - If l.appliedIsStale is true, the next pass fetches nginx's short status report, with IDs such as the number of the last push.
//   - If l.applied.Known is false as well, that pass also finds out which objects the shared dict holds, which costs more.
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
		l.debounce.requestPass(time.Now())
		return
	}
	if l.appliedIsStale {
		return // A pass was requested when the flag was set.
	}
	if !l.matchesApplied(observed) {
		l.appliedIsStale = true
		l.debounce.requestPass(time.Now())
	}
}

// completeBinaryUpgrade completes an upgrade of the nginx binary, during which an old and a new master process run side by side. Only one
// master may keep its workers. Each master has its own shared dict, and a push would reach only one of them.
func (l *Loop) completeBinaryUpgrade(ctx context.Context) {
	switched, err := l.cfg.Proxy.HandOver(ctx)
	if err != nil {
		l.log.Warn("proxy not handed over", "err", err)
	}
	if switched {
		l.appliedIsStale = true
		l.applied.Known = false // The next pass must also list the objects in the shared memory again.
		l.debounce.requestPass(time.Now())
	}
}

// noteUnreachable marks l.applied as stale, because nginx does not respond and may have been restarted. It requests one pass per outage,
// and not one for each failed poll.
func (l *Loop) noteUnreachable() {
	wasCurrent := !l.appliedIsStale
	l.appliedIsStale = true
	if wasCurrent {
		l.debounce.requestPass(time.Now())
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

// detectConflict reports whether another daemon has pushed since the last poll, and starts a backoff if so.
//
// If the loop sees this nginx for the first time, there is no conflict. The last push then most likely came from this daemon's previous
// run, under another ID.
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
		// Forget nginx's state. Remember only whether the shared dict ran out of memory, so that the next start of nginx can enlarge it.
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
	dictIsUnchanged := observed.Boot == l.applied.BootID && observed.Revision == l.applied.Revision
	if l.applied.Known && dictIsUnchanged {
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

// readStoredObjects records in actual which objects the shared dict holds. actual.Pointers maps each object's name to the hash of its
// content, and actual.Bodies maps each hash to the size of that content.
//
// Asking nginx for the list is slow: with 100,000 keys, it stalls a worker and locks the dict for tens of milliseconds. So the function
// takes the list from the state log on disk, if that log matches the dict.
func (l *Loop) readStoredObjects(ctx context.Context, observed luapush.State, actual *plan.Applied) error {
	hashByName, sizeByHash := l.cfg.StateLog.PointersAndSizes()
	sameRevision := observed.Revision > 0 && observed.Revision == l.cfg.StateLog.Revision()
	canCompareChecksums := sameRevision && observed.Checksum != nil
	logMatchesDict := canCompareChecksums && *observed.Checksum == luastate.Checksum(hashByName, sizeByHash)
	if logMatchesDict {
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

// restoreKeptObjects adds to the desired state the last good version of each object that nginx should keep, but has lost.
//
// For example, if a certificate's Secret becomes invalid, the desired state has no content for the certificate. It only has the mark Keep,
// which means "keep the version in nginx". If nginx has lost that version in a restart, the content is taken from the state log on disk.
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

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
func (l *Loop) observe(ctx context.Context) {
	l.handOver(ctx)
	s, err := l.state(ctx)
	if ctx.Err() != nil {
		return
	}
	if errors.Is(err, luapush.ErrFull) {
		return // nginx has no free connection, but it is alive and has kept its state
	}
	if err != nil {
		if !l.stale && l.now.Synced {
			l.log.Warn("proxy does not answer", "err", err)
		}
		l.lost()
		return
	}
	if l.detectConflict(s) {
		l.debounce.change(time.Now())
		return
	}
	if l.stale || l.same(s) {
		return
	}
	l.stale = true
	l.debounce.change(time.Now())
}

// handOver completes a binary upgrade of nginx, so that only one master has workers. Each master keeps the routes in its own shared
// memory (the shared dict), and an update (a push) would reach only one of them.
func (l *Loop) handOver(ctx context.Context) {
	over, err := l.cfg.Proxy.HandOver(ctx)
	if err != nil {
		l.log.Warn("proxy not handed over", "err", err)
	}
	if over {
		l.stale = true
		l.applied.Known = false
		l.debounce.change(time.Now())
	}
}

// noteUnreachable marks the applied state as stale. The first time, it schedules a pass, because nginx may have been restarted.
func (l *Loop) lost() {
	first := !l.stale
	l.stale = true
	if first {
		l.debounce.change(time.Now())
	}
}

func (l *Loop) same(s luapush.State) bool {
	return s.Boot == l.applied.BootID && s.Revision == l.applied.Revision &&
		s.Generation == l.applied.Config.Generation && s.LuaBuild == l.applied.LuaBuild
}

func (l *Loop) foreign(pusher string) bool {
	return pusher != "" && pusher != l.cfg.Control.Pusher()
}

// errOtherDaemon ends a pass because another daemon pushes to the same proxy.
var errOtherDaemon = errors.New("another daemon pushes to this proxy: run only one headgate per proxy, or give each its own runtimeDir")

// detectConflict reports whether another daemon has pushed since the last poll, and starts a backoff if so.
// A push that predates the first poll of this nginx does not count, because it most likely came from this daemon's previous run.
func (l *Loop) detectConflict(s luapush.State) bool {
	if s.Boot != l.applied.BootID || s.Revision == l.applied.Revision || !l.foreign(s.Pusher) {
		return false
	}
	l.stale = true
	l.applied.Known = false
	l.applied.Revision = s.Revision
	l.backOffFrom(s.Pusher)
	return true
}

func (l *Loop) backOffFrom(pusher string) {
	l.conflict.notePush(pusher, time.Now())
	l.log.Warn("another daemon pushes to this proxy", "pusher", pusher, "retryIn", time.Until(l.conflict.until()))
}

// fetchProxyState fetches nginx's state, and records the result for Status.
func (l *Loop) state(ctx context.Context) (luapush.State, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	s, err := l.cfg.Control.State(ctx)
	l.now.ProxyErr = err
	if errors.Is(err, luapush.ErrFull) {
		return s, err // stay ready, or a load balancer in front would shift the overload to the other edge hosts
	}
	if err != nil && l.why != nil {
		l.now.ProxyErr = l.why
	}
	if err == nil {
		l.now.Proxy = s
		l.why = nil
		l.adaptToOldWorkers(s, time.Now())
	} else {
		l.now.Proxy.Workers = nil
		l.now.Ready = false
	}
	return s, err
}

// resync sets l.applied to nginx's actual state. If nginx is unreachable, it clears l.applied.
func (l *Loop) resync(ctx context.Context) error {
	s, err := l.state(ctx)
	if errors.Is(err, luapush.ErrUnreachable) {
		l.applied = plan.Applied{MemoryRefused: l.applied.MemoryRefused}
		l.publish() // report the outage now, because restarting nginx may take a while
		return ctx.Err()
	}
	if err != nil {
		return err
	}
	if l.detectConflict(s) {
		return errOtherDaemon
	}
	config := l.configOf(s)
	if l.applied.Known && s.Boot == l.applied.BootID && s.Revision == l.applied.Revision {
		l.applied.Config = config
		l.applied.LuaBuild = s.LuaBuild
		l.applied.Schema = s.Schema
		l.stale = false
		return nil
	}
	a := plan.Applied{
		Config: config, Revision: s.Revision, LuaBuild: s.LuaBuild, Schema: s.Schema, BootID: s.Boot,
		StateBytes: s.Dict.Capacity, MemoryRefused: l.applied.MemoryRefused,
	}
	if s.Schema == luastate.Schema {
		if err := l.readKeys(ctx, s, &a); err != nil {
			return err
		}
	}
	l.applied = a
	l.stale = false
	l.logged = false
	l.revision = max(l.revision, a.Revision)
	return nil
}

// readKeys fills in the contents of the shared dict: the hash of each named object (Pointers), and the size for each hash (Bodies).
// If nginx's checksum matches the state log on disk, it copies them from the log. That avoids a listing, which stalls a worker for
// tens of milliseconds with 100,000 keys, and locks the dict meanwhile.
func (l *Loop) readKeys(ctx context.Context, s luapush.State, a *plan.Applied) error {
	pointers, sizes := l.cfg.StateLog.Held()
	if s.Checksum != nil && s.Revision > 0 && s.Revision == l.cfg.StateLog.Revision() && *s.Checksum == luastate.Checksum(pointers, sizes) {
		a.Pointers = pointers
		a.Bodies = sizes
		a.Known = true
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	k, err := l.cfg.Control.Keys(ctx)
	if err != nil {
		return err
	}
	a.Pointers = k.Pointers
	a.Bodies = make(map[string]int, len(k.Bodies))
	a.Known = true
	for _, hash := range k.Bodies {
		a.Bodies[hash] = sizes[hash]
	}
	return nil
}

// configOf looks up the nginx.conf that nginx runs, by its ID (the generation). The result is empty if the ID is unknown.
func (l *Loop) configOf(s luapush.State) nginxconf.Config {
	switch s.Generation {
	case "":
	case l.applied.Config.Generation:
		return l.applied.Config
	case l.storedConfig.Generation:
		return l.storedConfig.config()
	}
	return nginxconf.Config{}
}

// restoreKeptObjects handles objects that are marked Keep, such as a certificate whose Secret has become invalid.
// nginx should keep its last good version of them. If nginx has lost that version, it is restored from the state log.
func (l *Loop) keep(s luastate.State) luastate.State {
	lost := func(o *luastate.Object) bool {
		if !o.Keep {
			return false
		}
		_, there := l.applied.Pointers[o.Pointer]
		return !there
	}
	if !slices.ContainsFunc(s.Kept(), lost) {
		return s
	}
	held, _ := l.cfg.StateLog.Held()
	objects := s.Objects()
	for i, o := range objects {
		if !lost(o) || held[o.Pointer] == "" {
			continue
		}
		body, err := l.cfg.StateLog.Body(held[o.Pointer])
		if err != nil {
			l.log.Warn("last good object not read from the state log", "pointer", o.Pointer, "err", err)
			continue
		}
		objects[i] = &luastate.Object{Pointer: o.Pointer, Hash: held[o.Pointer], Body: body}
	}
	return luastate.NewState(objects...)
}

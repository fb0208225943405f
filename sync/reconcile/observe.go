package reconcile

import (
	"context"
	"errors"
	"time"

	"headgate/sync/nginx/luapush"
)

// observe polls the state of nginx (the proxy). It schedules a reconciliation pass if that state is not the state that the loop has
// applied, for example because nginx was restarted.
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
		if l.proxy.stale { // An outage gets one warning and one pass, not one for each poll.
			return
		}
		if l.nextStatus.Synced {
			l.log.Warn("proxy does not answer", "err", err)
		}
		l.proxy.markStale()
		l.debounce.requestPass(time.Now())
		return
	}
	otherDaemonPushed := l.detectConflict(observed)
	if otherDaemonPushed {
		l.debounce.requestPass(time.Now())
		return
	}
	if l.proxy.stale {
		return // A pass was requested when the flag was set.
	}
	if !l.proxy.matches(observed) {
		l.proxy.markStale()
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
		l.proxy.forgetObjects()
		l.debounce.requestPass(time.Now())
	}
}

var errOtherDaemon = errors.New("another daemon pushes to this proxy: run only one headgate per proxy, or give each its own runtimeDir")

// detectConflict reports whether another daemon has pushed since the last poll, and starts a backoff if so.
func (l *Loop) detectConflict(observed luapush.State) bool {
	if !l.proxy.detectForeignPush(observed) {
		return false
	}
	l.daemonConflict.notePush(observed.Pusher, time.Now())
	l.log.Warn("another daemon pushes to this proxy", "pusher", observed.Pusher, "retryIn", time.Until(l.daemonConflict.until()))
	return true
}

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
	return observed, nil
}

// resync sets l.proxy to nginx's actual state. If nginx is unreachable, it clears l.proxy.
func (l *Loop) resync(ctx context.Context) error {
	observed, err := l.fetchProxyState(ctx)
	if errors.Is(err, luapush.ErrUnreachable) {
		l.proxy.noteDown()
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
	return l.proxy.adopt(ctx, observed, l.conf.stored)
}

package reconcile

import (
	"context"
	"fmt"
	"time"

	"headgate/gateway/filter/authenticate/provider"
)

// CatchUp runs a reconciliation pass now, which applies the newest Kubernetes objects to nginx, and returns the status afterwards.
// pending describes any work that the pass had to postpone, or is empty. If the previous pass failed, CatchUp respects the retry
// backoff and runs no pass. If ctx ends first, the error is ErrBusy.
func (l *Loop) CatchUp(ctx context.Context) (s Status, pending string, err error) {
	reply := make(chan catchUpResult, 1) // buffered, so that the loop never waits for the caller
	select {
	case l.catchUpRequests <- reply:
	case <-ctx.Done(): // the second select returns the error
	}
	select {
	case c := <-reply:
		return c.status, c.pending, nil
	case <-ctx.Done():
		return l.Status(), "", fmt.Errorf("%w: %w", ErrBusy, ctx.Err())
	}
}

type catchUpResult struct {
	status  Status
	pending string
}

func (l *Loop) catchUp(ctx context.Context) catchUpResult {
	l.observe(ctx)
	if l.nextStatus.Err == nil {
		_ = l.passNow(ctx) // the error also appears in Status and in the log
	}
	l.publish()
	return catchUpResult{l.Status(), l.describePendingWork()}
}

func (l *Loop) describePendingWork() string {
	switch {
	case l.nextStatus.Err != nil || l.nextStatus.Passes == 0: // no pass has had a complete snapshot yet
		return ""
	case l.search.isRunning():
		return "nginx has rejected the configuration, and headgate is looking for the setting that caused this"
	case len(l.reloadLimiter.throttled) > 0 || len(l.ports.throttled) > 0:
		return "new settings or ports wait for their turn to reload nginx"
	case l.lastBuild == nil || !l.retry.due().IsZero(): // the pass ended early without an error, and a retry is scheduled
		return "the sync run waits for Secrets, ConfigMaps, DNS answers or probes"
	case time.Now().Before(l.daemonConflict.until()):
		return "another daemon has pushed to the proxy"
	case l.cfg.Resolver != nil && hasUnresolvedNames(l.builtSnapshot, l.lastBuild.ExternalNames):
		return "external names are being resolved"
	case l.cfg.Providers != nil && provider.Pending(l.lastBuild.IdentityProviders):
		return "the keys of identity providers are being fetched"
	case l.cfg.Reachability != nil && l.cfg.Reachability.Waiting():
		return "new network paths to pods are being probed"
	}
	return ""
}

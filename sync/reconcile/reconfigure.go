package reconcile

import (
	"context"
	"errors"
	"fmt"
	"time"

	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/sync/nginx/nginxproc"
)

type reconfigureRequest struct {
	change func(*Config)
	reply  chan error // buffered, so that the loop never waits for the caller
}

// ErrPending reports that the loop uses the new configuration, but could not apply it to the proxy yet. It will retry.
var ErrPending = errors.New("the proxy does not have the new configuration yet, and will get it as soon as possible")

// Reconfigure changes the Config of a running loop, and immediately runs a reconciliation pass to apply it.
//
// change receives a copy of the Config. It runs on the goroutine of Run, so it may safely call Config.Builder, which belongs to that
// goroutine. It may replace only the fields Builder, Layout, Settings, Listeners, Window, MaxDelay, Adapt and OnApplied.
//
// If nginx rejects the result or fails to load it, Reconfigure restores the previous Config and returns the cause.
// It returns ErrPending after other failures, and ErrBusy if ctx ends before the loop accepts the request.
func (l *Loop) Reconfigure(ctx context.Context, change func(*Config)) error {
	r := reconfigureRequest{change, make(chan error, 1)}
	select {
	case l.reconfigureRequests <- r:
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", ErrBusy, ctx.Err())
	}
	// Once the change has begun, wait for its result even if ctx ends.
	return <-r.reply
}

func (l *Loop) reconfigure(ctx context.Context, change func(*Config)) error {
	previous, next := l.cfg, l.cfg
	change(&next)
	// Catch invalid settings early, by rendering an nginx.conf without routes.
	empty := &model.Model{Settings: next.Settings, Listeners: next.Listeners}
	if _, err := nginxconf.Render(empty, next.Layout); err != nil {
		return err
	}
	l.setConfig(next)
	err := l.passNow(ctx)
	if err == nil {
		return nil
	}
	if !isConfigRejected(err) {
		return fmt.Errorf("%w: %w", ErrPending, err)
	}
	l.log.Warn("rolling back the changed configuration: the proxy does not accept it", "err", err)
	l.setConfig(previous)
	if rollbackErr := l.passNow(ctx); rollbackErr != nil {
		return fmt.Errorf("%w; headgate has returned to the previous configuration, but could not apply that either: %w", err, rollbackErr)
	}
	return err
}

func (l *Loop) setConfig(c Config) {
	defaultTo(&c.Window, defaultWindow)
	defaultTo(&c.MaxDelay, defaultMaxDelay)
	l.cfg = c
	l.debounce.window = c.Window
	l.debounce.maxDelay = c.MaxDelay
}

// passNow runs a pass immediately, unless the loop is backing off because a second daemon updates the same nginx.
func (l *Loop) passNow(ctx context.Context) error {
	now := time.Now()
	if now.Before(l.daemonConflict.until()) {
		l.debounce.requestPass(now) // That pass runs when the backoff ends.
		return errOtherDaemon
	}
	return l.runPass(ctx, now)
}

func isConfigRejected(err error) bool {
	var confErr *nginxproc.ConfError
	var reloadErr *nginxproc.ReloadError
	return errors.As(err, &confErr) || errors.As(err, &reloadErr)
}

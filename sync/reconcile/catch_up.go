package reconcile

import (
	"context"
	"fmt"
	"time"

	"headgate/gateway/filter/authenticate/provider"
)

// CatchUp has Run's goroutine look at the proxy and apply the newest snapshot now. It returns the status after that, and what
// the pass had to leave for later; "" if nothing. A pass that has failed keeps its back-off. The error is ErrBusy when ctx ends first.
func (l *Loop) CatchUp(ctx context.Context) (s Status, pending string, err error) {
	answer := make(chan caughtUp, 1) // buffered, so that the loop never waits for the caller
	select {
	case l.catchUps <- answer:
	case <-ctx.Done():
	}
	select {
	case c := <-answer:
		return c.status, c.pending, nil
	case <-ctx.Done():
		return l.Status(), "", fmt.Errorf("%w: %w", ErrBusy, ctx.Err())
	}
}

type caughtUp struct {
	status  Status
	pending string
}

func (l *Loop) catchUp(ctx context.Context) caughtUp {
	l.observe(ctx)
	if l.now.Err == nil {
		_ = l.passNow(ctx) // reported by Status and the log
	}
	l.publish()
	return caughtUp{l.Status(), l.pending()}
}

// pending names what a pass without an error has not applied.
func (l *Loop) pending() string {
	switch {
	case l.now.Err != nil || !l.now.Synced: // Status has both
		return ""
	case l.search != nil:
		return "nginx has rejected the configuration, and the setting at fault is being searched for"
	case len(l.pace.paced) > 0 || len(l.ports.paced) > 0:
		return "new settings or ports wait for their turn to reload nginx"
	case l.result == nil || !l.retry.due().IsZero():
		return "the sync run waits for Secrets, ConfigMaps, DNS answers or probes"
	case time.Now().Before(l.conflict.until()):
		return "another daemon has pushed to the proxy"
	case l.cfg.Resolver != nil && lacksAnswers(l.composed, l.result.ExternalNames):
		return "external names are being resolved"
	case l.cfg.Providers != nil && provider.Pending(l.result.Providers):
		return "the keys of identity providers are being fetched"
	case l.cfg.Ways != nil && l.cfg.Ways.Waiting():
		return "new ways to pods are being probed"
	}
	return ""
}

package vipd

import (
	"context"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"headgate/sync/nginx/luapush"
	"headgate/vip/speaker"
)

// fakeWorker imitates an nginx worker that responds to echoes. After responsesLeft responses it fails with finalErr, or hangs if finalErr
// is nil.
type fakeWorker struct {
	responsesLeft int
	finalErr      error
	requests      chan struct{}
	closed        chan struct{}
}

// Opening the connection to nginx's echo endpoint also sends the first echo.
func (w *fakeWorker) open(context.Context) (echoer, error) {
	w.requests = make(chan struct{}, 1)
	w.closed = make(chan struct{})
	return w, w.Ping()
}

func (w *fakeWorker) Ping() error { w.requests <- struct{}{}; return nil }
func (w *fakeWorker) Close()      { close(w.closed) }

func (w *fakeWorker) AwaitReply() error {
	if w.responsesLeft == 0 && w.finalErr != nil {
		return w.finalErr
	}
	if w.responsesLeft > 0 {
		select {
		case <-w.requests:
			w.responsesLeft--
			return nil
		case <-w.closed:
		}
	}
	<-w.closed
	return io.ErrClosedPipe
}

// newEchoCheck returns a health check that sends echoes to w. Its ticker uses the fake clock of synctest.
func newEchoCheck(w *fakeWorker) *proxyCheck {
	p := newTestProxyCheck(&fakeProxy{state: healthyProxyState()}, hung)
	p.dialEcho = w.open
	p.every = func(ctx context.Context, period time.Duration, f func()) error {
		for {
			select {
			case <-ctx.Done():
				return nil
			case <-time.After(period):
				f()
			}
		}
	}
	return p
}

// An echo session must end as soon as a poll is needed. Each case checks how long the session lasts.
//
// The first echo is sent at once, so a worker with three responses gives them at 0, 50 and 100 ms. If it then closes the connection, the
// session ends at 100 ms. If it hangs instead, the fourth echo is sent at 150 ms, and is overdue at 200 ms, which ends the session.
func TestWhenAnEchoSessionEnds(t *testing.T) {
	for name, c := range map[string]struct {
		worker         fakeWorker
		veto           string // a reason why this host must not serve
		wantDuration   time.Duration
		wantOverdue    bool // an echo is unanswered at the end
		workersChanged bool // the last poll found other workers, so the state must be polled again soon
	}{
		"the state is due":    {worker: fakeWorker{responsesLeft: 1000}, wantDuration: maxStatePollInterval},
		"new workers":         {worker: fakeWorker{responsesLeft: 1000}, wantDuration: echoInterval, workersChanged: true},
		"closed":              {worker: fakeWorker{responsesLeft: 3, finalErr: io.EOF}, wantDuration: 2 * echoInterval},
		"hung":                {worker: fakeWorker{responsesLeft: 3}, wantDuration: 4 * echoInterval, wantOverdue: true},
		"hung from the start": {wantDuration: echoInterval, wantOverdue: true},
		"must not serve":      {worker: fakeWorker{responsesLeft: 1000}, veto: "another host has this name", wantDuration: echoInterval},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				begin := time.Now()
				p := newEchoCheck(&c.worker)
				p.veto = func() string { return c.veto }
				p.workersChanged = c.workersChanged
				session := p.runEchoSession(t.Context())
				defer session.end()
				if time.Since(begin) != c.wantDuration || session.overdue() != c.wantOverdue {
					t.Errorf("after %s, overdue: %t; want %s and %t", time.Since(begin), session.overdue(), c.wantDuration, c.wantOverdue)
				}
			})
		})
	}
}

// The worker that gets the echoes hangs after its third response, at 100 ms. A poll follows, to which any worker may respond. If one does,
// nginx stays healthy. If none does, the check must fail.
//
// Echoes must not delay that failure. So the test expects it at the same time as with polls alone: the next poll would start 30 ms
// (statePollInterval) after the last response, and would wait 100 ms for hung workers, or a second for starved ones.
func TestAHungWorker(t *testing.T) {
	const lastResponseAt = 2 * echoInterval
	const noResponse = -1

	for name, c := range map[string]struct {
		pollDelay    time.Duration // the response time of the other workers
		cause        stallCause
		wantFailedAt time.Duration // 0 means that the check never fails
	}{
		"all hang":        {pollDelay: noResponse, cause: hung, wantFailedAt: lastResponseAt + statePollInterval + 100*time.Millisecond},
		"all starve":      {pollDelay: noResponse, cause: starved, wantFailedAt: lastResponseAt + statePollInterval + time.Second},
		"another answers": {pollDelay: time.Millisecond, cause: hung},
		"another starves": {pollDelay: 500 * time.Millisecond, cause: starved},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				begin := time.Now()
				p := newEchoCheck(&fakeWorker{responsesLeft: 3})
				p.diagnose = func([]int) stallCause { return c.cause }
				p.fetchState = func(ctx context.Context) (luapush.State, error) {
					proxy := fakeProxy{state: healthyProxyState()}
					proxy.state.LuaBuild = "build"
					if time.Since(begin) > lastResponseAt {
						proxy.delay = c.pollDelay
					}
					return proxy.getState(ctx)
				}
				ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
				defer cancel()
				var failedAt time.Duration
				err := p.run(ctx, func(h speaker.Health) {
					if !h.Ready {
						failedAt = time.Since(begin)
						cancel()
					}
				})
				if err != nil || failedAt != c.wantFailedAt {
					t.Errorf("failed after %s, want %s; %v", failedAt, c.wantFailedAt, err)
				}
			})
		})
	}
}

// Waiting for an overdue echo costs 70 ms, so the poll that follows has a timeout of only 30 ms instead of 100 ms. If the echo arrives
// during that poll, the worker is alive after all, and the poll must get its full 100 ms again.
func TestALateEchoRestoresTheTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var answered atomic.Bool
		time.AfterFunc(10*time.Millisecond, func() { answered.Store(true) })
		// The overdue echo arrives after 10 ms. The poll takes 90 ms, which is more than the shortened timeout, but less than the full one.
		p := newTestProxyCheck(&fakeProxy{state: healthyProxyState(), delay: 90 * time.Millisecond}, hung)
		echoIsOverdue := func() bool { return !answered.Load() }
		h := p.checkOnce(t.Context(), echoIsOverdue)
		if !h.Ready {
			t.Errorf("got %+v, want a ready proxy", h)
		}
	})
}

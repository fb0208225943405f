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

// fakeWorker imitates an nginx worker that responds to echoes, the cheap pings that are sent between two polls of nginx's state. After
// responsesLeft responses it fails with finalErr, or hangs if finalErr is nil.
type fakeWorker struct {
	answers   int
	then      error
	questions chan struct{}
	closed    chan struct{}
}

func (w *fakeWorker) open(context.Context) (echoer, error) {
	w.questions, w.closed = make(chan struct{}, 1), make(chan struct{})
	return w, w.Ask()
}

func (w *fakeWorker) Ask() error { w.questions <- struct{}{}; return nil }
func (w *fakeWorker) Close()     { close(w.closed) }

func (w *fakeWorker) Await() error {
	if w.answers == 0 && w.then != nil {
		return w.then
	}
	if w.answers > 0 {
		select {
		case <-w.questions:
			w.answers--
			return nil
		case <-w.closed:
		}
	}
	<-w.closed
	return io.ErrClosedPipe
}

// newEchoCheck returns a health check that sends echoes to w. Its ticker uses the fake clock of synctest.
func echoing(w *fakeWorker) *proxyCheck {
	p := check(&fakeProxy{state: serving()}, hung)
	p.luaBuild, p.echo = "build", w.open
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

// An echo session must end whenever the full state has to be polled. Each case checks when that happens.
func TestWhatEndsTheEchoes(t *testing.T) {
	for name, c := range map[string]struct {
		worker  fakeWorker
		veto    string // a reason why this host must not serve
		took    time.Duration
		overdue bool // an echo is unanswered at the end
		changed bool
	}{
		"the state is due":    {worker: fakeWorker{answers: 1000}, took: stateEvery},
		"new workers":         {worker: fakeWorker{answers: 1000}, took: echoEvery, changed: true},
		"closed":              {worker: fakeWorker{answers: 3, then: io.EOF}, took: 2 * echoEvery},
		"hung":                {worker: fakeWorker{answers: 3}, took: 4 * echoEvery, overdue: true},
		"hung from the start": {took: echoEvery, overdue: true},
		"must not serve":      {worker: fakeWorker{answers: 1000}, veto: "another host has this name", took: echoEvery},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p, begin := echoing(&c.worker), time.Now()
				p.veto, p.newWorkers = func() string { return c.veto }, c.changed
				e := p.followEchoes(t.Context())
				defer e.end()
				if time.Since(begin) != c.took || e.overdue() != c.overdue {
					t.Errorf("after %s, overdue: %t; want %s and %t", time.Since(begin), e.overdue(), c.took, c.overdue)
				}
			})
		})
	}
}

// A build of the Lua code that does not support echoes gets no more of them until nginx loads another build.
func TestOldLuaIsAskedForEchoesOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := echoing(&fakeWorker{then: luapush.ErrNoEcho})
		p.followEchoes(t.Context()).end()
		if p.followEchoes(t.Context()) != nil {
			t.Error("the same build is asked again")
		}
		p.luaBuild = "newer"
		e := p.followEchoes(t.Context())
		if e.end(); e == nil {
			t.Error("a newer build is not asked")
		}
	})
}

// The worker hangs after its echo at 100 ms. If all workers hang, the check must notice it as quickly as it would with polls alone. If
// another worker still responds, nginx stays healthy.
func TestAHungWorker(t *testing.T) {
	const last = 2 * echoEvery
	for name, c := range map[string]struct {
		others time.Duration // the response time of the other workers; -1 means no response
		look   condition     // hung, or starved of CPU
		failed time.Duration // 0 means that the check never fails
	}{
		"all hang":        {-1, hung, last + checkEvery + 100*time.Millisecond},
		"all starve":      {-1, starved, last + checkEvery + time.Second},
		"another answers": {time.Millisecond, hung, 0},
		"another starves": {500 * time.Millisecond, starved, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p, begin := echoing(&fakeWorker{answers: 3}), time.Now()
				p.look = func([]int) condition { return c.look }
				p.state = func(ctx context.Context) (luapush.State, error) {
					proxy := fakeProxy{state: serving()}
					if proxy.state.LuaBuild = "build"; time.Since(begin) > last {
						proxy.after = c.others
					}
					return proxy.ask(ctx)
				}
				ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
				defer cancel()
				var failed time.Duration
				err := p.run(ctx, func(h speaker.Health) {
					if !h.Ready {
						failed = time.Since(begin)
						cancel()
					}
				})
				if err != nil || failed != c.failed {
					t.Errorf("failed after %s, want %s; %v", failed, c.failed, err)
				}
			})
		})
	}
}

// An overdue echo shortens the timeout of the next poll. If the echo then arrives, the poll gets its full 100 ms again.
func TestALateEchoRestoresTheTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var answered atomic.Bool
		time.AfterFunc(10*time.Millisecond, func() { answered.Store(true) })
		p := check(&fakeProxy{state: serving(), after: 90 * time.Millisecond}, hung)
		if h := p.ask(t.Context(), func() bool { return !answered.Load() }); !h.Ready {
			t.Errorf("%+v", h)
		}
	})
}

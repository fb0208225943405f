package webhook

import (
	"context"
	"errors"
	"runtime/debug"
	"sync/atomic"
	"time"

	"headgate/gateway/admission"
	"headgate/gateway/compose"
	"headgate/gateway/snapshot"
)

// followPause is the least time between two builds that only keep the Judge close to what is served.
const followPause = time.Second

var (
	errNotSynced = errors.New("the edge host has not read the cluster yet")
	errBusy      = errors.New("the edge host is busy")
	errPanic     = errors.New("the check has panicked on the edge host; please report this bug")
)

// Pass is what the daemon serves, and how.
type Pass struct {
	// Options is the same pointer while neither they nor StrictPathTypes change.
	Options         *compose.Options
	StrictPathTypes bool
	Result          *compose.Result
	Objects         *snapshot.Snapshot
	// Classless are the Ingresses without a class that are served, sorted.
	Classless []snapshot.Key
}

// court owns the Judge, and lets one review at a time use it. The daemon's loop never waits for it.
type court struct {
	config *Config
	pass   atomic.Pointer[Pass]
	passed chan struct{} // capacity 1: a signal, not a queue
	ready  atomic.Bool

	// turn is held while the rest is used. It is a channel, so that a review can stop waiting.
	turn     chan struct{}
	judge    *admission.Judge
	options  *compose.Options
	state    admission.State
	panicked bool // the last build did
}

func (c *court) run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-c.passed:
		}
		c.turn <- struct{}{}
		limited, cancel := context.WithTimeout(ctx, time.Minute)
		_ = c.survive(func() { c.follow(limited, c.pass.Load()) }) // it is logged, and the next review tries again
		cancel()
		<-c.turn
		c.ready.Store(true)
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(followPause):
		}
	}
}

// follow is called with the turn.
func (c *court) follow(ctx context.Context, p *Pass) {
	if p.Options != c.options {
		c.options = p.Options
		c.judge = admission.New(admission.Config{Options: *p.Options, StrictPathTypes: p.StrictPathTypes, Proxy: c.config.Proxy, Lookup: c.config.Lookup})
	}
	c.state.Own, c.state.APIServers = c.config.Addresses()
	c.refresh(p)
	c.judge.Follow(ctx, c.state, time.Now())
}

// refresh takes the objects from the watch, not from the last pass: one kubectl apply creates a Service and its Ingress faster than that.
func (c *court) refresh(p *Pass) {
	objects := *c.config.Objects()
	objects.Resolutions = p.Objects.Resolutions
	objects.Classless = &snapshot.Classless{Served: p.Classless}
	c.state.Objects = &objects
	c.state.Served = p.Result
}

func (c *court) review(ctx context.Context, change admission.Change) (admission.Verdict, error) {
	if c.pass.Load() == nil {
		return admission.Verdict{}, errNotSynced
	}
	select {
	case c.turn <- struct{}{}:
		defer func() { <-c.turn }()
	case <-ctx.Done():
		return admission.Verdict{}, errBusy
	}
	var verdict admission.Verdict
	err := c.survive(func() {
		if p := c.pass.Load(); p.Options != c.options {
			c.follow(ctx, p)
		} else {
			c.refresh(p)
		}
		verdict = c.judge.Review(ctx, c.state, change, time.Now())
	})
	return verdict, err
}

// survive keeps a panic of the Judge's build from ending the daemon. It is called with the turn.
func (c *court) survive(build func()) (err error) {
	defer func() {
		cause := recover()
		if cause != nil && !c.panicked {
			c.config.Log.Error("the build of the admission webhook has panicked", "err", cause, "stack", string(debug.Stack()))
		}
		if c.panicked = cause != nil; c.panicked {
			c.options = nil // the next build gets a new Judge, because this one is only partly updated
			err = errPanic
		}
	}()
	build()
	return nil
}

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

const (
	// minRebuildInterval is the minimum time between two background builds.
	minRebuildInterval = time.Second
	// buildGrace is how long a review still waits for its build after its context has ended. The end of the context interrupts nginx and the
	// calls to the API server, so the build usually finishes at once, with a verdict that says what it could not check.
	buildGrace = 500 * time.Millisecond
)

var (
	errNotSynced = errors.New("the edge host has not read the cluster yet")
	errBusy      = errors.New("the edge host is busy")
	errPanic     = errors.New("the check has panicked on the edge host; please report this bug as docs/compatibility.md describes")
)

// Pass is the result of one pass of the daemon's reconcile loop: the objects, the build options, and the configuration built from them.
type Pass struct {
	// Options points to a new value whenever the options or StrictPathTypes change. So one comparison of pointers detects both changes.
	Options         *compose.Options
	StrictPathTypes bool
	Result          *compose.Result
	Objects         *snapshot.Snapshot
	Classless       []snapshot.Key
}

// reviewer validates admission requests, one at a time. Its admission.Validator builds the gateway's configuration with the proposed
// change, to see which problems the change would cause. The Validator is separate from the daemon's own builder, so the reconcile loop
// never waits for a review.
//
// A build only processes what has changed since the Validator's previous build. The reviewer therefore also builds in the background after
// each pass, so that a review has little left to process.
type reviewer struct {
	config      *Config
	lastPass    atomic.Pointer[Pass]
	passChanged chan struct{}
	ready       atomic.Bool // the first background build has finished

	// lock guards the fields below. It is a channel instead of a mutex, so that a review can stop waiting when its context ends.
	lock      chan struct{}
	validator *admission.Validator
	options   *compose.Options // the options with which validator was created
	state     admission.State  // the objects and addresses against which a change is checked
	panicked  bool             // the last build has panicked
}

func (r *reviewer) run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-r.passChanged:
		}
		r.lock <- struct{}{}
		buildCtx, cancel := context.WithTimeout(ctx, time.Minute)
		_ = r.withRecover(func() { r.rebuild(buildCtx, r.lastPass.Load()) }) // the panic is logged, and the next review tries again
		cancel()
		<-r.lock
		r.ready.Store(true)
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(minRebuildInterval):
		}
	}
}

// The caller holds the lock.
func (r *reviewer) rebuild(ctx context.Context, p *Pass) {
	if p.Options != r.options {
		r.options = p.Options
		r.validator = admission.New(admission.Config{
			Options: *p.Options, StrictPathTypes: p.StrictPathTypes, Proxy: r.config.Proxy, Lookup: r.config.Lookup,
			ForbidsSecrets: r.config.ForbidsSecrets,
		})
	}
	r.state.OwnAddresses, r.state.APIServers = r.config.Addresses()
	r.refreshObjects(p)
	r.validator.Sync(ctx, r.state, time.Now())
}

// p.Objects could be too old: one "kubectl apply" may create a Service and then its Ingress before the next pass.
func (r *reviewer) refreshObjects(p *Pass) {
	objects := *r.config.Objects()
	// The watch supplies neither the DNS results for ExternalName Services nor the list of classless Ingresses, so take those from the pass.
	objects.Resolutions = p.Objects.Resolutions
	objects.Classless = &snapshot.Classless{Served: p.Classless}
	r.state.Objects = &objects
	r.state.LiveBuild = p.Result
}

func (r *reviewer) review(ctx context.Context, change admission.Change) (admission.Verdict, error) {
	if r.lastPass.Load() == nil {
		return admission.Verdict{}, errNotSynced
	}
	select {
	case r.lock <- struct{}{}:
	case <-ctx.Done():
		return admission.Verdict{}, errBusy
	}
	// ctx cannot interrupt a build while it computes. So the build runs in its own goroutine, and the webhook can still respond in time.
	var verdict admission.Verdict
	finished := make(chan error, 1)
	go func() {
		defer func() { <-r.lock }()
		finished <- r.withRecover(func() { verdict = r.buildWithChange(ctx, change) })
	}()
	select {
	case err := <-finished:
		return verdict, err
	case <-ctx.Done():
	}
	select {
	case err := <-finished:
		return verdict, err
	case <-time.After(buildGrace):
		return admission.Verdict{}, errBusy
	}
}

// The caller holds the lock.
func (r *reviewer) buildWithChange(ctx context.Context, change admission.Change) admission.Verdict {
	if p := r.lastPass.Load(); p.Options != r.options { // the background build has not seen the new options yet, or has panicked
		r.rebuild(ctx, p)
	} else {
		r.refreshObjects(p)
	}
	return r.validator.Review(ctx, r.state, change, time.Now())
}

// The caller holds the lock.
func (r *reviewer) withRecover(build func()) (err error) {
	defer func() {
		cause := recover()
		if cause != nil && !r.panicked {
			r.config.Log.Error("the build of the admission webhook has panicked", "err", cause, "stack", string(debug.Stack()))
		}
		r.panicked = cause != nil
		if r.panicked {
			r.options = nil // forces a new validator, because this one may be only partly updated
			err = errPanic
		}
	}()
	build()
	return nil
}

package reconcile

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/plan"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// StateSnapshot is a copy of the control loop's view: the state that nginx has (applied), and the state that it should have (desired).
type StateSnapshot struct {
	// Applied is the last observed state of nginx. It omits the text of nginx.conf and all secrets.
	Applied plan.Applied
	// State is the desired state from the last build, or empty before the first build. It contains secrets. Do not modify it.
	State luastate.State
	// Identities are the TLS settings for backends that the applied nginx.conf uses, including their private keys.
	Identities  []*model.Identity
	Problems    []problem.Problem
	Resolutions []*snapshot.Resolution
	Verdicts    []snapshot.Verdict
}

// ErrBusy means that the loop did not respond in time.
var ErrBusy = errors.New("the daemon is busy with a sync run, or its sync loop is not running: try again")

// CurrentState returns the loop's state at this moment. Run's goroutine makes the copy between two reconciliation passes.
// If ctx ends first, the error is ErrBusy.
func (l *Loop) CurrentState(ctx context.Context) (StateSnapshot, error) {
	reply := make(chan StateSnapshot, 1) // buffered, so that the loop never waits for the caller
	select {
	case l.snapshotRequests <- reply:
		return <-reply, nil
	case <-ctx.Done():
		return StateSnapshot{}, fmt.Errorf("%w: %w", ErrBusy, ctx.Err())
	}
}

func (l *Loop) copyState() StateSnapshot {
	state := StateSnapshot{Applied: l.proxy.applied, Identities: l.proxy.applied.Config.Identities}
	// Callers use Applied only for comparisons, so remove the fields that may contain secrets.
	state.Applied.State = luastate.State{}
	state.Applied.Config.Text = nil
	state.Applied.Config.Files = nil
	state.Applied.Config.Identities = nil
	state.Applied.Config.HostTLS.Servers = nil // large, and comparisons need only their hashes
	// Copy the maps that describe nginx's shared memory, because the loop keeps changing them.
	state.Applied.Pointers = maps.Clone(l.proxy.applied.Pointers)
	state.Applied.Bodies = maps.Clone(l.proxy.applied.Bodies)
	if l.lastBuild != nil {
		state.State = l.encoder.Encode(l.lastBuild.Model)
		state.Problems = l.lastBuild.Problems
	}
	if l.cfg.Resolver != nil {
		state.Resolutions = l.cfg.Resolver.Resolutions()
	}
	if l.cfg.Checker != nil {
		state.Verdicts = l.cfg.Checker.Verdicts()
	}
	return state
}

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
type Moment struct {
	// Applied is the last observed state of nginx. It omits the text of nginx.conf and all secrets.
	Applied plan.Applied
	// State is the desired state from the last build, or empty before the first build. It contains secrets. Do not modify it.
	State luastate.State
	// Identities are the TLS settings for backends that the applied nginx.conf uses, including their private keys.
	Identities []*model.Identity
	// Problems are the errors and warnings of the last build.
	Problems []problem.Problem
	// Resolutions are the DNS results for Services of type ExternalName.
	Resolutions []*snapshot.Resolution
	// Verdicts are the results of the active health checks.
	Verdicts []snapshot.Verdict
}

// ErrBusy means that the loop did not respond in time.
var ErrBusy = errors.New("the loop is busy with a pass, or does not run: ask again")

// Moment returns the loop's state at this moment. Run's goroutine makes the copy between two reconciliation passes.
// If ctx ends first, the error is ErrBusy.
func (l *Loop) Moment(ctx context.Context) (Moment, error) {
	answer := make(chan Moment, 1) // buffered, so that the loop never waits for the caller
	select {
	case l.asked <- answer:
		return <-answer, nil
	case <-ctx.Done():
		return Moment{}, fmt.Errorf("%w: %w", ErrBusy, ctx.Err())
	}
}

func (l *Loop) moment() Moment {
	m := Moment{Applied: l.applied, Identities: l.applied.Config.Identities}
	// Callers use Applied only for comparisons, so remove its secrets.
	m.Applied.State = luastate.State{}
	m.Applied.Config.Text = nil
	m.Applied.Config.Files = nil
	m.Applied.Config.Identities = nil
	m.Applied.Config.HostTLS.Servers = nil // large, and comparisons need only their hashes
	m.Applied.Pointers = maps.Clone(l.applied.Pointers)
	m.Applied.Bodies = maps.Clone(l.applied.Bodies)
	if l.result != nil {
		m.State = l.encoder.Encode(l.result.Model)
		m.Problems = l.result.Problems
	}
	if l.cfg.Resolver != nil {
		m.Resolutions = l.cfg.Resolver.Resolutions()
	}
	if l.cfg.Checker != nil {
		m.Verdicts = l.cfg.Checker.Verdicts()
	}
	return m
}

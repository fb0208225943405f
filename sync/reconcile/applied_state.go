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

// Moment is a copy of the loop's applied and desired state.
type Moment struct {
	// Applied is what was seen of the proxy; its configuration has no text.
	Applied plan.Applied
	// State is the desired state of the last build; empty before the first. Its bodies hold secrets, and must not be changed.
	State luastate.State
	// Identities are those that the applied configuration names, with their secrets.
	Identities []*model.Identity
	// Problems are those of the last build.
	Problems []problem.Problem
	// Resolutions are the addresses of external names.
	Resolutions []*snapshot.Resolution
	// Verdicts are those of the active health checks.
	Verdicts []snapshot.Verdict
}

// ErrBusy reports that the loop did not answer in time.
var ErrBusy = errors.New("the loop is busy with a pass, or does not run: ask again")

// Moment asks Run's goroutine, which answers between two passes. The error is ErrBusy when ctx ends before.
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
	// The caller only compares, and needs no secrets.
	m.Applied.State = luastate.State{}
	m.Applied.Config.Text = nil
	m.Applied.Config.Files = nil
	m.Applied.Config.Identities = nil
	m.Applied.Config.HostTLS.Servers = nil // large, and the hosts name them by hash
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

package reconcile

import (
	"context"

	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Streams keeps the stream process equal to the model; *relayproc.Keeper does.
type Streams interface {
	// Changed signals that Problems has changed.
	Changed() <-chan struct{}
	Apply(context.Context, *model.Model)
	Problems(*snapshot.Snapshot) []problem.Problem
}

func (l *Loop) streamsChanged() <-chan struct{} {
	if l.cfg.Streams == nil {
		return nil
	}
	return l.cfg.Streams.Changed()
}

// applyStreams runs before the proxy is updated, because the stream process must know a host before nginx hands it connections.
func (l *Loop) applyStreams(ctx context.Context, r *compose.Result, s *snapshot.Snapshot) *compose.Result {
	if l.cfg.Streams == nil {
		return r
	}
	l.cfg.Streams.Apply(ctx, r.Model)
	if problems := l.cfg.Streams.Problems(s); len(problems) > 0 {
		return r.With(problems)
	}
	return r
}

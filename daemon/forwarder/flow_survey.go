package forwarder

import (
	"context"
	"errors"
	"time"

	"headgate/internal/retry"
	"headgate/vip/conntrack"
)

// surveyInterval lets the renewal of a waiting client be late three times before its entry expires.
const surveyInterval = 20 * time.Second

// flowSurvey lists all flows of the services, also the closed ones, once for both of its parts.
type flowSurvey struct {
	waiting waitingClients
	ports   portUsage
}

func (s *Services) surveyFlows(ctx context.Context) error {
	var survey flowSurvey
	for ; ctx.Err() == nil; retry.Sleep(ctx, surveyInterval) {
		var shortages []portShortage
		if state := s.appliedState.Load(); state.countInKernel() > 0 {
			s.mu.Lock()
			survey.ports.spreadPorts = s.sourcePortRange
			s.mu.Unlock()
			var err error
			if shortages, err = survey.run(state, time.Now()); err != nil {
				s.log.Warn("half-closed connections may lose their late answers", "err", err)
			}
		}
		if old := s.portShortages.Swap(&shortages); len(shortages) > 0 && (old == nil || len(*old) == 0) {
			s.log.Error("source ports have run out", "err", shortages[0].String())
		}
	}
	return nil
}

func (v *flowSurvey) run(state *serviceState, now time.Time) ([]portShortage, error) {
	table, err := conntrack.Open()
	if err != nil {
		return nil, err
	}
	defer table.Close()
	err = table.List(conntrack.Mark, func(f conntrack.Flow) {
		v.waiting.visit(state, f, now)
		v.ports.visit(state, f)
	})
	failures, failuresErr := table.FailedInsertions()
	return v.ports.conclude(failures, now), errors.Join(err, failuresErr, renewWaiting(table, v.waiting.conclude(now)))
}

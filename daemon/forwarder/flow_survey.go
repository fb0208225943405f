package forwarder

import (
	"context"
	"errors"
	"net/netip"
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

// surveyFindings are the problems that one survey has found.
type surveyFindings struct {
	shortages []portShortage
	crowded   []string // a warning for each port with too many waiting clients
}

func (s *Services) surveyFlows(ctx context.Context) error {
	var survey flowSurvey
	for ; ctx.Err() == nil; retry.Sleep(ctx, surveyInterval) {
		var found surveyFindings
		if state := s.appliedState.Load(); state.countInKernel() > 0 {
			s.mu.Lock()
			survey.ports.spreadPorts = s.sourcePortRange
			s.mu.Unlock()
			var err error
			if found, err = survey.run(state, time.Now()); err != nil {
				s.log.Warn("half-closed connections may lose their late answers", "err", err)
			}
		} else {
			survey.waiting = waitingClients{}
		}
		if old := s.surveyFindings.Swap(&found); len(found.shortages) > 0 && (old == nil || len(old.shortages) == 0) {
			s.log.Error("source ports have run out", "err", found.shortages[0].String())
		}
	}
	return nil
}

func (v *flowSurvey) run(state *serviceState, now time.Time) (found surveyFindings, _ error) {
	table, err := conntrack.Open()
	if err != nil {
		return found, err
	}
	defer table.Close()
	err = table.List(conntrack.Mark, func(f conntrack.Flow) {
		v.waiting.visit(state, f, now)
		v.ports.visit(state, f)
	})
	failures, failuresErr := table.FailedInsertions()
	found.shortages = v.ports.conclude(failures, now)
	var renewalErr error
	found.crowded = v.waiting.conclude(now, func(k conntrack.Key, backend netip.AddrPort) {
		if renewalErr == nil {
			renewalErr = renewWaiting(table, k, backend)
		}
	})
	return found, errors.Join(err, failuresErr, renewalErr)
}

package acme

import (
	"context"
	"errors"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"headgate/component/acme/replica"
)

// The CA's Retry-After counts within these bounds (RFC 9773 section 4.3.2).
const (
	leastAdviceWait = time.Minute
	usualAdviceWait = 6 * time.Hour
	mostAdviceWait  = 24 * time.Hour
)

// advised says when to ask about the certificate with a number again.
type advised struct {
	number int64
	next   time.Time
}

// seekAdvice asks the CA when to renew (ARI), for one certificate after the other.
func (s *scheduler) seekAdvice(ctx context.Context, current []*replica.Record) {
	if s.asking.Load() {
		return
	}
	var waiting []*replica.Record
	known := s.advice
	s.advice = make(map[string]advised, len(current))
	for _, r := range current {
		if a := known[r.Name]; a.number == r.Issued.Number && time.Now().Before(a.next) {
			s.advice[r.Name] = a
		} else if r.Issued.CA == s.cfg.Directory() && r.State.Ordering == "" {
			waiting = append(waiting, r)
		}
	}
	if len(waiting) == 0 {
		return
	}
	s.asking.Store(true)
	s.orders.Go(func() {
		defer s.asking.Store(false)
		for _, r := range waiting {
			if ctx.Err() == nil {
				s.advice[r.Name] = advised{r.Issued.Number, time.Now().Add(s.takeAdvice(ctx, r))}
			}
		}
	})
}

// takeAdvice returns how long the advice holds.
func (m *Manager) takeAdvice(ctx context.Context, of *replica.Record) time.Duration {
	info, err := m.ca.GetRenewalInfo(ctx, of.Leaf())
	if errors.Is(err, acme.ErrUnsupported) {
		return mostAdviceWait
	} else if err != nil {
		return time.Hour
	}
	// Whatever the CA says, a tenth of the certificate's life is left for attempts.
	leaf := of.Leaf()
	latest := leaf.NotAfter.Add(-leaf.NotAfter.Sub(leaf.NotBefore) / 10)
	at := info.SelectedTime
	if at.After(latest) {
		at = latest
	}
	_, _ = m.edit(ctx, of.Name, func(r *replica.Record) error { // the other hosts fetch what they miss
		s := &r.State
		window := info.SuggestedWindow
		fits := s.RenewAt.Equal(at) || !s.RenewAt.Before(window.Start) && !s.RenewAt.After(window.End)
		if r.Issued.Number != of.Issued.Number || s.Ordering != "" || s.Of == r.Issued.Number && (s.Forced || fits) {
			return errUnchanged
		}
		s.RenewAt = at
		s.Of = r.Issued.Number
		s.Forced = false
		return nil
	})
	if info.RetryAfter == nil {
		return usualAdviceWait
	}
	return min(max(time.Until(*info.RetryAfter), leastAdviceWait), mostAdviceWait)
}

var errUnchanged = errors.New("the record stays as it is")

package acme

import (
	"context"
	"errors"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"headgate/component/acme/replica"
)

// With ACME Renewal Information (ARI, RFC 9773), the CA suggests when to renew a certificate. Its Retry-After header says when to poll
// again. These are the default and the bounds for that interval (see section 4.3.2).
const (
	leastAdviceWait = time.Minute
	usualAdviceWait = 6 * time.Hour
	mostAdviceWait  = 24 * time.Hour
)

// renewalPoll holds the time of the next ARI request for one certificate.
type advised struct {
	number int64 // the certificate's Issued.Number, which changes with each renewal
	next   time.Time
}

// fetchRenewalInfo polls ARI in the background for the certificates whose poll is due, one at a time. It skips certificates from
// another CA, and names whose order is in progress.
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

// updateRenewalTime fetches ARI for one certificate, and stores the suggested renewal time in its record. It returns the time until
// the next poll.
func (m *Manager) takeAdvice(ctx context.Context, of *replica.Record) time.Duration {
	info, err := m.ca.GetRenewalInfo(ctx, of.Leaf())
	if errors.Is(err, acme.ErrUnsupported) {
		return mostAdviceWait
	} else if err != nil {
		return time.Hour
	}
	// Whatever the CA suggests, renew early enough to leave a tenth of the certificate's lifetime for retries.
	leaf := of.Leaf()
	latest := leaf.NotAfter.Add(-leaf.NotAfter.Sub(leaf.NotBefore) / 10)
	at := info.SelectedTime
	if at.After(latest) {
		at = latest
	}
	_, _ = m.edit(ctx, of.Name, func(r *replica.Record) error { // an unreachable host fetches the change later
		s := &r.State
		window := info.SuggestedWindow
		fits := s.RenewAt.Equal(at) || !s.RenewAt.Before(window.Start) && !s.RenewAt.After(window.End)
		// Change nothing if the certificate has been replaced meanwhile or is being replaced. Also keep a renewal time for this certificate
		// that the administrator has forced, or that already lies in the CA's window.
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

// errUnchanged aborts the edit of a record that needs no change.
var errUnchanged = errors.New("the record stays as it is")

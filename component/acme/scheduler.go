package acme

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"headgate/component/acme/replica"
)

const (
	// keepTime is how long a record stays after its certificate has ended and its last order began.
	keepTime   = 7 * 24 * time.Hour
	pollPeriod = time.Second
)

// scheduler decides what is ordered when. It belongs to the goroutine of Manager.schedule.
type scheduler struct {
	*Manager
	orders *sync.WaitGroup
	locks  map[string]seenLock
	// asking is set while a goroutine asks the CA for advice. That one has advice.
	asking atomic.Bool
	advice map[string]advised

	addresses    addressWatch
	retriedEarly map[string]earlyRetries
	// retriesFullAt is the state of the limit scheduledRetries.
	retriesFullAt time.Time

	polled             time.Time
	groupErr, writeErr error
	skew               time.Duration // when it was last reported
}

// seenLock is since when this host has known an order of another one.
type seenLock struct {
	started, since time.Time
}

// round starts what is due, and updates what others see.
func (s *scheduler) round(ctx context.Context) {
	s.dropOwnLocks()
	_ = s.challenges.present(ctx) // the host that orders reports it
	if time.Since(s.polled) >= pollPeriod {
		s.exchange(ctx)
	}
	restored := s.group.met() && (!errors.Is(s.unlisted(), errStarting) || time.Since(s.group.began) > joinTime)
	defer func() {
		if s.publish(); restored {
			s.overlay.restored()
		}
	}()
	s.mu.Lock()
	wanted := s.wanted
	blocked := s.cannotOrder()
	s.mu.Unlock()
	var due []candidate
	var current []*replica.Record
	var waiting []*replica.Record // names that are due, are being ordered, or have failed
	now := s.ca.now()
	for i, order := range wanted {
		if i > 0 && order.Name == wanted[i-1].Name {
			continue
		}
		r := s.store.Get(string(order.Name))
		isDue := s.isDue(r, now)
		if isDue {
			due = append(due, candidate{r, order.Object.Namespace, s.prospectOf(r)})
		} else if r.Leaf() != nil {
			current = append(current, r)
		}
		if isDue || r.State.Ordering != "" || r.State.Failure != "" {
			waiting = append(waiting, r)
		}
	}
	held := map[string]string{}
	due = s.withinShares(due, now, held)
	switch {
	case blocked != nil && !errors.Is(blocked, errStarting):
		for _, c := range due {
			held[c.Name] = blocked.Error()
		}
	case blocked == nil && s.group.leads():
		s.watchAddresses(ctx, waiting)
		s.retryAfterChanges(waiting, now)
		s.start(ctx, due)
		s.seekAdvice(ctx, current)
	}
	faults := s.findFaults()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held = held
	s.faults = faults
}

// dropOwnLocks ends the orders that this host began before a restart, which the others would wait for.
func (s *scheduler) dropOwnLocks() {
	for _, r := range s.store.All() {
		if r.State.Ordering != s.cfg.Host {
			continue
		}
		_, _ = s.store.Edit(r.Name, func(r *replica.Record) error { // the others fetch it
			if r.State.Ordering != s.cfg.Host || s.isTaken(r) {
				return errUnchanged
			}
			r.State.Ordering = ""
			r.State.Challenge = replica.Challenge{}
			return nil
		})
	}
}

// exchange aligns the records with the other hosts and the cluster.
func (s *scheduler) exchange(ctx context.Context) {
	if s.ca.condition() == nil { // else the time may be wrong
		now := s.ca.now()
		if err := s.store.Expire(func(r *replica.Record) bool { return isObsolete(r, now) }); err != nil {
			s.cfg.Log.Warn("old records of ACME are not removed", "err", err)
		}
	}
	s.groupErr = s.group.poll(ctx, s.wants())
	s.writeErr = nil
	if c := s.cfg.Cluster; c != nil && s.group.leads() {
		if listed, err := c.Condition(); listed && err == nil {
			s.writeErr = c.Align(ctx, s.store)
		}
	}
	s.polled = time.Now()
}

func isObsolete(r *replica.Record, now time.Time) bool {
	return !strings.HasPrefix(r.Name, accountPrefix) && now.Sub(r.State.Started) > keepTime && now.After(r.State.RetryAt) &&
		(r.Leaf() == nil || now.Sub(r.Leaf().NotAfter) > keepTime)
}

// findFaults leaves out a CA that does not answer: no host could do better, and the objects that it hurts get a problem.
func (s *scheduler) findFaults() (faults []string) {
	var unreadable error
	if s.cfg.Cluster != nil {
		_, unreadable = s.cfg.Cluster.Condition()
	}
	for _, err := range []error{s.store.Save(), cmp.Or(unreadable, s.writeErr), s.groupErr} {
		if err != nil {
			faults = append(faults, err.Error())
		}
	}
	if skew := s.cfg.Now().Sub(s.ca.now()); skew.Abs() > toleratedSkew {
		if (skew - s.skew).Abs() > toleratedSkew {
			s.ca.doubt() // a host that was suspended has missed some time
		}
		s.skew = skew
		faults = append(faults, fmt.Sprintf("this host's clock differs from the CA's by %s; correct it", skew.Abs().Round(time.Minute)))
	}
	return faults
}

// renewal is when the certificate of a record is to be replaced: as the CA advises, or else after two thirds of its life.
func renewal(r *replica.Record) time.Time {
	if r.State.Of == r.Issued.Number {
		return r.State.RenewAt
	}
	leaf := r.Leaf()
	return leaf.NotAfter.Add(-leaf.NotAfter.Sub(leaf.NotBefore) / 3)
}

const (
	// leastLife keeps a CA whose certificates are due at once from being asked without pause.
	leastLife = time.Minute
	// longestCourtesy bounds the wait for a host that may be gone for good. A CA that is about to revoke gives one day.
	longestCourtesy = 12 * time.Hour
)

func (s *scheduler) isDue(r *replica.Record, now time.Time) bool {
	ca := s.cfg.Directory()
	state := &r.State
	leaf := r.Leaf()
	ordered := time.Unix(r.Issued.Number, 0)
	switch {
	case s.isTaken(r), now.Before(state.RetryAt) && (state.FailedAt == ca || !s.group.outdates(state.Writer, now.Sub(state.Started))):
		return false
	case leaf == nil, state.Forced && state.Of == r.Issued.Number, s.comesFromOtherCA(r) && s.group.outdates(r.Issued.By, now.Sub(ordered)):
		return true
	}
	at := renewal(r)
	if s.isCutOffFrom(r.Issued.By) { // that host may renew, too
		at = at.Add(min(leaf.NotAfter.Sub(at)/2, longestCourtesy))
	}
	return !now.Before(at) && !now.Before(ordered.Add(min(leastLife, leaf.NotAfter.Sub(leaf.NotBefore)/4)))
}

// isCutOffFrom reports whether a host would not learn of an order of this one.
func (s *scheduler) isCutOffFrom(host string) bool {
	if s.cfg.Group == nil && s.cfg.Cluster != nil {
		_, err := s.cfg.Cluster.Condition()
		return err != nil && host != s.cfg.Host
	}
	return s.cfg.Group != nil && !s.group.hears(host)
}

// isTaken reports whether some host is at work on a name.
func (s *scheduler) isTaken(r *replica.Record) bool {
	by := r.State.Ordering
	if by == "" || by == s.cfg.Host || s.group.gone(by) {
		delete(s.locks, r.Name)
		s.mu.Lock()
		defer s.mu.Unlock()
		_, runs := s.running[r.Name]
		return runs
	}
	if !s.locks[r.Name].started.Equal(r.State.Started) {
		s.locks[r.Name] = seenLock{r.State.Started, time.Now()}
	}
	return time.Since(s.locks[r.Name].since) < s.timeoutOf(r.Name)+requestTimeout
}

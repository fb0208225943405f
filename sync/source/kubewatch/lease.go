package kubewatch

import (
	"context"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/gateway/snapshot"
)

const (
	// leasePeriod is the time between two looks at the Lease. Hosts that run see for themselves what changes; they only make sure.
	leasePeriod = 30 * time.Second
	// leaseRetry follows a look that failed, or that found a previous release at work: its word ends when the first host of this one
	// writes. leasePatience bounds a look: a session that is otherwise complete waits for the first.
	leaseRetry    = time.Second
	leasePatience = 5 * time.Second
)

// followLease reads what the edge hosts have noted for one another, again and again until ctx ends. It calls looked after the
// first look. A role may allow to get this one object, and to list or watch none.
func (s *session) followLease(ctx context.Context, lease snapshot.Key, looked func()) {
	if lease == (snapshot.Key{}) {
		looked()
		return
	}
	timer := time.NewTimer(0)
	defer timer.Stop()
	for first := true; ; first = false {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		}
		wait := leasePeriod
		if !s.readLease(ctx, lease) {
			wait = leaseRetry
		}
		if first {
			looked()
		}
		timer.Reset(wait)
	}
}

// readLease is false when it is worth another try soon.
func (s *session) readLease(ctx context.Context, lease snapshot.Key) bool {
	ctx, cancel := context.WithTimeout(ctx, leasePatience)
	defer cancel()
	object, err := s.client.CoordinationV1().Leases(lease.Namespace).Get(ctx, lease.Name, metav1.GetOptions{})
	switch {
	case err == nil:
		noted := snapshot.FromLease(object, time.Now())
		s.note(noted)
		return !noted.All
	case apierrors.IsNotFound(err):
		s.note(nil)
	case apierrors.IsForbidden(err): // the status writer says what is missing in the role
	default:
		s.log.Debug("the Lease of the edge hosts is not read", "lease", lease.String(), "err", err)
		return false
	}
	return true
}

func (s *session) note(c *snapshot.Classless) {
	if s.tables.note(c) {
		s.changed()
	}
}

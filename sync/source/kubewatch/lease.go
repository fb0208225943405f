package kubewatch

import (
	"context"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/gateway/snapshot"
)

const (
	// leasePeriod is the time between two readings of the Lease. They are only a safeguard, because running hosts see the changes themselves.
	leasePeriod = 30 * time.Second
	// leaseRetry follows a reading that failed, or that found a previous release as the writer, which lasts only until a host of this release
	// writes. leaseTimeout bounds a reading, because a session waits for the first one.
	leaseRetry   = time.Second
	leaseTimeout = 5 * time.Second
)

// followLease polls the notes that the edge hosts keep on the Lease, until ctx ends. It calls looked after the first reading. It does not
// watch, because a role may allow only get.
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
	ctx, cancel := context.WithTimeout(ctx, leaseTimeout)
	defer cancel()
	object, err := s.client.CoordinationV1().Leases(lease.Namespace).Get(ctx, lease.Name, metav1.GetOptions{})
	switch {
	case err == nil:
		noted := snapshot.FromLease(object, time.Now())
		s.note(noted, object.Annotations[snapshot.FreedAddressesAnnotation])
		return !noted.All
	case apierrors.IsNotFound(err):
		s.note(nil, "")
	case apierrors.IsForbidden(err): // the status writer says what is missing in the role
	default:
		s.log.Debug("the Lease of the edge hosts is not read", "lease", lease.String(), "err", err)
		return false
	}
	return true
}

func (s *session) note(c *snapshot.Classless, freedAddresses string) {
	if s.tables.note(c, freedAddresses) {
		s.changed()
	}
}

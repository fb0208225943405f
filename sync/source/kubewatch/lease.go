package kubewatch

import (
	"context"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/gateway/snapshot"
)

const (
	// leasePeriod is how often the leader-election Lease is read. It can be long, because the Lease only records changes of objects, and a
	// running host sees those changes through its own watches anyway.
	leasePeriod = 30 * time.Second
	// leaseRetry is the shorter delay after a failed read.
	leaseRetry = time.Second
	// firstLeaseTimeout limits the first read, because a new session waits for it. Later reads must succeed on a slow API server too.
	firstLeaseTimeout = 5 * time.Second
	leaseTimeout      = 30 * time.Second
)

// followLease polls the leader-election Lease until ctx ends. The headgate hosts share two records in its annotations: which Ingresses
// without a class they serve, and which object last had each released IP address.
// It calls onFirstRead after the first attempt. It polls rather than watches, because the RBAC role may allow only "get".
func (s *session) followLease(ctx context.Context, lease snapshot.Key, onFirstRead func()) {
	if lease == (snapshot.Key{}) {
		onFirstRead()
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
		wait, timeout := leasePeriod, leaseTimeout
		if first {
			timeout = firstLeaseTimeout
		}
		if !s.readLease(ctx, lease, timeout) {
			wait = leaseRetry
		}
		if first {
			onFirstRead()
		}
		timer.Reset(wait)
	}
}

// readLease returns false if the read should be repeated soon.
func (s *session) readLease(ctx context.Context, lease snapshot.Key, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	object, err := s.client.CoordinationV1().Leases(lease.Namespace).Get(ctx, lease.Name, metav1.GetOptions{})
	switch {
	case err == nil:
		s.storeLeaseRecords(snapshot.FromLease(object), object.Annotations[snapshot.FreedAddressesAnnotation])
	case apierrors.IsNotFound(err):
		s.storeLeaseRecords(nil, "") // Without a Lease, both records are empty.
	case apierrors.IsForbidden(err): // The status writer already reports the missing permission.
		s.leaseIsKnown.Store(true)
	default:
		s.log.Debug("the Lease of the edge hosts is not read", "lease", lease.String(), "err", err)
		return false
	}
	return true
}

func (s *session) storeLeaseRecords(classless *snapshot.Classless, freedAddresses string) {
	if s.tables.setLeaseRecords(classless, freedAddresses) {
		s.changed()
	}
	s.leaseIsKnown.Store(true)
}

// inheritLeaseRecords takes the previous session's records, unless this session has read its own.
func (s *session) inheritLeaseRecords(previous *session) {
	if !s.leaseIsKnown.Load() && previous.leaseIsKnown.Load() {
		objects := previous.tables.snapshot()
		s.tables.setLeaseRecords(objects.Classless, objects.FreedAddresses)
		s.leaseIsKnown.Store(true)
	}
}

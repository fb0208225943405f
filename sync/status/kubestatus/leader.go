package kubestatus

import (
	"context"
	"fmt"
	"strings"
	"sync"

	coordinationv1 "k8s.io/api/coordination/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	coordinationv1client "k8s.io/client-go/kubernetes/typed/coordination/v1"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"

	"headgate/gateway/snapshot"
	"headgate/internal/grace"
)

type leadership struct {
	mu       sync.Mutex // guards the fields below
	isLeader bool
	// isOrWasLastLeader is like isLeader, but stays true when the host releases the Lease at shutdown. Only losing the Lease resets it.
	// After the shutdown, it identifies the one host that may clear the addresses from the statuses.
	isOrWasLastLeader bool
}

func (l *leadership) leads() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.isLeader
}

// client-go announces the start of leadership from a separate goroutine, so leadership may already have ended. ctx is cancelled in that
// case, and the host stays a follower.
func (l *leadership) startLeading(ctx context.Context) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.isLeader = ctx.Err() == nil
	l.isOrWasLastLeader = l.isOrWasLastLeader || l.isLeader
	return l.isLeader
}

func (l *leadership) markLost() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.isOrWasLastLeader = false
}

func (l *leadership) wasLeaderAtShutdown() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.isOrWasLastLeader
}

func (l *leadership) stopLeading() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	was := l.isLeader
	l.isLeader = false
	return was
}

func (w *Writer) runElection(ctx context.Context) {
	// This context ends releaseGrace after ctx, and so limits the time for releasing the Lease at shutdown.
	releaseCtx, cancel := grace.After(ctx, releaseGrace)
	defer cancel()
	for ctx.Err() == nil {
		electionCtx, endElection := context.WithCancel(ctx)
		w.mu.Lock()
		w.restartElection = endElection
		w.mu.Unlock()
		elector, err := w.newElector(releaseCtx.Done())
		if err != nil {
			// This cannot happen, because New has validated the same configuration.
			panic(fmt.Sprintf("leader election: %v", err))
		}
		elector.Run(electionCtx)
		endElection()
		if ctx.Err() == nil { // Without a shutdown, Run returns only if this host has lost the Lease.
			w.leader.markLost()
		}
	}
}

// annotate is called on the Lease before each write. report is called when access to the Lease fails in a new way, and with nil when it
// works again.
func electionConfig(c Config, annotate func(*coordinationv1.Lease), report func(error)) leaderelection.LeaderElectionConfig {
	return leaderelection.LeaderElectionConfig{
		Lock: &reportingLock{
			LeaseLock: &resourcelock.LeaseLock{
				LeaseMeta:  metav1.ObjectMeta{Namespace: c.LeaseNamespace, Name: c.LeaseName},
				Client:     leaseGetter{client: c.Client, annotate: annotate},
				LockConfig: resourcelock.ResourceLockConfig{Identity: c.Identity},
			},
			report: report,
		},
		LeaseDuration: c.LeaseDuration,
		RenewDeadline: c.RenewDeadline,
		RetryPeriod:   c.RetryPeriod,
		Name:          "headgate",
	}
}

// Closing giveUp aborts the release.
func (w *Writer) newElector(giveUp <-chan struct{}) (*leaderelection.LeaderElector, error) {
	config := electionConfig(w.config, w.annotateLease, w.logLeaseAccess)
	config.Lock = abortableLock{config.Lock, giveUp}
	config.ReleaseOnCancel = true
	if len(w.currentHosts().Addresses) > 0 {
		config.LeaseDuration, config.RenewDeadline, config.RetryPeriod = config.LeaseDuration/2, config.RenewDeadline/2, config.RetryPeriod/2
	}
	config.Callbacks = leaderelection.LeaderCallbacks{
		OnStartedLeading: func(ctx context.Context) {
			w.mu.Lock()
			w.trackedEvents.forgetStoredState() // The previous leader may have changed the Events in the cluster, so our copy is outdated.
			w.mu.Unlock()
			if w.leader.startLeading(ctx) {
				w.log.Info("this host writes status and Events")
				w.wakeLoop()
				w.gateways.requestFullResync()
			}
		},
		OnStoppedLeading: func() {
			if w.leader.stopLeading() {
				w.log.Info("this host no longer writes status and Events")
			}
		},
		OnNewLeader: func(identity string) {
			if identity != w.config.Identity {
				w.log.Info("another host writes status and Events", "host", identity)
			}
		},
	}
	return leaderelection.NewLeaderElector(config)
}

func (w *Writer) logLeaseAccess(err error) {
	lease := w.config.LeaseNamespace + "/" + w.config.LeaseName
	switch {
	case err == nil:
		w.log.Info("the Lease can be used", "lease", lease)
	case apierrors.IsForbidden(err):
		w.log.Warn("the Lease cannot be used: nobody writes status and Events", "lease", lease, "err", err,
			"advice", fmt.Sprintf("run headgate bootstrap with your usual flags, which adds in namespace %s "+
				"{apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]} and the same with resourceNames: [%s], verbs: [get, update]",
				w.config.LeaseNamespace, w.config.LeaseName))
	case apierrors.IsNotFound(err):
		w.log.Warn("the Lease cannot be used: nobody writes status and Events", "lease", lease, "err", err,
			"advice", "create the namespace "+w.config.LeaseNamespace)
	default:
		w.log.Warn("the Lease cannot be used: status and Events wait", "lease", lease, "err", err)
	}
}

func apiErrorReason(err error) string {
	if reason := apierrors.ReasonForError(err); reason != metav1.StatusReasonUnknown {
		return string(reason)
	}
	return "unreachable"
}

// annotateLease uses the Lease to pass on two facts that a host which joins later cannot derive from the cluster's objects:
//   - Which Ingresses without a class are served. Some are served only because they were served before.
//   - Which object last had each released address, so that the object gets it back if it is created again.
func (w *Writer) annotateLease(lease *coordinationv1.Lease) {
	desired := w.latest.Load()
	if desired == nil {
		return
	}
	text, omitted := snapshot.ClasslessText(desired.Classless)
	if omitted > 0 {
		w.warnTooManyClassless.Do(func() {
			w.log.Warn("too many Ingresses without a class are served: a host that joins does not know all of them; "+
				"write ingressClassName into them", "unknown", omitted)
		})
	}
	if lease.Annotations == nil {
		lease.Annotations = map[string]string{}
	}
	lease.Annotations[snapshot.ClasslessAnnotation] = text
	if len(desired.FreedAddresses) > 0 {
		lease.Annotations[snapshot.FreedAddressesAnnotation] = desired.FreedAddresses.Text()
	}
}

// leaseGetter fetches the Kubernetes client anew for each request, because the client may be replaced at any time.
type leaseGetter struct {
	client   func() kubernetes.Interface
	annotate func(*coordinationv1.Lease)
}

func (l leaseGetter) Leases(namespace string) coordinationv1client.LeaseInterface {
	return annotatingLeases{l.client().CoordinationV1().Leases(namespace), l.annotate}
}

type annotatingLeases struct {
	coordinationv1client.LeaseInterface
	annotate func(*coordinationv1.Lease)
}

func (l annotatingLeases) Create(
	ctx context.Context, lease *coordinationv1.Lease, options metav1.CreateOptions,
) (*coordinationv1.Lease, error) {
	l.annotate(lease)
	return l.LeaseInterface.Create(ctx, lease, options)
}

func (l annotatingLeases) Update(
	ctx context.Context, lease *coordinationv1.Lease, options metav1.UpdateOptions,
) (*coordinationv1.Lease, error) {
	l.annotate(lease)
	return l.LeaseInterface.Update(ctx, lease, options)
}

// reportingLock passes Lease errors to report. client-go's election would only log them through klog.
type reportingLock struct {
	*resourcelock.LeaseLock
	report            func(error)
	lastReportedError string // the last reported error as verb and reason, such as "update Forbidden", or "" if the Lease works
}

func (l *reportingLock) Get(ctx context.Context) (*resourcelock.LeaderElectionRecord, []byte, error) {
	record, raw, err := l.LeaseLock.Get(ctx)
	if !apierrors.IsNotFound(err) { // a missing Lease is normal, and is created next
		l.recordResult(ctx, "get", err)
	}
	return record, raw, err
}

func (l *reportingLock) Create(ctx context.Context, record resourcelock.LeaderElectionRecord) error {
	err := l.LeaseLock.Create(ctx, record)
	l.recordResult(ctx, "create", err)
	return err
}

func (l *reportingLock) Update(ctx context.Context, record resourcelock.LeaderElectionRecord) error {
	err := l.LeaseLock.Update(ctx, record)
	l.recordResult(ctx, "update", err)
	return err
}

// recordResult ignores errors that only mean that another host was faster.
func (l *reportingLock) recordResult(ctx context.Context, verb string, err error) {
	if apierrors.IsConflict(err) || apierrors.IsAlreadyExists(err) || ctx.Err() != nil {
		return
	}
	lastErrorWasWrite := l.lastReportedError != "" && !strings.HasPrefix(l.lastReportedError, "get")
	isSuccessfulRead := err == nil && verb == "get"
	if isSuccessfulRead && lastErrorWasWrite {
		return // a successful read does not show that a failed write would work now
	}
	text := ""
	if err != nil {
		text = verb + " " + apiErrorReason(err)
	}
	if text != l.lastReportedError {
		l.lastReportedError = text
		l.report(err)
	}
}

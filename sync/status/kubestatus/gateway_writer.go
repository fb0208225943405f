package kubestatus

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/util/flowcontrol"
	"k8s.io/client-go/util/workqueue"

	"headgate/gateway/edgepolicy"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/gatewayapi"
	"headgate/internal/wakeup"
)

const (
	// gatewayWritesPerSecond is high enough to write the first status of 5,000 routes in 15 s.
	gatewayWritesPerSecond = 300
	gatewayWriteBurst      = 500
	// longestGatewayRetry limits the backoff after failures. So after an administrator has granted a missing RBAC permission, the write
	// succeeds within this time.
	longestGatewayRetry = 30 * time.Second
)

type workItem struct {
	kind string
	key  snapshot.Key
}

// Parent kinds have a separate queue, so that they do not wait behind thousands of routes: no traffic flows until a Gateway's address is in
// its status.
func (w workItem) isParentKind() bool {
	return w.kind == gatewayapi.KindGateway || w.kind == gatewayapi.KindGatewayClass || w.kind == gatewayapi.KindListenerSet
}

type workQueue = workqueue.TypedRateLimitingInterface[workItem]

// gatewayWriter writes the statuses of Gateway API objects and EdgePolicies, and the Services of Gateways, while this host is the
// leader. It syncs only objects whose desired or observed state has changed.
type gatewayWriter struct {
	*Writer
	kinds          map[string]snapshot.Kind
	changed        chan struct{}
	resyncAll      atomic.Bool // the next dispatch must queue every object
	limiter        flowcontrol.RateLimiter
	loggedWarnings *writeTracker // only used to log each warning once
	// dispatched is the last desired state that dispatch has seen. The workers must not use Writer.latest instead, or this could happen:
	//  1. A desired status changes from A to B. A worker reads B from Writer.latest, and writes it.
	//  2. The desired status changes back to A, before dispatch has seen B.
	//  3. dispatch compares A with A, and queues nothing. The wrong status B stays in the cluster.
	dispatched atomic.Pointer[Desired]

	// These fields belong to the dispatch goroutine.
	parentQueue, otherQueue workQueue
	gatewayByService        map[snapshot.Key]snapshot.Key // maps the key of a Gateway's Service, existing or not, to the Gateway

	lock             sync.Mutex                 // guards the fields below
	changedInCluster map[workItem]struct{}      // objects passed to StatusChanged since the last dispatch
	histories        map[workItem]statusHistory // details of each object's last status write
	writtenServices  map[snapshot.Key]*gatewayService
}

func newGatewayWriter(w *Writer) *gatewayWriter {
	g := &gatewayWriter{
		Writer: w, kinds: map[string]snapshot.Kind{}, changed: make(chan struct{}, 1), loggedWarnings: newWriteTracker(),
		limiter:          flowcontrol.NewTokenBucketRateLimiter(gatewayWritesPerSecond, gatewayWriteBurst),
		gatewayByService: map[snapshot.Key]snapshot.Key{}, changedInCluster: map[workItem]struct{}{}, histories: map[workItem]statusHistory{},
		writtenServices: map[snapshot.Key]*gatewayService{},
	}
	for _, kind := range snapshot.Kinds() {
		g.kinds[kind.Name] = kind
	}
	return g
}

// StatusChanged tells the Writer that an object's status has changed in the cluster, and may need correcting. It does not block.
func (w *Writer) StatusChanged(kind string, key snapshot.Key) {
	if w.leader.leads() {
		g := w.gateways
		g.lock.Lock()
		g.changedInCluster[workItem{kind, key}] = struct{}{}
		g.lock.Unlock()
		g.wakeDispatcher()
	}
}

func (g *gatewayWriter) wakeDispatcher() { wakeup.Send(g.changed) }

func (g *gatewayWriter) requestFullResync() {
	g.resyncAll.Store(true)
	g.wakeDispatcher()
}

func (g *gatewayWriter) dispatch(ctx context.Context) {
	var workers sync.WaitGroup
	defer workers.Wait()
	startQueue := func() workQueue {
		queue := workqueue.NewTypedRateLimitingQueue(
			workqueue.NewTypedItemExponentialFailureRateLimiter[workItem](firstRetry, longestGatewayRetry))
		for range concurrentWrites {
			workers.Go(func() { g.runWorker(ctx, queue) })
		}
		return queue
	}
	g.parentQueue, g.otherQueue = startQueue(), startQueue()
	defer g.parentQueue.ShutDown()
	defer g.otherQueue.ShutDown()
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.changed:
		}
		if g.leader.leads() {
			g.dispatchLatest()
		}
	}
}

func (g *gatewayWriter) dispatchLatest() {
	next := g.latest.Load()
	if next.Gateways == nil {
		return
	}
	empty := &Desired{Snapshot: &snapshot.Snapshot{}, Gateways: &gatewayapi.Statuses{}}
	old := g.dispatched.Swap(next)
	g.lock.Lock()
	defer g.lock.Unlock()
	ownershipMayChange := false
	if old != nil {
		g.enqueueDifferences(old, next)
		// While GatewayClasses, Gateways or ListenerSets cannot be read, an object may wrongly seem to belong to another controller.
		readabilityChanged := parentKindsUnreadable(old.Snapshot) != parentKindsUnreadable(next.Snapshot)
		ownershipMayChange = readabilityChanged || !slices.Equal(old.Gateways.Controllers, next.Gateways.Controllers)
	}
	resyncRequested := g.resyncAll.Swap(false)
	if resyncRequested || old == nil || ownershipMayChange {
		g.enqueueDifferences(empty, next)
	}
	for item := range g.changedInCluster {
		g.enqueue(item)
	}
	g.changedInCluster = map[workItem]struct{}{}
}

func (g *gatewayWriter) enqueue(item workItem) {
	if item.isParentKind() {
		g.parentQueue.Add(item)
	} else {
		g.otherQueue.Add(item)
	}
}

// The caller must hold g.lock.
func (g *gatewayWriter) enqueueDifferences(old, next *Desired) {
	for _, kind := range g.kinds {
		if kind.HasHeadgateConditions() {
			kind.EachChange(old.Snapshot, next.Snapshot, func(key snapshot.Key, _, _ snapshot.Object) { g.enqueue(workItem{kind.Name, key}) })
		}
	}
	oldStatuses := old.Gateways
	newStatuses := next.Gateways
	enqueueStatusChanges(g, gatewayapi.KindGatewayClass, oldStatuses.Classes, newStatuses.Classes)
	enqueueStatusChanges(g, gatewayapi.KindGateway, oldStatuses.Gateways, newStatuses.Gateways)
	enqueueStatusChanges(g, gatewayapi.KindListenerSet, oldStatuses.ListenerSets, newStatuses.ListenerSets)
	enqueueStatusChanges(g, gatewayapi.KindBackendTLSPolicy, oldStatuses.Policies, newStatuses.Policies)
	for _, kind := range gatewayapi.RouteKinds() {
		enqueueStatusChanges(g, kind, oldStatuses.Routes[kind], newStatuses.Routes[kind])
	}
	snapshot.EachChange(old.Policies, next.Policies, keyOfPolicy, func(key snapshot.Key, _, _ *edgepolicy.Status) {
		g.enqueue(workItem{snapshot.KindEdgePolicy, key})
	})
	g.enqueueServiceChanges(old.Snapshot, next.Snapshot)
}

func enqueueStatusChanges[T any](g *gatewayWriter, kind string, old, next []*gatewayapi.Status[T]) {
	keyOf := func(s *gatewayapi.Status[T]) snapshot.Key { return s.Key }
	snapshot.EachChange(old, next, keyOf, func(key snapshot.Key, oldStatus, newStatus *gatewayapi.Status[T]) {
		g.enqueue(workItem{kind, key})
		// If the listeners of a Gateway or ListenerSet change, so do the ports of the Gateway's Service. A ListenerSet may have moved to another
		// Gateway, so look at both the old and the new status.
		for _, s := range []*gatewayapi.Status[T]{oldStatus, newStatus} {
			// s.Gateway comes from the embedded pointer s.Parent, which is nil for all other kinds.
			isGatewayOrListenerSet := s != nil && s.Parent != nil
			if isGatewayOrListenerSet && s.Gateway != nil {
				g.enqueue(workItem{kindGatewayService, s.Gateway.Key})
			}
		}
	})
}

func (g *gatewayWriter) runWorker(ctx context.Context, queue workQueue) {
	for {
		item, closed := queue.Get()
		if closed {
			return
		}
		requeueAfter, err := g.syncItem(ctx, item)
		if err != nil && ctx.Err() == nil {
			g.logFailure(item, err, queue.NumRequeues(item))
			queue.AddRateLimited(item)
		} else {
			queue.Forget(item)
			if requeueAfter > 0 {
				queue.AddAfter(item, requeueAfter)
			}
		}
		queue.Done(item)
	}
}

// If requeueAfter is not zero, the item must be synced again after that time, even without a change.
func (g *gatewayWriter) syncItem(ctx context.Context, item workItem) (requeueAfter time.Duration, err error) {
	if !g.leader.leads() || ctx.Err() != nil {
		return 0, ctx.Err()
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if item.kind == kindGatewayService {
		return 0, g.syncService(ctx, g.dispatched.Load(), item.key)
	}
	return g.syncStatus(ctx, g.dispatched.Load(), item)
}

func (g *gatewayWriter) logFailure(item workItem, err error, previousFailures int) {
	if apierrors.IsConflict(err) {
		return // the watch will soon deliver the newer version
	}
	if apierrors.IsForbidden(err) {
		if advice := g.forbiddenAdviceFor(item.kind); g.loggedWarnings.firstTime(advice) {
			g.log.Warn("the API server refuses a write", "advice", advice, "err", err)
		}
		return
	}
	if previousFailures == 2 {
		g.log.Warn("a write to the cluster failed: retrying", "what", item.kind+" "+item.key.String(), "err", err)
	}
}

func (g *gatewayWriter) forbiddenAdviceFor(kind string) string {
	switch kind {
	case kindGatewayService:
		return servicesForbiddenAdvice
	case snapshot.KindEdgePolicy:
		return "may not patch edgepolicies/status: run headgate bootstrap"
	}
	return "may not patch " + g.kinds[kind].Resource + "/status: run headgate bootstrap"
}

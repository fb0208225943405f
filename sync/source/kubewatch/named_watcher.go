package kubewatch

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/tools/cache"

	"headgate/gateway/fairshare"
	"headgate/gateway/snapshot"
)

const (
	// maxNamedWatches limits the watches of each kind, because anyone who can write an Ingress can cause one.
	maxNamedWatches = 600
	// watchByNameTimeout is how long a new session waits for the named objects of a kind.
	watchByNameTimeout = 5 * time.Second
)

// namedKind has what differs between the kinds that are watched by name.
// Its functions run under the watcher's lock, except for transform and onWatchError.
type namedKind struct {
	resource  string
	example   runtime.Object
	tableKind string
	transform cache.TransformFunc
	selector  func(snapshot.Key) fields.Selector
	// pinned objects are always watched, and exempt from maxNamedWatches.
	pinned []snapshot.Key
	// needWatches returns the wanted objects that need a watch within the limit. isFinal is false while that may still change by itself.
	needWatches func(wanted []snapshot.Key) (keys []snapshot.Key, isFinal bool)
	// overLimitPlaceholder stands in for an object that gets no watch.
	overLimitPlaceholder func(snapshot.Key) *cachedObject
	onLimitExceeded      func(excess int)
	// markRequests tells the health monitor which failures of a watch to tolerate.
	markRequests func(context.Context, snapshot.Key) context.Context
	onWatchError cache.WatchErrorHandlerWithContext
	// onRefusal handles a first read that the API server has refused, which counts as a result. The watch keeps retrying.
	onRefusal func(key snapshot.Key, status int)
	// keepsPrevious reports whether a new session should take an object from the previous one, given the state of its own watch.
	keepsPrevious func(*namedWatch) bool
}

// namedWatcher runs one informer for each wanted object of a kind that is not listed as a whole.
type namedWatcher struct {
	session *session
	kind    namedKind
	running sync.WaitGroup

	mu sync.Mutex // guards the fields below, and the kind's objects in the tables
	// runCtx is nil until the session's initial lists are complete, and again after the session ends.
	runCtx    context.Context //nolint:containedctx // watches that start later need the session's context
	wanted    []snapshot.Key
	watches   map[snapshot.Key]*namedWatch
	overLimit []snapshot.Key
}

type namedWatch struct {
	cancel  context.CancelFunc
	synced  cache.DoneChecker // done once the object has been read or found missing
	settled chan struct{}     // closed once the tables have a first result
}

func (w *namedWatch) isSettled() bool {
	select {
	case <-w.settled:
		return true
	default:
		return false
	}
}

func newNamedWatcher(s *session, kind namedKind) *namedWatcher {
	return &namedWatcher{session: s, kind: kind, watches: map[snapshot.Key]*namedWatch{}}
}

// wantInAllSessions includes a candidate, so that it has the objects when it takes over. Only the current session decides the result.
func (s *Source) wantInAllSessions(keys []snapshot.Key, watcherOf func(*session) *namedWatcher) (allSettled bool) {
	current := s.current.Load()
	for _, sess := range s.sessions() {
		if settled := watcherOf(sess).setWanted(keys); sess == current {
			allSettled = settled
		}
	}
	return allSettled
}

// startWatches waits up to watchByNameTimeout for the first results.
func (n *namedWatcher) startWatches(ctx context.Context) (allSettled bool) {
	n.mu.Lock()
	n.runCtx = ctx
	pending, _ := n.reconcileWatches() //nolint:contextcheck // the method uses the stored context
	n.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, watchByNameTimeout)
	defer cancel()
	return awaitAll(ctx, pending)
}

// stop waits for the watches to end. Their context must already be canceled.
func (n *namedWatcher) stop() {
	n.mu.Lock()
	n.runCtx = nil
	n.mu.Unlock()
	n.running.Wait()
}

func (n *namedWatcher) setWanted(keys []snapshot.Key) (allSettled bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.wanted = keys
	pending, isFinal := n.reconcileWatches()
	return isFinal && len(pending) == 0
}

func (n *namedWatcher) wantedKeys() []snapshot.Key {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.wanted
}

// unanswered returns the objects whose first read has no result yet.
func (n *namedWatcher) unanswered() (keys []snapshot.Key) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.reconcileWatches() // A permission may have been confirmed a moment ago.
	for key, w := range n.watches {
		if !w.isSettled() {
			keys = append(keys, key)
		}
	}
	return keys
}

// inherit copies the objects that this session has not read yet from the previous one, so that they do not look deleted.
func (n *namedWatcher) inherit(previous *tables) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for key, w := range n.watches {
		id := objectID{n.kind.tableKind, key}
		if o := previous.find(id); o != nil && n.kind.keepsPrevious(w) {
			n.session.tables.put(&cachedObject{id: id, value: o})
		}
	}
}

// refresh must follow a change in the result of needWatches, such as a revoked permission.
func (n *namedWatcher) refresh() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.reconcileWatches()
}

// reconcileWatches returns a channel for each watch that has not settled. The caller holds n.mu.
func (n *namedWatcher) reconcileWatches() (pending []<-chan struct{}, isFinal bool) {
	if n.runCtx == nil {
		return nil, false
	}
	keys, isFinal := n.kind.needWatches(n.wanted)
	watched, overLimit := shareWatches(keys)
	for _, key := range n.kind.pinned {
		watched[key] = struct{}{}
	}
	for key, w := range n.watches {
		if _, stays := watched[key]; !stays {
			w.cancel()
			delete(n.watches, key)
			n.session.tables.remove(objectID{n.kind.tableKind, key})
			n.session.objectCache.forget(objectID{n.kind.tableKind, key})
		}
	}
	// A placeholder may have the ID of its object, so it must be stored after the removals.
	n.setOverLimit(overLimit)
	for key := range watched {
		if n.watches[key] == nil {
			n.watches[key] = n.startWatch(key)
		}
		if w := n.watches[key]; !w.isSettled() {
			pending = append(pending, w.settled)
		}
	}
	return pending, isFinal
}

// shareWatches gives each namespace a fair share of maxNamedWatches watches.
func shareWatches(keys []snapshot.Key) (watched map[snapshot.Key]struct{}, overLimit []snapshot.Key) {
	wantedByNamespace := make(map[string]int64)
	for _, key := range keys {
		wantedByNamespace[key.Namespace]++
	}
	demands := slices.Collect(maps.Values(wantedByNamespace))
	maxPerNamespace := fairshare.ShareLimit(demands, maxNamedWatches)
	watched = make(map[snapshot.Key]struct{})
	watchedByNamespace := make(map[string]int64)
	for _, key := range keys {
		if watchedByNamespace[key.Namespace] == maxPerNamespace {
			overLimit = append(overLimit, key)
			continue
		}
		watchedByNamespace[key.Namespace]++
		watched[key] = struct{}{}
	}
	return watched, overLimit
}

func (n *namedWatcher) setOverLimit(overLimit []snapshot.Key) {
	if slices.Equal(overLimit, n.overLimit) {
		return
	}
	if len(n.overLimit) == 0 && n.kind.onLimitExceeded != nil {
		n.kind.onLimitExceeded(len(overLimit))
	}
	for _, key := range n.overLimit {
		n.session.tables.remove(n.kind.overLimitPlaceholder(key).id)
	}
	for _, key := range overLimit {
		n.session.tables.put(n.kind.overLimitPlaceholder(key))
	}
	n.overLimit = overLimit
	n.session.changed()
}

func (n *namedWatcher) startWatch(key snapshot.Key) *namedWatch {
	ctx, cancel := context.WithCancel(n.kind.markRequests(n.runCtx, key))
	w := &namedWatch{cancel: cancel, settled: make(chan struct{})}
	settle := sync.OnceFunc(func() { close(w.settled) })
	listWatch := cache.NewListWatchFromClient(n.session.client.CoreV1().RESTClient(), n.kind.resource, key.Namespace, n.kind.selector(key))
	informer := n.session.newBareInformer(n.kind.resource+" "+key.String(), listWatch, n.kind.example)
	publish := func(change func()) {
		n.mu.Lock()
		defer n.mu.Unlock()
		if ctx.Err() == nil { // A canceled informer may still deliver events.
			change()
			settle()
			n.session.changed()
		}
	}
	publishStore := func() { publish(func() { n.copyFromStore(key, informer.GetStore()) }) }
	onWatchError := func(ctx context.Context, r *cache.Reflector, err error) {
		n.kind.onWatchError(ctx, r, err)
		if status := statusOf(err); isRefusal(status) && !w.isSettled() && !n.session.serverIsStarting(ctx) {
			publish(func() { n.kind.onRefusal(key, status) })
		}
	}
	registration, err := informer.AddEventHandler(n.handlerFor(publishStore))
	// These three calls fail only on an informer that was started.
	if err := errors.Join(err, informer.SetTransform(n.kind.transform), informer.SetWatchErrorHandlerWithContext(onWatchError)); err != nil {
		panic(fmt.Sprintf("kubewatch: a new informer on %s %s: %v", n.kind.resource, key, err))
	}
	w.synced = registration.HasSyncedChecker()
	n.running.Go(func() { informer.RunWithContext(ctx) })
	n.running.Go(func() {
		if await(ctx, w.synced.Done()) {
			publishStore() // A missing object causes no event.
		}
	})
	return w
}

// statusOf returns the HTTP status with which the API server has answered, or 0.
func statusOf(err error) int {
	if answer, ok := errors.AsType[*apierrors.StatusError](err); ok {
		return int(answer.Status().Code)
	}
	return 0
}

// serverIsStarting reports whether the API server says that it is not ready. It denies everything until it has loaded the RBAC roles.
func (s *session) serverIsStarting(ctx context.Context) bool {
	return statusOf(checkReadyPatiently(ctx, s.client.Discovery().RESTClient())) >= http.StatusInternalServerError
}

func (n *namedWatcher) handlerFor(changed func()) cache.ResourceEventHandler {
	return cache.ResourceEventHandlerFuncs{
		AddFunc: func(any) { changed() },
		UpdateFunc: func(before, after any) {
			if o, ok := after.(*cachedObject); ok && !o.sameAs(before) {
				changed()
			}
		},
		DeleteFunc: func(last any) {
			if tombstone, ok := last.(cache.DeletedFinalStateUnknown); ok {
				last = tombstone.Obj
			}
			if o, ok := last.(*cachedObject); ok {
				n.session.objectCache.drop(o)
			}
			changed()
		},
	}
}

// copyFromStore leaves up-to-date tables alone, because every write to them causes a new snapshot.
func (n *namedWatcher) copyFromStore(key snapshot.Key, store cache.Store) {
	current := &cachedObject{id: objectID{n.kind.tableKind, key}}
	if o, exists, _ := store.GetByKey(key.String()); exists {
		current = o.(*cachedObject)
	}
	if n.session.tables.find(current.id) != current.value {
		n.session.tables.put(current)
	}
}

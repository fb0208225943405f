package kubewatch

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/tools/cache"

	"headgate/gateway/snapshot"
)

const (
	// defaultRecheck is how often a kind that cannot be read is tried again.
	defaultRecheck = 15 * time.Second
	// optionalKindTimeout is how long a new session waits for the first attempt to list each optional kind.
	optionalKindTimeout = 15 * time.Second
)

// optionalRequest is a context key for requests whose failure does not count as a fault of the connection.
type optionalRequest struct{}

func withoutFaultReporting(ctx context.Context) context.Context {
	return context.WithValue(ctx, optionalRequest{}, true)
}

// optionalKind watches a kind that RBAC may forbid, or whose CRD may not be installed. Both can change at any time.
type optionalKind struct {
	session              *session
	kind                 snapshot.Kind
	namespaces           []string
	recheckInterval      time.Duration // the pause before another attempt
	firstAttemptDone     chan struct{}
	markFirstAttemptDone func() // closes firstAttemptDone; may be called repeatedly
}

func (s *session) newOptionalKind(kind snapshot.Kind, config Config) *optionalKind {
	o := &optionalKind{
		session: s, kind: kind, namespaces: namespacesOf(kind, config), recheckInterval: config.Recheck, firstAttemptDone: make(chan struct{}),
	}
	o.markFirstAttemptDone = sync.OnceFunc(func() { close(o.firstAttemptDone) })
	return o
}

// markPending marks the kind as unread until it is listed. Without the mark, a snapshot would claim that the kind has no objects.
func (o *optionalKind) markPending() { o.session.tables.markUnread(notListedYet(o.kind)) }

// notListedYet is the mark of a kind that is still loading. There is no separate cause for that, so it uses Failed.
func notListedYet(kind snapshot.Kind) snapshot.Unread {
	return snapshot.Unread{Kind: kind.Name, Cause: snapshot.Failed, Message: "the API server has not listed the " + kind.Resource + " yet"}
}

// onDemandKinds is a group of optional kinds that are watched only after demand is called. The watches then last as long as the session.
type onDemandKinds struct {
	kinds    []*optionalKind
	demanded chan struct{}
	once     sync.Once
}

func (d *onDemandKinds) start(ctx context.Context, running *sync.WaitGroup) {
	for _, o := range d.kinds {
		running.Go(func() {
			if await(ctx, d.demanded) {
				o.run(ctx)
			}
		})
	}
}

func (d *onDemandKinds) demand() {
	d.once.Do(func() {
		for _, o := range d.kinds {
			o.markPending()
		}
		close(d.demanded)
	})
}

func (d *onDemandKinds) isDemanded() bool {
	select {
	case <-d.demanded:
		return true
	default:
		return false
	}
}

// awaitOptionals waits up to optionalKindTimeout for the optional kinds, so that the first snapshot can include them.
func (s *session) awaitOptionals(ctx context.Context, optionals []*optionalKind) {
	waitCtx, cancel := context.WithTimeout(ctx, optionalKindTimeout)
	defer cancel()
	for _, o := range optionals {
		attempted := await(waitCtx, o.firstAttemptDone)
		if !attempted && ctx.Err() == nil {
			s.log.Warn("an optional kind is not listed yet: serving without it", "resource", o.kind.Resource)
		}
	}
}

func await(ctx context.Context, done <-chan struct{}) bool {
	select {
	case <-done:
	case <-ctx.Done():
	}
	// Check again, so that done wins if both are ready.
	select {
	case <-done:
		return true
	default:
		return false
	}
}

func awaitAll(ctx context.Context, channels []<-chan struct{}) bool {
	for _, done := range channels {
		if !await(ctx, done) {
			return false
		}
	}
	return true
}

func (o *optionalKind) run(ctx context.Context) {
	ctx = withoutFaultReporting(ctx)
	overdue := time.AfterFunc(optionalKindTimeout, func() {
		marked := o.session.tables.markOverdue(o.kind)
		if marked {
			o.session.changed()
		}
	})
	defer overdue.Stop()
	for {
		cause, message := o.watchUntilFailure(ctx)
		if ctx.Err() != nil {
			return
		}
		o.reportUnreadable(cause, message)
		select {
		case <-ctx.Done():
			return
		case <-time.After(o.recheckInterval):
		}
	}
}

func (o *optionalKind) watchUntilFailure(ctx context.Context) (cause snapshot.Cause, message string) {
	version := o.versionToWatch(ctx)
	for version != "" {
		kind := o.kind
		kind.Version = version
		kind.List = o.kind.ListAt(version)
		err := o.runInformers(ctx, kind)
		// The informers have stopped, perhaps because the CRD was upgraded. In that case, go on with its new version. If the CRD was removed, the
		// new version is "", which ends the loop.
		if newVersion := o.versionToWatch(ctx); newVersion != version {
			version = newVersion
			continue
		}
		if apierrors.IsForbidden(err) {
			denied := resourceRead{verb: "watch", group: o.kind.Group, resource: o.kind.Resource}
			return snapshot.Forbidden, denied.advice()
		}
		return snapshot.Failed, err.Error()
	}
	return snapshot.NotInstalled, fmt.Sprintf("the cluster has no %s in %s", o.kind.Resource, o.kind.APIVersion())
}

func (o *optionalKind) versionToWatch(ctx context.Context) string {
	client := o.session.client
	// For another product's kind (Foreign), the cached list of API groups usually shows at once that it is not installed.
	maxCacheAge := o.recheckInterval / 2
	if o.kind.Foreign() && o.session.apiGroups.lacks(ctx, client, o.kind.Group, maxCacheAge) {
		return ""
	}
	version := ServedVersion(ctx, client, o.kind)
	if version != "" {
		return version
	}
	// The kind seems to be missing, but an API server that is still starting does not know its CRDs yet. A wrong answer does no harm if the
	// kind was absent before, or if no route depends on it.
	wasAbsentBefore := o.session.tables.unreadCause(o.kind.Name) == snapshot.NotInstalled
	if wasAbsentBefore || !o.canAffectServedRoutes() {
		return ""
	}
	// A wrong answer would remove routes or their policies, so believe only a server that is ready.
	if checkReadyPatiently(ctx, client.Discovery().RESTClient()) != nil {
		return o.kind.Version // Assume that the kind exists.
	}
	return ServedVersion(ctx, client, o.kind) // Ask again, now that the server is known to be ready.
}

// canAffectServedRoutes reports whether the kind can affect the routes that this session reads. A kind such as HTTPRoute can do so only if
// the session reads Gateway API. EdgePolicies and other products' middlewares (ForeignFilters) always can, because Ingresses use them too.
func (o *optionalKind) canAffectServedRoutes() bool {
	usableByIngresses := o.kind.Name == snapshot.KindEdgePolicy || o.kind.Feature == snapshot.ForeignFilters
	return isRouteOrPolicyKind(o.kind) && (usableByIngresses || o.session.readsGateways())
}

// isRouteOrPolicyKind reports whether objects of a kind can define routes or their policies, whether or not the session reads those routes.
func isRouteOrPolicyKind(kind snapshot.Kind) bool {
	return kind.Group == snapshot.GatewayGroup || kind.Foreign() || kind.Name == snapshot.KindEdgePolicy
}

func (o *optionalKind) reportUnreadable(cause snapshot.Cause, message string) {
	defer o.markFirstAttemptDone()
	isNew := o.session.tables.markUnread(snapshot.Unread{Kind: o.kind.Name, Cause: cause, Message: message})
	if !isNew {
		return
	}
	if cause != snapshot.NotInstalled { // A missing CRD is normal.
		o.logUnreadable(cause, message)
	}
	o.session.changed()
}

func (o *optionalKind) logUnreadable(cause snapshot.Cause, message string) {
	switch {
	case o.kind.Name == gatewayClassKind && !o.session.readsGateways(): // No warning, because the CRDs may be there for another controller.
		o.session.log.Info("Gateway API is not read; to use it, run headgate bootstrap", "why", message)
	case o.kind.Foreign() && cause == snapshot.Failed:
		o.session.log.Warn("the policies of another product cannot be read", "resource", o.kind.Resource, "err", message)
	case o.kind.Name == snapshot.KindEdgePolicy:
		o.session.log.Warn("EdgePolicies cannot be read: those that were read last stay, and objects that name another one fail closed",
			"err", message)
	case o.kind.Group == snapshot.GatewayGroup:
		o.session.log.Warn("a kind of Gateway API cannot be read: what was read last stays", "resource", o.kind.Resource, "err", message)
	default:
		o.session.log.Warn("an optional kind cannot be read: serving without it", "resource", o.kind.Resource,
			"neededFor", o.kind.RBACComment, "err", message)
	}
}

// The informers silently retry after any error for which shouldStopInformers is false.
func (o *optionalKind) shouldStopInformers(err error) bool {
	if apierrors.IsForbidden(err) || apierrors.IsNotFound(err) {
		return true
	}
	// A 500, for example from a broken conversion webhook, counts only if the kind can affect routes and has not been listed yet.
	if apierrors.IsInternalError(err) && isRouteOrPolicyKind(o.kind) {
		isStillUnread := o.session.tables.unreadCause(o.kind.Name) != ""
		return isStillUnread
	}
	return false
}

func (o *optionalKind) runInformers(ctx context.Context, kind snapshot.Kind) error {
	var listWatches []*cache.ListWatch
	for _, namespace := range o.namespaces {
		listWatch, err := o.session.listWatch(kind, namespace)
		if err != nil {
			return err
		}
		listWatches = append(listWatches, listWatch)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	onWatchError := func(_ context.Context, _ *cache.Reflector, err error) {
		o.session.log.Debug("a watch ended", "err", err)
		if o.shouldStopInformers(err) {
			cancel(err)
		}
	}
	var (
		running      sync.WaitGroup
		stores       []cache.Store
		readySignals []<-chan struct{}
	)
	for _, listWatch := range listWatches {
		// Wait for the watch as well as the list. Otherwise a role that allows only "list" would make the kind look readable for a moment.
		listWatch, watching := withFirstWatchSignal(listWatch)
		informer, listed := o.session.newInformer(kind, listWatch, onWatchError)
		stores = append(stores, informer.GetStore())
		readySignals = append(readySignals, watching, listed.Done())
		running.Go(func() { informer.RunWithContext(ctx) })
	}
	if awaitAll(ctx, readySignals) {
		o.markListed(stores)
	}
	running.Wait()
	return context.Cause(ctx)
}

// markListed drops the objects that are in none of the stores, because those were deleted while nothing watched them.
func (o *optionalKind) markListed(stores []cache.Store) {
	o.session.tables.markRead(o.kind.Name, func(key snapshot.Key) bool {
		return slices.ContainsFunc(stores, func(store cache.Store) bool {
			_, exists, _ := store.GetByKey(key.String())
			return exists
		})
	})
	if o.session.health.initialListsDone.Load() { // Do not log the initial lists of a new session.
		o.session.log.Info("an optional kind can be read now", "resource", o.kind.Resource)
	}
	o.session.changed()
	o.markFirstAttemptDone()
}

func withFirstWatchSignal(listWatch *cache.ListWatch) (*cache.ListWatch, <-chan struct{}) {
	watching := make(chan struct{})
	accepted := sync.OnceFunc(func() { close(watching) })
	return &cache.ListWatch{
		ListWithContextFunc: listWatch.ListWithContext,
		WatchFuncWithContext: func(ctx context.Context, options metav1.ListOptions) (watch.Interface, error) {
			events, err := listWatch.WatchWithContext(ctx, options)
			if err == nil {
				accepted()
			}
			return events, err
		},
	}, watching
}

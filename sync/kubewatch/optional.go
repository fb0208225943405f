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
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"

	"headgate/gateway/snapshot"
)

const (
	defaultRecheck = 15 * time.Second
	// optionalPatience is how long a session that is otherwise complete waits for an optional kind that is neither
	// listed nor refused.
	optionalPatience = 15 * time.Second
)

// optionalRequest marks the context of requests for optional kinds. Their answers say nothing about the health of the
// connection, and do not make the loss guard suspicious.
type optionalRequest struct{}

// optional follows one kind that the roles may forbid, or that may not be installed. Both can change at any time.
type optional struct {
	session  *session
	kind     snapshot.Kind
	requests []*cache.ListWatch // one for each namespace
	recheck  time.Duration
	settled  chan struct{} // closed when the kind was first listed or refused
	settle   func()
}

func (s *session) addOptional(kind snapshot.Kind, config Config) error {
	o := &optional{session: s, kind: kind, recheck: config.Recheck, settled: make(chan struct{})}
	o.settle = sync.OnceFunc(func() { close(o.settled) })
	for _, namespace := range namespacesOf(kind, config) {
		requests, err := s.listWatch(kind, namespace)
		if err != nil {
			return err
		}
		o.requests = append(o.requests, requests)
	}
	s.optionals = append(s.optionals, o)
	s.tables.markUnread(snapshot.Unread{Kind: kind.Name, Cause: snapshot.Failed, Message: "the API server has not listed the " + kind.Resource + " yet"})
	return nil
}

// awaitOptionals gives the optional kinds time to be part of the first snapshot.
func (s *session) awaitOptionals(ctx context.Context) {
	patience, cancel := context.WithTimeout(ctx, optionalPatience)
	defer cancel()
	for _, o := range s.optionals {
		if !await(patience, o.settled) && ctx.Err() == nil {
			s.log.Warn("an optional kind is not listed yet: serving without it", "resource", o.kind.Resource)
		}
	}
}

// await reports whether done is closed by the time ctx ends.
func await(ctx context.Context, done <-chan struct{}) bool {
	select {
	case <-done:
	case <-ctx.Done():
	}
	select {
	case <-done:
		return true
	default:
		return false
	}
}

func (o *optional) run(ctx context.Context) {
	ctx = context.WithValue(ctx, optionalRequest{}, true)
	for {
		cause, message := o.attempt(ctx)
		if ctx.Err() != nil {
			return
		}
		o.report(cause, message)
		select {
		case <-ctx.Done():
			return
		case <-time.After(o.recheck):
		}
	}
}

// attempt reads the kind for as long as it can, and returns why it cannot.
func (o *optional) attempt(ctx context.Context) (cause snapshot.Cause, message string) {
	absent := fmt.Sprintf("the cluster has no %s in %s", o.kind.Resource, o.kind.APIVersion())
	if !Installed(ctx, o.session.client, o.kind) {
		return snapshot.NotInstalled, absent
	}
	switch err := o.follow(ctx); {
	case !Installed(ctx, o.session.client, o.kind):
		return snapshot.NotInstalled, absent
	case apierrors.IsForbidden(err):
		return snapshot.Forbidden, read{verb: "watch", group: o.kind.Group, resource: o.kind.Resource}.advice()
	default:
		return snapshot.Failed, err.Error()
	}
}

func (o *optional) report(cause snapshot.Cause, message string) {
	defer o.settle()
	if !o.session.tables.markUnread(snapshot.Unread{Kind: o.kind.Name, Cause: cause, Message: message}) {
		return
	}
	if cause != snapshot.NotInstalled {
		o.session.log.Warn("an optional kind cannot be read: serving without it", "resource", o.kind.Resource, "neededFor", o.kind.Why, "err", message)
	}
	o.session.changed()
}

// follow runs informers until the API server answers 403 or 404, and returns that error. They retry after any other.
func (o *optional) follow(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	failed := func(_ context.Context, _ *cache.Reflector, err error) {
		o.session.log.Debug("a watch ended", "err", err)
		if apierrors.IsForbidden(err) || apierrors.IsNotFound(err) {
			cancel(err)
		}
	}
	var (
		running sync.WaitGroup
		stores  []cache.Store
		steps   []<-chan struct{}
	)
	for _, requests := range o.requests {
		// A role that allows list but not watch must not look readable for a moment at each attempt.
		requests, watching := onFirstWatch(requests)
		informer, listed := o.session.informer(o.kind, requests, failed)
		stores, steps = append(stores, informer.GetStore()), append(steps, watching, listed.Done())
		running.Go(func() { informer.RunWithContext(ctx) })
	}
	if !slices.ContainsFunc(steps, func(step <-chan struct{}) bool { return !await(ctx, step) }) {
		o.listed(stores)
	}
	running.Wait()
	return context.Cause(ctx)
}

func (o *optional) listed(stores []cache.Store) {
	o.session.tables.markRead(o.kind.Name, func(key snapshot.Key) bool {
		return slices.ContainsFunc(stores, func(store cache.Store) bool {
			_, exists, _ := store.GetByKey(key.String())
			return exists
		})
	})
	if o.session.health.settled.Load() {
		o.session.log.Info("an optional kind can be read now", "resource", o.kind.Resource)
	}
	o.session.changed()
	o.settle()
}

// onFirstWatch returns the same requests, and a channel that is closed once a watch was accepted.
func onFirstWatch(requests *cache.ListWatch) (*cache.ListWatch, <-chan struct{}) {
	watching := make(chan struct{})
	accepted := sync.OnceFunc(func() { close(watching) })
	return &cache.ListWatch{
		ListWithContextFunc: requests.ListWithContext,
		WatchFuncWithContext: func(ctx context.Context, options metav1.ListOptions) (watch.Interface, error) {
			events, err := requests.WatchWithContext(ctx, options)
			if err == nil {
				accepted()
			}
			return events, err
		},
	}, watching
}

// Installed is false only if the API server says that it does not have the kind. It asks discovery, which every user may:
// a list that no role allows is refused whether or not the resource exists.
func Installed(ctx context.Context, client kubernetes.Interface, kind snapshot.Kind) bool {
	if !kind.Custom {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, optionalPatience)
	defer cancel()
	var served metav1.APIResourceList
	if err := client.Discovery().RESTClient().Get().AbsPath("/apis", kind.Group, kind.Version).Do(ctx).Into(&served); err != nil {
		return !apierrors.IsNotFound(err)
	}
	return slices.ContainsFunc(served.APIResources, func(r metav1.APIResource) bool { return r.Name == kind.Resource })
}

package kubewatch

import (
	"context"
	"errors"
	"fmt"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"headgate/gateway/snapshot"
)

// listWatch returns the list and watch functions for a kind in one namespace, or in all namespaces for "". Built-in kinds are fetched
// as protobuf, and custom resources as JSON.
func (s *session) listWatch(kind snapshot.Kind, namespace string) (*cache.ListWatch, error) {
	version := schema.GroupVersion{Group: kind.Group, Version: kind.Version}
	applySelector := func(o *metav1.ListOptions) { o.FieldSelector = kind.FieldSelector }
	if kind.IsCustomResource {
		client, err := dynamic.NewForConfigAndClient(s.restConfig, s.httpClient)
		if err != nil {
			return nil, fmt.Errorf("building a client for %s: %w", kind.Resource, err)
		}
		resource := client.Resource(version.WithResource(kind.Resource)).Namespace(namespace)
		return &cache.ListWatch{
			ListWithContextFunc: func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
				applySelector(&o)
				return resource.List(ctx, o)
			},
			WatchFuncWithContext: func(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
				applySelector(&o)
				return resource.Watch(ctx, o)
			},
		}, nil
	}
	config := rest.CopyConfig(s.restConfig)
	config.GroupVersion = &version
	config.NegotiatedSerializer = scheme.Codecs.WithoutConversion()
	config.APIPath = "/apis"
	if kind.Group == "" {
		config.APIPath = "/api"
	}
	client, err := rest.RESTClientForConfigAndClient(config, s.httpClient)
	if err != nil {
		return nil, fmt.Errorf("building a client for %s: %w", kind.Resource, err)
	}
	return cache.NewFilteredListWatchFromClient(client, kind.Resource, namespace, applySelector), nil
}

// newInformer creates an informer that stores trimmed copies of a kind's objects in the session's tables. The caller must run it.
// listed is done when the initial list has been stored.
func (s *session) newInformer(
	kind snapshot.Kind, listWatch *cache.ListWatch, onWatchError cache.WatchErrorHandlerWithContext,
) (informer cache.SharedIndexInformer, listed cache.DoneChecker) {
	var example runtime.Object = &unstructured.Unstructured{}
	if !kind.IsCustomResource {
		example = kind.New().(runtime.Object)
	}
	informer = s.newBareInformer(kind.Resource, listWatch, example)
	changed := s.changed
	if kind.Name == gatewayClassKind {
		changed = func() {
			// A new GatewayClass may require watching the other Gateway API kinds.
			s.startNeededWatches()
			s.changed()
		}
	}
	registration, handlerErr := informer.AddEventHandler(&handler{
		kind: kind.Name, tables: s.tables, objectCache: s.objectCache, notifyChanged: changed,
	})
	transformErr := informer.SetTransform(s.objectCache.transform(kind))
	watchHandlerErr := informer.SetWatchErrorHandlerWithContext(onWatchError)
	// The three calls above fail only if the informer has already been started.
	if err := errors.Join(handlerErr, transformErr, watchHandlerErr); err != nil {
		panic(fmt.Sprintf("kubewatch: a new informer on %s: %v", kind.Resource, err))
	}
	return informer, registration.HasSyncedChecker()
}

// newBareInformer creates an informer without handlers. subject names what it reads, for reports about its watches.
func (s *session) newBareInformer(subject string, requests *cache.ListWatch, example runtime.Object) cache.SharedIndexInformer {
	listWatch := &cache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
			// A list is taken as proof that the host was current. "0" would accept a cache of any age. Any other version, if the list has
			// pages, would return exactly that old state, from which the next watch expires again.
			o.ResourceVersion = ""
			return requests.ListWithContext(ctx, o)
		},
		WatchFuncWithContext: func(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
			events, err := requests.WatchWithContext(ctx, o)
			// After these two errors, client-go's streaming list sleeps for up to a minute, and ignores its context. After any other, it
			// falls back to a plain list, whose backoff can be canceled. So hide the type of the error.
			if o.SendInitialEvents != nil && (utilnet.IsConnectionRefused(err) || apierrors.IsTooManyRequests(err)) {
				return nil, errors.New(err.Error())
			}
			return events, err
		},
	}
	informer := cache.NewSharedIndexInformerWithOptions(listWatch, example, cache.SharedIndexInformerOptions{ObjectDescription: subject})
	return followedInformer{informer, subject, &s.health.outages}
}

type followedInformer struct {
	cache.SharedIndexInformer
	subject string
	outages *watchOutages
}

func (f followedInformer) RunWithContext(ctx context.Context) {
	f.outages.follow(ctx, f.subject, f.SharedIndexInformer.RunWithContext)
}

package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/discovery/cached/memory"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/metadata/metadatainformer"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/restmapper"
	"k8s.io/client-go/util/keyutil"
	"k8s.io/controller-manager/pkg/informerfactory"
	"k8s.io/kubernetes/pkg/controller/deployment"
	"k8s.io/kubernetes/pkg/controller/endpointslice"
	"k8s.io/kubernetes/pkg/controller/garbagecollector"
	"k8s.io/kubernetes/pkg/controller/namespace"
	"k8s.io/kubernetes/pkg/controller/replicaset"
	"k8s.io/kubernetes/pkg/controller/serviceaccount"
	tokens "k8s.io/kubernetes/pkg/serviceaccount"
)

const (
	workers              = 5
	maxEndpointsPerSlice = 100              // kube-controller-manager's default, so that large Services have several slices
	discoveryPeriod      = 10 * time.Second // how often the garbage collector looks for new kinds of resources
)

// controllers replaces kube-controller-manager in the test cluster. It runs a selection of the unmodified Kubernetes controllers,
// which share one set of informers.
type controllers struct {
	client            kubernetes.Interface
	typedInformers    informers.SharedInformerFactory
	metadataInformers metadatainformer.SharedInformerFactory
	started           chan struct{} // closed when informers run; the garbage collector waits for it
	loops             []func(context.Context)
}

func newControllers(ctx context.Context, cfg *rest.Config, keys pki) (*controllers, error) {
	client, err := kubernetes.NewForConfig(cfg)
	if err != nil {
		return nil, err
	}
	metadataClient, err := metadata.NewForConfig(cfg)
	if err != nil {
		return nil, err
	}
	c := &controllers{
		client:            client,
		typedInformers:    informers.NewSharedInformerFactory(client, 0), // 0 turns periodic resyncs off
		metadataInformers: metadatainformer.NewSharedInformerFactory(metadataClient, 0),
		started:           make(chan struct{}),
	}
	c.addEndpointSlice(ctx)
	c.addNamespace(ctx, metadataClient)
	for _, add := range []func() error{
		func() error { return c.addReplicaSet(ctx) },
		func() error { return c.addDeployment(ctx) },
		func() error { return c.addServiceAccounts(ctx) },
		func() error { return c.addTokens(ctx, keys) },
		func() error { return c.addGarbageCollector(ctx, metadataClient) },
	} {
		if err := add(); err != nil {
			return nil, err
		}
	}
	return c, nil
}

func (c *controllers) Run(ctx context.Context) error {
	c.typedInformers.Start(ctx.Done())
	c.metadataInformers.Start(ctx.Done())
	close(c.started)
	group, ctx := errgroup.WithContext(ctx)
	for _, loop := range c.loops {
		group.Go(func() error { loop(ctx); return nil })
	}
	err := group.Wait()
	c.typedInformers.Shutdown()
	c.metadataInformers.Shutdown()
	return err
}

// WaitUsable waits until pods can be created in the default namespace. The API server rejects them until a controller has created the
// namespace's default ServiceAccount.
func (c *controllers) WaitUsable(ctx context.Context) error {
	err := wait.PollUntilContextTimeout(ctx, 20*time.Millisecond, startTimeout, true, func(ctx context.Context) (bool, error) {
		_, err := c.client.CoreV1().ServiceAccounts(metav1.NamespaceDefault).Get(ctx, "default", metav1.GetOptions{})
		return err == nil, nil
	})
	if err != nil {
		return fmt.Errorf("wait for the default ServiceAccount: %w", err)
	}
	return nil
}

func (c *controllers) addLoop(loop func(context.Context)) { c.loops = append(c.loops, loop) }

func (c *controllers) addEndpointSlice(ctx context.Context) {
	core := c.typedInformers.Core().V1()
	// The last argument is the period for batching updates. With 0, each change is published at once.
	ctrl := endpointslice.NewController(ctx, core.Pods(), core.Services(), core.Nodes(),
		c.typedInformers.Discovery().V1().EndpointSlices(), maxEndpointsPerSlice, c.client, 0)
	c.addLoop(func(ctx context.Context) { ctrl.Run(ctx, workers) })
}

func (c *controllers) addReplicaSet(ctx context.Context) error {
	scheduling := c.typedInformers.Scheduling().V1beta1()
	ctrl, err := replicaset.NewReplicaSetController(ctx, c.typedInformers.Apps().V1().ReplicaSets(), c.typedInformers.Core().V1().Pods(),
		scheduling.Workloads(), scheduling.PodGroups(), c.client, replicaset.BurstReplicas)
	if err != nil {
		return err
	}
	c.addLoop(func(ctx context.Context) { ctrl.Run(ctx, workers) })
	return nil
}

func (c *controllers) addDeployment(ctx context.Context) error {
	ctrl, err := deployment.NewDeploymentController(ctx, c.typedInformers.Apps().V1().Deployments(),
		c.typedInformers.Apps().V1().ReplicaSets(), c.typedInformers.Core().V1().Pods(), c.typedInformers.Scheduling().V1beta1().Workloads(),
		c.client)
	if err != nil {
		return err
	}
	c.addLoop(func(ctx context.Context) { ctrl.Run(ctx, workers) })
	return nil
}

func (c *controllers) addNamespace(ctx context.Context, metadataClient metadata.Interface) {
	// The five minutes are the controller's resync period.
	ctrl := namespace.NewNamespaceController(ctx, c.client, metadataClient, c.client.Discovery().ServerPreferredNamespacedResources,
		c.typedInformers.Core().V1().Namespaces(), 5*time.Minute, corev1.FinalizerKubernetes)
	c.addLoop(func(ctx context.Context) { ctrl.Run(ctx, workers) })
}

func (c *controllers) addServiceAccounts(ctx context.Context) error {
	core := c.typedInformers.Core().V1()
	ctrl, err := serviceaccount.NewServiceAccountsController(ctx, core.ServiceAccounts(),
		core.Namespaces(), c.client, serviceaccount.DefaultServiceAccountsControllerOptions())
	if err != nil {
		return err
	}
	c.addLoop(func(ctx context.Context) { ctrl.Run(ctx, 1) })
	return nil
}

// addTokens adds the controller that fills Secrets of type kubernetes.io/service-account-token. A gateway outside the cluster may
// authenticate with such a token.
func (c *controllers) addTokens(ctx context.Context, keys pki) error {
	key, err := keyutil.PrivateKeyFromFile(keys.serviceAccountKey)
	if err != nil {
		return err
	}
	ca, err := os.ReadFile(keys.caCert)
	if err != nil {
		return err
	}
	generator, err := tokens.JWTTokenGenerator(tokens.LegacyIssuer, key)
	if err != nil {
		return err
	}
	core := c.typedInformers.Core().V1()
	ctrl, err := serviceaccount.NewTokensController(ctx, core.ServiceAccounts(), core.Secrets(), c.client,
		serviceaccount.TokensControllerOptions{TokenGenerator: generator, RootCA: ca})
	if err != nil {
		return err
	}
	c.addLoop(func(ctx context.Context) { ctrl.Run(ctx, workers) })
	return nil
}

func (c *controllers) addGarbageCollector(ctx context.Context, metadataClient metadata.Interface) error {
	mapper := restmapper.NewDeferredDiscoveryRESTMapper(memory.NewMemCacheClient(c.client.Discovery()))
	// The empty map means that the garbage collector ignores no kind of resource.
	ctrl, err := garbagecollector.NewGarbageCollector(ctx, c.client, metadataClient, mapper, map[schema.GroupResource]struct{}{},
		informerfactory.NewInformerFactory(c.typedInformers, c.metadataInformers), c.started)
	if err != nil {
		return err
	}
	c.addLoop(func(ctx context.Context) { ctrl.Run(ctx, workers, discoveryPeriod) })
	c.addLoop(func(ctx context.Context) { ctrl.Sync(ctx, c.client.Discovery(), discoveryPeriod) })
	return nil
}

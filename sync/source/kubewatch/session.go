package kubewatch

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	utilnet "k8s.io/apimachinery/pkg/util/net"
	"k8s.io/client-go/kubernetes"
	authorizationclient "k8s.io/client-go/kubernetes/typed/authorization/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"

	"headgate/gateway/snapshot"
)

// slowSync is how long the initial lists may take before a warning is logged.
const slowSync = 10 * time.Second

// session is one connection to a Kubernetes API server: the clients, the informers, and the objects that they have read.
//
// A session watches Kubernetes kinds in four ways:
//   - Required kinds, such as Services, must be listed before the session counts as synced.
//   - Optional kinds may be forbidden by RBAC, or not installed. The session waits only a limited time for them.
//   - On-demand kinds are optional kinds that are watched only once they are needed.
//   - ConfigMaps, and Secrets other than TLS Secrets, are watched one by one, once something refers to them by name.
type session struct {
	kubeconfig     loadedKubeconfig
	failoverServer netip.AddrPort // the API server, if it is not the one in the kubeconfig
	credential     atomic.Pointer[Credential]
	clusterUID     atomic.Pointer[string] // the UID that identifies the cluster; see Reading.Cluster
	trackServers   func(context.Context)  // keeps the API servers and their CAs up to date

	kubeconfigServerDown atomic.Bool // probed only after a failover

	kubeconfigURL string // the server URL in the kubeconfig, which identifies the cluster
	log           *slog.Logger
	restConfig    *rest.Config
	objectCache   *objectCache // the converted objects; shared with other sessions
	client        kubernetes.Interface
	httpClient    *http.Client
	tables        *tables
	health        *healthMonitor
	serverIPs     *serverAddresses
	namedSecrets  *namedSecrets

	configMaps *sessionConfigMaps

	accessReviews authorizationclient.SelfSubjectAccessReviewsGetter

	recheckInterval          time.Duration  // how often a forbidden or missing optional kind is tried again
	writePermissions         []Permission   // the write permissions that the daemon needs; they are checked periodically
	configuredSecrets        []snapshot.Key // Secrets to read even outside the watched namespaces, such as the default certificate
	previousSecretNamespaces []snapshot.Key // the namespaces in which the previous session had Secrets

	changed      func()
	lease        snapshot.Key // the Lease in whose annotations the headgate hosts share state
	leaseIsKnown atomic.Bool  // the API server has answered for the Lease, in this session or in the previous one

	gatewayKinds       onDemandKinds
	foreignFilterKinds onDemandKinds

	apiGroups apiGroups

	optionals         []*optionalKind // the optional kinds that are watched from the start
	requiredInformers []requiredInformer
	renewalRequests   chan renewalReason // capacity 1; asks the Source to replace this session
	synced            chan struct{}      // closed when all initial lists are stored in the tables
	inUse             chan struct{}      // closed when snapshots begin to come from this session
	began             time.Time          // when the session was created; none of its reads is older
	cancel            context.CancelFunc
	lastFailure       atomic.Pointer[error]
	running           sync.WaitGroup
	stopping          atomic.Bool
}

type requiredInformer struct {
	name        string
	run         func(context.Context)
	initialList cache.DoneChecker // done when the initial list is stored
	// seenVersion returns the newest resourceVersion that the informer has seen. serverVersion fetches the API server's current one.
	// If the server's version is the older one, etcd was restored from a backup.
	seenVersion   func() string
	serverVersion func(context.Context) (string, error)
	permission    Permission
	secrets       *secretListAccess // tracks whether RBAC forbids the list; nil unless the kind is Secret
}

// No request is sent until start is called. server is the API server to connect to, or the zero value for the one in the kubeconfig.
func newSession(
	config Config, kubeconfig loadedKubeconfig, server netip.AddrPort, objects *objectCache, log *slog.Logger, callbacks *callbacks,
) (*session, error) {
	restConfig := configForServer(kubeconfig.config, server)
	s := &session{
		kubeconfig:     kubeconfig,
		failoverServer: server,

		kubeconfigURL:   kubeconfig.config.Host,
		log:             log.With("apiServer", restConfig.Host),
		tables:          newTables(),
		synced:          make(chan struct{}),
		inUse:           make(chan struct{}),
		renewalRequests: make(chan renewalReason, 1),
		cancel:          func() {},
		began:           time.Now(),

		gatewayKinds:       onDemandKinds{demanded: make(chan struct{})},
		foreignFilterKinds: onDemandKinds{demanded: make(chan struct{})},

		restConfig:        restConfig,
		objectCache:       objects,
		changed:           callbacks.changed,
		lease:             config.Lease,
		recheckInterval:   config.Recheck,
		writePermissions:  config.Writes,
		configuredSecrets: config.Secrets,
	}
	s.tables.appliedObjects.Kubeconfig = kubeconfig.path
	s.health = newHealthMonitor(s.log, kubeconfig.path)
	s.health.onRecovery = s.detectRewind
	s.health.recordFault = func(reason string) {
		if !s.stopping.Load() {
			callbacks.recordFault(reason)
		}
	}
	s.credential.Store(new(credentialOf(restConfig)))
	s.serverIPs = newServerAddresses(s.kubeconfigURL, s.changed)
	if err := s.createClients(config.Kubeconfig); err != nil {
		return nil, err
	}
	s.configMaps = newSessionConfigMaps(s, config.ConfigMaps)
	s.namedSecrets = newNamedSecrets(s, config)
	if err := s.addInformers(config); err != nil {
		return nil, err
	}
	return s, nil
}

func (s *session) createClients(kubeconfigPath string) (err error) {
	s.restConfig.Dial = s.serverIPs.dial
	s.restConfig.Wrap(s.health.wrap)
	if s.httpClient, err = newHTTPClient(s.restConfig); err != nil {
		return fmt.Errorf("building an HTTP client from the kubeconfig %s: %w", kubeconfigPath, err)
	}
	if s.client, err = kubernetes.NewForConfigAndClient(s.restConfig, s.httpClient); err != nil {
		return fmt.Errorf("building a client from the kubeconfig %s: %w", kubeconfigPath, err)
	}
	unlimited := rest.CopyConfig(s.restConfig)
	unlimited.QPS = -1 // Access reviews must not queue behind status updates in the rate limiter. Their callers limit them.
	if s.accessReviews, err = authorizationclient.NewForConfigAndClient(unlimited, s.httpClient); err != nil {
		return fmt.Errorf("building a client from the kubeconfig %s: %w", kubeconfigPath, err)
	}
	return nil
}

func (s *session) addInformers(config Config) error {
	var errs []error
	for _, kind := range snapshot.KindsFor(config.Features) {
		if kind.WatchedByName { // Objects of such a kind are watched individually, once something references them.
			continue
		}
		if kind.Optional() {
			o := s.newOptionalKind(kind, config)
			o.markPending() // Until it is listed, snapshots must not claim that the kind has no objects.
			s.optionals = append(s.optionals, o)
			continue
		}
		if config.EndpointsOnly && kind.Name != "Service" && kind.Name != "EndpointSlice" {
			continue
		}
		for _, namespace := range namespacesOf(kind, config) {
			errs = append(errs, s.addRequiredInformer(kind, snapshot.Key{Namespace: namespace}))
		}
	}
	s.addGatewayKinds(config)
	s.addFilterKinds(config)
	for _, key := range secretsOutsideNamespaces(config) {
		errs = append(errs, s.addRequiredInformer(secretKindFor(key), key))
	}
	return errors.Join(errs...)
}

func secretKindFor(scope snapshot.Key) snapshot.Kind {
	kind, _ := snapshot.KindNamed(secretKind)
	if scope.Name != "" {
		kind.FieldSelector = fields.OneTermEqualSelector("metadata.name", scope.Name).String()
	}
	return kind
}

// An empty namespace or name in scope means all of them.
func (s *session) addRequiredInformer(kind snapshot.Kind, scope snapshot.Key) error {
	listWatch, err := s.listWatch(kind, scope.Namespace)
	if err != nil {
		return err
	}
	var secrets *secretListAccess
	if kind.Name == secretKind {
		secrets = newSecretListAccess(scope)
	}
	informer, listed := s.newInformer(kind, listWatch, func(ctx context.Context, r *cache.Reflector, err error) {
		s.watchFailed(ctx, r, err)
		secrets.noteFailure(err)
	})
	name := strings.TrimRight(kind.Name+" "+scope.String(), " /") // such as "Service", "Service shop" or "Secret shop/tls"
	s.requiredInformers = append(s.requiredInformers, requiredInformer{
		name: name, run: informer.RunWithContext, initialList: listed,
		seenVersion: informer.LastSyncResourceVersion, serverVersion: newVersionProbe(listWatch),
		permission: watchPermission(kind, scope), secrets: secrets,
	})
	return nil
}

func namespacesOf(kind snapshot.Kind, config Config) []string {
	if !kind.Namespaced || len(config.Namespaces) == 0 {
		return []string{metav1.NamespaceAll}
	}
	return config.Namespaces
}

func secretsOutsideNamespaces(config Config) []snapshot.Key {
	if len(config.Namespaces) == 0 {
		return nil
	}
	var others []snapshot.Key
	for _, key := range config.Secrets {
		if !slices.Contains(config.Namespaces, key.Namespace) && !slices.Contains(others, key) {
			others = append(others, key)
		}
	}
	return others
}

// watchFailed logs only at debug level, because the health monitor reports the same failure.
func (s *session) watchFailed(_ context.Context, _ *cache.Reflector, err error) {
	s.lastFailure.Store(&err)
	s.log.Debug("a watch ended", "err", err)
}

func (s *session) start(ctx context.Context) {
	ctx, s.cancel = context.WithCancel(ctx)
	for _, informer := range s.requiredInformers {
		s.running.Go(func() { s.runRequiredInformer(ctx, informer) })
	}
	for _, o := range s.optionals {
		s.running.Go(func() { o.run(ctx) })
	}
	s.gatewayKinds.start(ctx, &s.running)
	s.foreignFilterKinds.start(ctx, &s.running)
	s.running.Go(func() { s.awaitSync(ctx) })
	s.running.Go(func() { s.health.run(ctx, s.client.Discovery().RESTClient()) })
	s.running.Go(func() { s.serverIPs.run(ctx) })
	s.running.Go(func() { s.trackServers(ctx) })
}

func (s *session) stop() {
	s.stopping.Store(true) // Requests that fail from now on are not connection faults.
	s.cancel()
	s.namedSecrets.stop()
	s.configMaps.stop()
	s.running.Wait()
	utilnet.CloseIdleConnectionsFor(s.httpClient.Transport)
}

func (s *session) awaitSync(ctx context.Context) {
	if !s.awaitRequiredKinds(ctx) {
		return
	}
	identified := make(chan struct{})
	markIdentified := sync.OnceFunc(func() { close(identified) })
	s.running.Go(func() { s.followIdentity(ctx, markIdentified) })
	s.awaitOptionals(ctx, s.optionals)
	// Start the on-demand kinds that are needed, and wait for them too. Usually, the arrival of headgate's GatewayClass has already started
	// the Gateway API kinds. But there is no such class if headgate only serves the Gateways of another controller.
	s.startNeededWatches()
	if s.readsGateways() {
		s.awaitOptionals(ctx, s.gatewayKinds.kinds)
	}
	if s.foreignFilterKinds.isDemanded() {
		s.awaitOptionals(ctx, s.foreignFilterKinds.kinds)
	}
	grants := s.startGrants(ctx)
	s.namedSecrets.start(ctx, grants)
	s.configMaps.start(ctx)
	leaseRead := make(chan struct{})
	s.running.Go(func() { s.followLease(ctx, s.lease, func() { close(leaseRead) }) })
	select {
	case <-leaseRead:
	case <-ctx.Done():
		return
	}
	if !await(ctx, identified) {
		return
	}
	s.health.initialListsDone.Store(true)
	close(s.synced)
	s.running.Go(func() { s.reviewPermissions(ctx) })
}

// A list of Secrets may instead be given up, if RBAC forbids it.
func (s *session) awaitRequiredKinds(ctx context.Context) bool {
	slow := time.NewTimer(slowSync)
	defer slow.Stop()
	for _, informer := range s.requiredInformers {
		for !informer.settled() {
			select {
			case <-ctx.Done():
				return false
			case <-informer.initialList.Done():
			case <-informer.secrets.refusals():
				s.confirmRefusal(ctx, informer.secrets)
			case <-slow.C:
				s.warnOfSlowSync()
			}
		}
	}
	return true
}

func (s *session) warnOfSlowSync() {
	var lastErr error
	if stored := s.lastFailure.Load(); stored != nil {
		lastErr = *stored
	}
	s.log.Warn("the cluster is not read completely yet", slog.Any("waitingFor", s.unsynced()), slog.Any("err", lastErr))
}

func (s *session) unsynced() []string {
	var names []string
	for _, informer := range s.requiredInformers {
		if !informer.settled() {
			names = append(names, informer.name)
		}
	}
	return names
}

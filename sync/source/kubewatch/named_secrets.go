package kubewatch

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"

	"headgate/gateway/fairshare"
	"headgate/gateway/filter/all"
	"headgate/gateway/snapshot"
)

// headgate lists all Secrets of the type kubernetes.io/tls, but reads any other Secret only once an object refers to it by name.
// Each of these "named" Secrets gets an informer of its own. The informers belong to a "session", which is one Kubernetes client.

// maxNamedWatches limits the number of Secrets that are watched individually by name. Anyone who can write an Ingress can cause such a
// watch. If more Secrets are referenced, each namespace gets a fair share of the limit.
const maxNamedWatches = 600

// watchByNameTimeout is how long a new session waits for the named Secrets after everything else has been listed.
const watchByNameTimeout = 5 * time.Second

// isNeededSecretEntry reports whether an entry of a Secret must be kept in memory: certificate data, or an entry that a request filter
// reads.
func isNeededSecretEntry(key string, value []byte) bool {
	isCertificateData := slices.Contains([]string{"ca.crl", "ca.crt", "tls.crt", "tls.key"}, key)
	return isCertificateData || all.ReadsKey(key, value) // The package "all" is the registry of all request filters.
}

// Want sets the referenced Secrets that must be read even if their type is not kubernetes.io/tls, such as an Opaque Secret in the
// annotation proxy-ssl-secret. Up to maxNamedWatches of them are watched individually; within a namespace, earlier entries come first.
// Want does not block. It reports whether all Secrets have been read or found missing. If not, ask again when Source.Changed fires.
func (s *Source) Want(secrets []snapshot.Key) bool {
	s.mu.Lock()
	s.wantedSecrets = slices.Clone(secrets)
	s.mu.Unlock()
	current := s.current.Load()
	allRead := false
	for _, sess := range s.sessions() {
		// Also tell a session that is still starting, so that it has the Secrets when it replaces the current session.
		readInSession := sess.namedSecrets.setWanted(secrets)
		if sess == current {
			allRead = readInSession
		}
	}
	return allRead
}

// namedSecrets manages the individual Secret watches of a session. It stores the Secrets in
// the session's tables, from which snapshots of the cluster are made.
type namedSecrets struct {
	client           kubernetes.Interface
	log              *slog.Logger
	tables           *tables
	objects          *objectCache
	notifyChanged    func() // called when the tables change
	onWatchError     cache.WatchErrorHandlerWithContext
	metalLBNamespace string // the namespace that holds MetalLB's BGP passwords

	namespaces []string // the namespaces to which the configuration limits headgate; empty for all

	mu sync.Mutex // guards the fields below
	// runCtx is nil until the session's initial lists are complete, and again after the session ends.
	runCtx    context.Context //nolint:containedctx // watches that start later need the session's context
	wanted    []snapshot.Key
	grants    *secretGrants // knows in which namespaces RBAC allows reading Secrets; nil if it allows all
	watches   map[snapshot.Key]*namedWatch
	running   sync.WaitGroup
	overLimit []snapshot.Key // wanted, but not watched because of maxNamedWatches
}

// namedWatch is the informer for one Secret.
type namedWatch struct {
	informer cache.SharedIndexInformer
	synced   cache.DoneChecker
	cancel   context.CancelFunc
}

// start starts the watches, and waits up to watchByNameTimeout for their first results. Call it after the TLS Secrets have been
// listed, because those need no individual watch.
func (n *namedSecrets) start(ctx context.Context, grants *secretGrants) {
	n.mu.Lock()
	n.grants = grants
	n.runCtx = ctx
	n.reconcileWatches() //nolint:contextcheck // the method uses the stored context
	syncCheckers := make([]cache.DoneChecker, 0, len(n.watches))
	for _, w := range n.watches {
		syncCheckers = append(syncCheckers, w.synced)
	}
	n.mu.Unlock()
	timeout := time.NewTimer(watchByNameTimeout)
	defer timeout.Stop()
	for _, synced := range syncCheckers {
		select {
		case <-synced.Done():
		case <-timeout.C:
			n.log.Warn("some named Secrets are not read yet")
			return
		case <-ctx.Done():
			return
		}
	}
}

// stop waits for the watches to end. The context that was passed to start must already be canceled.
func (n *namedSecrets) stop() {
	n.mu.Lock()
	n.runCtx = nil
	n.mu.Unlock()
	n.running.Wait()
}

// setWanted sets the wanted Secrets, and reports whether all have been looked up.
func (n *namedSecrets) setWanted(secrets []snapshot.Key) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.wanted = secrets
	return n.reconcileWatches()
}

func (n *namedSecrets) wantedSecrets() []snapshot.Key {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.wanted
}

// refresh updates the watches after the permission to read a namespace's Secrets has been granted or revoked.
func (n *namedSecrets) refresh() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.reconcileWatches()
}

// reconcileWatches starts and stops watches to match n.wanted. It reports whether every wanted Secret has been looked up.
// The caller holds n.mu.
func (n *namedSecrets) reconcileWatches() bool {
	if n.runCtx == nil {
		return false
	}
	// Leave out the Secrets that RBAC does not allow reading. This call is safe on a nil n.grants, which allows all.
	readable, allPermissionsKnown := n.grants.setWantedSecrets(n.wanted)
	watched, overLimit := n.selectSecretsToWatch(readable)
	n.setOverLimit(overLimit)
	for key, w := range n.watches {
		if _, stays := watched[key]; !stays {
			w.cancel()
			delete(n.watches, key)
			n.tables.remove(objectID{secretByNameKind, key}) // The tables store individually watched Secrets under this kind.
		}
	}
	allSynced := true
	for key := range watched {
		w := n.watches[key]
		if w == nil {
			w = n.startWatch(key)
			n.watches[key] = w
		}
		allSynced = allSynced && cache.IsDone(w.synced)
	}
	return allPermissionsKnown && allSynced
}

// selectSecretsToWatch selects the Secrets to watch individually. It skips Secrets that the list of TLS Secrets already covers.
func (n *namedSecrets) selectSecretsToWatch(keys []snapshot.Key) (watched map[snapshot.Key]struct{}, overLimit []snapshot.Key) {
	listed := func(key snapshot.Key) bool { return n.tables.has(objectID{secretKind, key}) }
	return shareWatches(slices.DeleteFunc(slices.Clone(keys), listed))
}

// shareWatches gives each namespace a fair share of maxNamedWatches watches. For example, if three namespaces want 100, 400 and 900 of
// the 600 watches, they get 100, 250 and 250.
func shareWatches(keys []snapshot.Key) (watched map[snapshot.Key]struct{}, overLimit []snapshot.Key) {
	wantedByNamespace := make(map[string]int64)
	for _, key := range keys {
		wantedByNamespace[key.Namespace]++
	}
	// maxPerNamespace is the most that one namespace may have, so that the total stays within the limit.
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

// setOverLimit puts a placeholder with an error message into the tables for each Secret that exceeds the limit, and removes the
// previous placeholders. It logs a warning when the limit is first exceeded.
func (n *namedSecrets) setOverLimit(overLimit []snapshot.Key) {
	if slices.Equal(overLimit, n.overLimit) {
		return
	}
	if len(n.overLimit) == 0 {
		n.log.Warn("too many Secrets of type Opaque are named: some are not read; give them type kubernetes.io/tls",
			"left", len(overLimit), "most", maxNamedWatches)
	}
	for _, key := range n.overLimit {
		n.tables.remove(objectID{overLimitKind, key}) // The tables store the placeholders under this kind.
	}
	for _, key := range overLimit {
		n.tables.put(&cachedObject{id: objectID{overLimitKind, key}, fault: &snapshot.Fault{Kind: "Secret", Key: key, Message: fmt.Sprintf(
			"the Secret is not read: Ingresses name more Secrets of type Opaque than the %d that are read for all namespaces, "+
				"and namespace %s has its share; "+
				"recreate it with type kubernetes.io/tls, or name fewer", maxNamedWatches, key.Namespace)}})
	}
	n.overLimit = overLimit
	n.notifyChanged()
}

// selectorFor returns the field selector for one Secret. It normally matches only the type Opaque, so that naming a Secret cannot make
// headgate read, for example, the token of a ServiceAccount.
func (n *namedSecrets) selectorFor(key snapshot.Key) fields.Selector {
	ofType := fields.OneTermEqualSelector("type", string(corev1.SecretTypeOpaque))
	// headgate can take over MetalLB's BGP settings, whose passwords have the type kubernetes.io/basic-auth. A field selector cannot
	// say "Opaque or basic-auth", so in MetalLB's namespace it excludes tokens and TLS Secrets instead.
	if key.Namespace == n.metalLBNamespace {
		ofType = fields.AndSelectors(fields.OneTermNotEqualSelector("type", string(corev1.SecretTypeServiceAccountToken)),
			fields.OneTermNotEqualSelector("type", string(corev1.SecretTypeTLS)))
	}
	return fields.AndSelectors(fields.OneTermEqualSelector("metadata.name", key.Name), ofType)
}

// startWatch runs an informer on one Secret, until the Secret is no longer wanted or the session ends. The caller holds n.mu.
func (n *namedSecrets) startWatch(key snapshot.Key) *namedWatch {
	selector := n.selectorFor(key)
	listWatch := cache.NewListWatchFromClient(n.client.CoreV1().RESTClient(), "secrets", key.Namespace, selector)
	w := &namedWatch{informer: cache.NewSharedIndexInformerWithOptions(listWatch, &corev1.Secret{}, cache.SharedIndexInformerOptions{})}
	h := &namedHandler{
		handler: handler{kind: secretByNameKind, tables: n.tables, objectCache: n.objects, notifyChanged: n.notifyChanged}, secrets: n, watch: w,
	}
	// These three calls fail only on an informer that was started.
	registration, err := w.informer.AddEventHandler(h)
	err = errors.Join(err, w.informer.SetTransform(n.objects.transformNamed), w.informer.SetWatchErrorHandlerWithContext(n.onWatchError))
	if err != nil {
		panic(fmt.Sprintf("kubewatch: a new informer on Secret %s: %v", key, err))
	}
	w.synced = registration.HasSyncedChecker()
	ctx, cancel := context.WithCancel(n.runCtx)
	w.cancel = cancel
	if inConfiguredNamespace := len(n.namespaces) == 0 || slices.Contains(n.namespaces, key.Namespace); inConfiguredNamespace {
		// The administrator may revoke access to this namespace's Secrets on purpose. The periodic permission check then ends this watch.
		// Until then, the context key refusalExpected keeps a 403 from being reported as a missing permission.
		ctx = context.WithValue(ctx, refusalExpected{}, true)
	}
	n.running.Go(func() { w.informer.RunWithContext(ctx) })
	n.running.Go(func() {
		select {
		case <-ctx.Done():
		case <-w.synced.Done():
			n.notifyChanged() // A missing Secret causes no event, so signal here.
		}
	})
	return w
}

// namedHandler applies the events of one Secret only while its watch is current, because a stopped informer may still deliver events.
type namedHandler struct {
	handler // writes an event to the tables
	secrets *namedSecrets
	watch   *namedWatch
}

// isCurrentWatch reports whether this handler's watch is still the one for the Secret in an event. The caller holds h.secrets.mu.
func (h *namedHandler) isCurrentWatch(in any) bool {
	o, ok := in.(*cachedObject)
	if !ok {
		return true // This is a deletion of which only the key is known. Always apply it.
	}
	return h.secrets.watches[o.id.key] == h.watch
}

// OnAdd implements cache.ResourceEventHandler.
func (h *namedHandler) OnAdd(in any, isInInitialList bool) {
	h.secrets.mu.Lock()
	defer h.secrets.mu.Unlock()
	if h.isCurrentWatch(in) {
		h.handler.OnAdd(in, isInInitialList)
	}
}

// OnUpdate implements cache.ResourceEventHandler.
func (h *namedHandler) OnUpdate(before, in any) {
	h.secrets.mu.Lock()
	defer h.secrets.mu.Unlock()
	if h.isCurrentWatch(in) {
		h.handler.OnUpdate(before, in)
	}
}

// OnDelete implements cache.ResourceEventHandler.
func (h *namedHandler) OnDelete(in any) {
	h.secrets.mu.Lock()
	defer h.secrets.mu.Unlock()
	object := in
	if unknown, ok := in.(cache.DeletedFinalStateUnknown); ok {
		object = unknown.Obj
	}
	if h.isCurrentWatch(object) {
		h.handler.OnDelete(in)
	}
}

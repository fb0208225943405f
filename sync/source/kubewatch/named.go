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

// maxNamed bounds the Secrets that are read one by one: each is a watch of its own, which anybody who may write an Ingress can
// ask for. Where more are named, namespaces get fair shares.
const maxNamed = 600

// namedTimeout is how long a session that is otherwise complete waits for them.
const namedTimeout = 5 * time.Second

// keeps selects what is kept of a Secret that is read by name: certificates, and what filters read.
func keeps(key string, value []byte) bool {
	return slices.Contains([]string{"ca.crl", "ca.crt", "tls.crt", "tls.key"}, key) || all.ReadsKey(key, value)
}

// Want sets the Secrets to read besides those of type kubernetes.io/tls, such as generic ones for proxy-ssl-secret. Those of type Opaque are
// watched one by one, up to maxNamed, of which each namespace gets a fair share in the order of the list. It reports whether each has been read or
// found missing; Changed signals when that becomes true.
func (s *Source) Want(secrets []snapshot.Key) bool {
	s.mu.Lock()
	s.wanted = slices.Clone(secrets)
	s.mu.Unlock()
	current := s.current.Load()
	known := false
	for _, one := range s.sessions() {
		// A candidate session reads them before it takes over.
		if done := one.named.want(secrets); one == current {
			known = done
		}
	}
	return known
}

// named are the Secrets of one session that are read by their names.
type named struct {
	client  kubernetes.Interface
	log     *slog.Logger
	tables  *tables
	memo    *memo
	changed func()
	failed  cache.WatchErrorHandlerWithContext
	metalLB string // Config.MetalLBNamespace

	namespaces []string // Config.Namespaces

	mu      sync.Mutex      // guards what follows
	run     context.Context //nolint:containedctx // that of the session, from the end of its lists to its own; nil before and after
	wanted  []snapshot.Key
	grants  *secretGrants // nil if no namespace needs a grant
	watches map[snapshot.Key]*namedWatch
	running sync.WaitGroup
	leftOut []snapshot.Key // those that are too many, by key
}

// namedWatch is one informer.
type namedWatch struct {
	informer cache.SharedIndexInformer
	read     cache.DoneChecker
	cancel   context.CancelFunc
}

// begin is called once the lists are complete, because listed Secrets need no watch. It returns when all wanted ones are read, or after
// namedTimeout.
func (n *named) begin(ctx context.Context, grants *secretGrants) {
	n.mu.Lock()
	n.grants = grants
	n.run = ctx
	n.follow() //nolint:contextcheck // it takes n.run, as later calls do
	reads := make([]cache.DoneChecker, 0, len(n.watches))
	for _, w := range n.watches {
		reads = append(reads, w.read)
	}
	n.mu.Unlock()
	limit := time.NewTimer(namedTimeout)
	defer limit.Stop()
	for _, read := range reads {
		select {
		case <-read.Done():
		case <-limit.C:
			n.log.Warn("some named Secrets are not read yet")
			return
		case <-ctx.Done():
			return
		}
	}
}

// stop waits for the watches; the context of begin has ended.
func (n *named) stop() {
	n.mu.Lock()
	n.run = nil
	n.mu.Unlock()
	n.running.Wait()
}

// want sets the Secrets that are read by name, except those in a listed namespace. It reports whether all have been looked up.
func (n *named) want(secrets []snapshot.Key) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.wanted = secrets
	return n.follow()
}

func (n *named) wantedNow() []snapshot.Key {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.wanted
}

// refresh is called when a namespace has gained or lost its grant.
func (n *named) refresh() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.follow()
}

// follow begins and ends watches as wanted has it. n.mu is held.
func (n *named) follow() bool {
	if n.run == nil {
		return false
	}
	readable, known := n.grants.want(n.wanted)
	watched, left := n.toWatch(readable)
	n.markLeftOut(left)
	for key, w := range n.watches {
		if _, stays := watched[key]; !stays {
			w.cancel()
			delete(n.watches, key)
			n.tables.remove(identity{namedKind, key})
		}
	}
	for key := range watched {
		w := n.watches[key]
		if w == nil {
			w = n.watch(key)
			n.watches[key] = w
		}
		known = known && cache.IsDone(w.read)
	}
	return known
}

// toWatch leaves out listed Secrets, and those beyond the limit.
func (n *named) toWatch(keys []snapshot.Key) (watched map[snapshot.Key]struct{}, left []snapshot.Key) {
	listed := func(key snapshot.Key) bool { return n.tables.has(identity{secretKind, key}) }
	return shareWatches(slices.DeleteFunc(slices.Clone(keys), listed))
}

// shareWatches gives each namespace a fair share of maxNamed watches.
func shareWatches(keys []snapshot.Key) (watched map[snapshot.Key]struct{}, left []snapshot.Key) {
	counts := make(map[string]int64)
	for _, key := range keys {
		counts[key.Namespace]++
	}
	share := fairshare.Level(slices.Collect(maps.Values(counts)), maxNamed)
	watched = make(map[snapshot.Key]struct{})
	given := make(map[string]int64)
	for _, key := range keys {
		if given[key.Namespace] == share {
			left = append(left, key)
			continue
		}
		given[key.Namespace]++
		watched[key] = struct{}{}
	}
	return watched, left
}

// markLeftOut marks each Secret as left out, and logs once that some are.
func (n *named) markLeftOut(left []snapshot.Key) {
	if slices.Equal(left, n.leftOut) {
		return
	}
	if len(n.leftOut) == 0 {
		n.log.Warn("too many Secrets of type Opaque are named: some are not read; give them type kubernetes.io/tls", "left", len(left), "most", maxNamed)
	}
	for _, key := range n.leftOut {
		n.tables.remove(identity{leftOutKind, key})
	}
	for _, key := range left {
		n.tables.put(&held{id: identity{leftOutKind, key}, fault: &snapshot.Fault{Kind: "Secret", Key: key, Message: fmt.Sprintf(
			"the Secret is not read: Ingresses name more Secrets of type Opaque than the %d that are read for all namespaces, and namespace %s has its share; "+
				"recreate it with type kubernetes.io/tls, or name fewer", maxNamed, key.Namespace)}})
	}
	n.leftOut = left
	n.changed()
}

// watch runs an informer on one Secret of type Opaque, until it is wanted no more or the session ends. n.mu is held.
func (n *named) watch(key snapshot.Key) *namedWatch {
	ofType := fields.OneTermEqualSelector("type", string(corev1.SecretTypeOpaque))
	if key.Namespace == n.metalLB { // a selector cannot name two types, and passwords of BGPPeers have kubernetes.io/basic-auth
		ofType = fields.AndSelectors(fields.OneTermNotEqualSelector("type", string(corev1.SecretTypeServiceAccountToken)),
			fields.OneTermNotEqualSelector("type", string(corev1.SecretTypeTLS)))
	}
	selector := fields.AndSelectors(fields.OneTermEqualSelector("metadata.name", key.Name), ofType)
	requests := cache.NewListWatchFromClient(n.client.CoreV1().RESTClient(), "secrets", key.Namespace, selector)
	w := &namedWatch{informer: cache.NewSharedIndexInformerWithOptions(requests, &corev1.Secret{}, cache.SharedIndexInformerOptions{})}
	h := &namedHandler{handler{kind: namedKind, tables: n.tables, memo: n.memo, changed: n.changed}, n, w}
	// These three calls fail only on an informer that was started.
	registration, err := w.informer.AddEventHandler(h)
	err = errors.Join(err, w.informer.SetTransform(n.memo.transformNamed), w.informer.SetWatchErrorHandlerWithContext(n.failed))
	if err != nil {
		panic(fmt.Sprintf("kubewatch: a new informer on Secret %s: %v", key, err))
	}
	w.read = registration.HasSyncedChecker()
	ctx, cancel := context.WithCancel(n.run)
	w.cancel = cancel
	if len(n.namespaces) == 0 || slices.Contains(n.namespaces, key.Namespace) {
		ctx = context.WithValue(ctx, refusalExpected{}, true) // the next review notices that the grant is gone
	}
	n.running.Go(func() { w.informer.RunWithContext(ctx) })
	n.running.Go(func() {
		select {
		case <-ctx.Done():
		case <-w.read.Done():
			n.changed() // it may be that there is none
		}
	})
	return w
}

// namedHandler applies the events of one Secret while it is wanted. A stopped informer may still deliver some.
type namedHandler struct {
	handler
	named *named
	watch *namedWatch
}

func (h *namedHandler) wanted(in any) bool {
	o, ok := in.(*held)
	if !ok {
		return true // only the key of what is gone, which is removed either way
	}
	return h.named.watches[o.id.key] == h.watch
}

// OnAdd implements cache.ResourceEventHandler.
func (h *namedHandler) OnAdd(in any, first bool) {
	h.named.mu.Lock()
	defer h.named.mu.Unlock()
	if h.wanted(in) {
		h.handler.OnAdd(in, first)
	}
}

// OnUpdate implements cache.ResourceEventHandler.
func (h *namedHandler) OnUpdate(before, in any) {
	h.named.mu.Lock()
	defer h.named.mu.Unlock()
	if h.wanted(in) {
		h.handler.OnUpdate(before, in)
	}
}

// OnDelete implements cache.ResourceEventHandler.
func (h *namedHandler) OnDelete(in any) {
	h.named.mu.Lock()
	defer h.named.mu.Unlock()
	object := in
	if unknown, ok := in.(cache.DeletedFinalStateUnknown); ok {
		object = unknown.Obj
	}
	if h.wanted(object) {
		h.handler.OnDelete(in)
	}
}

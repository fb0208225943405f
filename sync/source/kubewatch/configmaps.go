package kubewatch

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/client-go/tools/cache"

	"headgate/gateway/snapshot"
)

const configMapKind = "ConfigMap"

// ConfigMaps lets the caller choose which ConfigMaps a Source reads. headgate does not list all ConfigMaps of the cluster, but watches
// only those that an object or the configuration refers to by name.
type ConfigMaps struct{ source *Source }

// ConfigMaps returns the object with which to choose the ConfigMaps that this Source reads.
func (s *Source) ConfigMaps() ConfigMaps { return ConfigMaps{s} }

// Want sets the ConfigMaps to watch, and reports whether all of them have been read, found missing or denied. A ConfigMap that cannot
// be read appears in snapshots as a placeholder with the reason.
func (c ConfigMaps) Want(keys []snapshot.Key) bool {
	s := c.source
	s.mu.Lock()
	s.wantedConfigMaps = keys
	s.mu.Unlock()
	// A second session (connection to the cluster) exists while a replacement is being prepared. Both get the keys, but only the session in
	// use decides the result.
	current := s.current.Load()
	allSettled := false
	for _, sess := range s.sessions() {
		settledInSession := sess.configMaps.setWanted(keys)
		if sess == current {
			allSettled = settledInSession
		}
	}
	return allSettled
}

// sessionConfigMaps watches the wanted ConfigMaps individually, by name, for one session (a Kubernetes client with its informers).
// It stores them in session.tables, the in-memory store from which snapshots of the cluster are made.
type sessionConfigMaps struct {
	session *session
	pinned  []snapshot.Key // from Config.ConfigMaps; always watched, and exempt from the limit on watches
	warned  sync.Once      // logs the warning about denied access only once

	mu sync.Mutex // guards the fields below, and the ConfigMaps in the tables
	// runCtx is nil until the session's initial lists are complete, and again after the session ends.
	runCtx    context.Context //nolint:containedctx // watches that start later need the session's context
	wanted    []snapshot.Key
	watches   map[snapshot.Key]*configMapWatch
	overLimit []snapshot.Key // wanted, but not watched because of the limit
	running   sync.WaitGroup
}

// configMapWatch is the informer of one ConfigMap.
type configMapWatch struct {
	cancel context.CancelFunc
	// synced is done when the ConfigMap has been read or found missing.
	synced cache.DoneChecker
	// settled is closed when synced is done, but also if access is denied. In both cases, there is no point in waiting any longer.
	settled chan struct{}
}

// start starts the watches, and waits a few seconds at most for their first results.
func (c *sessionConfigMaps) start(ctx context.Context) {
	c.mu.Lock()
	// The context key optionalRequest keeps a failure of these watches from counting as a fault of the connection.
	c.runCtx = context.WithValue(ctx, optionalRequest{}, true)
	// Until a pinned ConfigMap has been read, a placeholder keeps it from looking deleted.
	for _, key := range c.pinned {
		c.put(&snapshot.ConfigMap{Meta: snapshot.Meta{Key: key}, Unreadable: "the API server has not sent it yet"})
	}
	pending := c.reconcileWatches() //nolint:contextcheck // the method uses the stored context
	c.mu.Unlock()
	waitCtx, cancel := context.WithTimeout(ctx, watchByNameTimeout)
	defer cancel()
	for _, settled := range pending {
		await(waitCtx, settled)
	}
}

// stop waits for the watches to end. The context that was passed to start must already be canceled.
func (c *sessionConfigMaps) stop() {
	c.mu.Lock()
	c.runCtx = nil
	c.mu.Unlock()
	c.running.Wait()
}

// setWanted replaces the wanted ConfigMaps. Before start has been called, it only remembers them, and returns false.
func (c *sessionConfigMaps) setWanted(keys []snapshot.Key) (allSettled bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wanted = keys
	if c.runCtx == nil {
		return false
	}
	pending := c.reconcileWatches()
	return len(pending) == 0
}

// inherit copies the ConfigMaps that this session has not read yet from the previous session's snapshot.
func (c *sessionConfigMaps) inherit(previous *snapshot.Snapshot) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, o := range previous.ConfigMaps {
		if w := c.watches[o.Key]; w != nil && !cache.IsDone(w.synced) {
			c.put(o)
		}
	}
}

// reconcileWatches starts and stops watches to match the wanted ConfigMaps. It returns a channel for each watch that has not settled yet.
// The caller holds c.mu.
func (c *sessionConfigMaps) reconcileWatches() (pending []<-chan struct{}) {
	unpinned := slices.DeleteFunc(slices.Clone(c.wanted), c.isPinned)
	// The number of watches is limited. shareWatches divides them fairly among the namespaces, and returns the set of keys to watch.
	watched, overLimit := shareWatches(unpinned)
	for _, key := range c.pinned {
		watched[key] = struct{}{}
	}
	for key, w := range c.watches {
		if _, stays := watched[key]; !stays {
			w.cancel()
			delete(c.watches, key)
			c.remove(key)
		}
	}
	c.setOverLimit(overLimit)
	for key := range watched {
		if c.watches[key] == nil {
			c.watches[key] = c.startWatch(key)
		}
		select { // Check without blocking whether the watch has settled.
		case <-c.watches[key].settled:
		default:
			pending = append(pending, c.watches[key].settled)
		}
	}
	return pending
}

func (c *sessionConfigMaps) isPinned(key snapshot.Key) bool { return slices.Contains(c.pinned, key) }

// setOverLimit stores a placeholder for each ConfigMap that exceeds the limit on watches, and removes outdated placeholders.
func (c *sessionConfigMaps) setOverLimit(overLimit []snapshot.Key) {
	if slices.Equal(overLimit, c.overLimit) {
		return
	}
	for _, key := range c.overLimit {
		c.remove(key)
	}
	for _, key := range overLimit {
		c.put(&snapshot.ConfigMap{Meta: snapshot.Meta{Key: key}, Unreadable: fmt.Sprintf(
			"at most %d ConfigMaps are read, and its namespace names more than its share; name fewer", maxNamedWatches)})
	}
	c.overLimit = overLimit
	c.session.changed()
}

func (c *sessionConfigMaps) put(o *snapshot.ConfigMap) {
	c.session.tables.put(&cachedObject{id: objectID{configMapKind, o.Key}, value: o})
}

func (c *sessionConfigMaps) remove(key snapshot.Key) {
	c.session.tables.remove(objectID{configMapKind, key})
}

// startWatch runs an informer on one ConfigMap. If access is denied, it retries with client-go's backoff. The caller holds c.mu.
func (c *sessionConfigMaps) startWatch(key snapshot.Key) *configMapWatch {
	ctx, cancel := context.WithCancel(c.runCtx)
	w := &configMapWatch{cancel: cancel, settled: make(chan struct{})}
	settle := sync.OnceFunc(func() { close(w.settled) })
	byName := fields.OneTermEqualSelector("metadata.name", key.Name)
	listWatch := cache.NewListWatchFromClient(c.session.client.CoreV1().RESTClient(), "configmaps", key.Namespace, byName)
	const noResync = 0
	informer := cache.NewSharedInformer(listWatch, &corev1.ConfigMap{}, noResync)
	// updateTables applies a change to the tables, marks the watch as settled, and announces that there is a new snapshot.
	updateTables := func(change func()) {
		c.mu.Lock()
		defer c.mu.Unlock()
		if ctx.Err() == nil { // A canceled informer may still deliver events.
			change()
			settle()
			c.session.changed()
		}
	}
	// Every event has the same effect: the informer's current state of the ConfigMap is copied to the tables.
	refresh := func() { updateTables(func() { c.copyFromStore(key, informer.GetStore()) }) }
	onWatchError := func(_ context.Context, _ *cache.Reflector, err error) {
		c.session.log.Debug("a watch ended", "err", err)
		if apierrors.IsForbidden(err) && !cache.IsDone(w.synced) {
			updateTables(func() { c.markForbidden(key) })
		}
	}
	registration, err := informer.AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc:    func(any) { refresh() },
		UpdateFunc: func(_, _ any) { refresh() },
		DeleteFunc: func(any) { refresh() },
	})
	// AddEventHandler and the two setters fail only if the informer has already been started.
	if err := errors.Join(err, informer.SetTransform(c.trim), informer.SetWatchErrorHandlerWithContext(onWatchError)); err != nil {
		panic(fmt.Sprintf("kubewatch: a new informer on ConfigMap %s: %v", key, err))
	}
	w.synced = registration.HasSyncedChecker()
	c.running.Go(func() { informer.RunWithContext(ctx) })
	c.running.Go(func() {
		if await(ctx, w.synced.Done()) {
			refresh() // A missing ConfigMap causes no event, but must settle the watch too.
		}
	})
	return w
}

func (c *sessionConfigMaps) copyFromStore(key snapshot.Key, store cache.Store) {
	if o, exists, _ := store.GetByKey(key.String()); exists {
		c.session.tables.put(o.(*cachedObject))
	} else {
		c.remove(key)
	}
}

// markForbidden stores a placeholder for a ConfigMap that RBAC denies access to. If the tables already have the ConfigMap's content, for
// example from the previous session, that content stays.
func (c *sessionConfigMaps) markForbidden(key snapshot.Key) {
	c.warned.Do(func() {
		missingRBACRule := resourceRead{verb: "watch", resource: "configmaps"}.advice()
		c.session.log.Warn("named ConfigMaps cannot be read", "err", missingRBACRule)
	})
	if stored := c.session.tables.snapshot().ConfigMap(key); stored != nil {
		hasContent := stored.Unreadable == ""
		isAlreadyMarked := stored.Forbidden
		if hasContent || isAlreadyMarked {
			return
		}
	}
	c.put(&snapshot.ConfigMap{
		Meta: snapshot.Meta{Key: key}, Forbidden: true,
		Unreadable: "headgate may not list and watch configmaps in its namespace; have the administrator run 'headgate bootstrap'",
	})
}

// trim is the informer's transform. It keeps only the fields that headgate needs, and limits the size of ConfigMaps that are not pinned.
func (c *sessionConfigMaps) trim(in any) (any, error) {
	o, ok := in.(*corev1.ConfigMap)
	if !ok {
		return in, nil
	}
	trimmed := snapshot.FromConfigMap(o)
	if !c.isPinned(trimmed.Key) {
		trimmed = trimmed.Bounded()
	}
	return &cachedObject{id: objectID{configMapKind, trimmed.Key}, uid: o.UID, resourceVersion: o.ResourceVersion, value: trimmed}, nil
}

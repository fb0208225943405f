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

// ConfigMaps selects the ConfigMaps that a Source reads.
type ConfigMaps struct{ source *Source }

// ConfigMaps returns the selector of this Source.
func (s *Source) ConfigMaps() ConfigMaps { return ConfigMaps{s} }

// Want is Source.Want for ConfigMaps. One that cannot be read appears in snapshots as a placeholder that says why.
func (c ConfigMaps) Want(keys []snapshot.Key) bool {
	s := c.source
	s.mu.Lock()
	s.wantedConfigMaps = keys
	s.mu.Unlock()
	current := s.current.Load()
	known := false
	for _, one := range s.sessions() {
		if done := one.configMaps.want(keys); one == current {
			known = done
		}
	}
	return known
}

// configMaps has one watch for each ConfigMap that a session is asked for.
type configMaps struct {
	session *session
	pinned  []snapshot.Key // Config.ConfigMaps; tenants cannot crowd them out
	warned  sync.Once

	mu      sync.Mutex      // guards what follows, and the ConfigMaps in the tables
	run     context.Context //nolint:containedctx // that of the session; nil until its lists are complete, and after its end
	wanted  []snapshot.Key
	watches map[snapshot.Key]*configMapWatch
	leftOut []snapshot.Key
	running sync.WaitGroup
}

type configMapWatch struct {
	cancel context.CancelFunc
	// settled is closed once the object was read, found missing, or refused.
	settled chan struct{}
	read    cache.DoneChecker
}

// begin starts the watches, and waits for them for at most namedTimeout.
func (c *configMaps) begin(ctx context.Context) {
	c.mu.Lock()
	c.run = context.WithValue(ctx, optionalRequest{}, true)
	for _, key := range c.pinned {
		c.put(&snapshot.ConfigMap{Meta: snapshot.Meta{Key: key}, Unreadable: "the API server has not sent it yet"})
	}
	pending := c.follow() //nolint:contextcheck // it takes c.run, as later calls do
	c.mu.Unlock()
	limit, cancel := context.WithTimeout(ctx, namedTimeout)
	defer cancel()
	for _, settled := range pending {
		await(limit, settled)
	}
}

// stop waits for the watches; the context of begin has ended.
func (c *configMaps) stop() {
	c.mu.Lock()
	c.run = nil
	c.mu.Unlock()
	c.running.Wait()
}

func (c *configMaps) want(keys []snapshot.Key) (known bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wanted = keys
	return c.run != nil && len(c.follow()) == 0
}

// inherit keeps what the previous session knew of the ConfigMaps that this one has not read.
func (c *configMaps) inherit(previous *snapshot.Snapshot) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, o := range previous.ConfigMaps {
		if w := c.watches[o.Key]; w != nil && !cache.IsDone(w.read) {
			c.put(o)
		}
	}
}

// follow starts and ends watches, and returns those that are not settled. c.mu is held.
func (c *configMaps) follow() (pending []<-chan struct{}) {
	watched, left := shareWatches(slices.DeleteFunc(slices.Clone(c.wanted), c.isPinned))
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
	c.leaveOut(left)
	for key := range watched {
		if c.watches[key] == nil {
			c.watches[key] = c.watch(key)
		}
		select {
		case <-c.watches[key].settled:
		default:
			pending = append(pending, c.watches[key].settled)
		}
	}
	return pending
}

func (c *configMaps) isPinned(key snapshot.Key) bool { return slices.Contains(c.pinned, key) }

func (c *configMaps) leaveOut(left []snapshot.Key) {
	if slices.Equal(left, c.leftOut) {
		return
	}
	for _, key := range c.leftOut {
		c.remove(key)
	}
	for _, key := range left {
		c.put(&snapshot.ConfigMap{Meta: snapshot.Meta{Key: key}, Unreadable: fmt.Sprintf(
			"at most %d ConfigMaps are read, and its namespace names more than its share; name fewer", maxNamed)})
	}
	c.leftOut = left
	c.session.changed()
}

func (c *configMaps) put(o *snapshot.ConfigMap) {
	c.session.tables.put(&held{id: identity{configMapKind, o.Key}, value: o})
}

func (c *configMaps) remove(key snapshot.Key) { c.session.tables.remove(identity{configMapKind, key}) }

// watch runs an informer on one ConfigMap. After a refusal it retries with client-go's backoff. c.mu is held.
func (c *configMaps) watch(key snapshot.Key) *configMapWatch {
	ctx, cancel := context.WithCancel(c.run)
	w := &configMapWatch{cancel: cancel, settled: make(chan struct{})}
	settle := sync.OnceFunc(func() { close(w.settled) })
	informer := cache.NewSharedInformer(cache.NewListWatchFromClient(c.session.client.CoreV1().RESTClient(), "configmaps", key.Namespace,
		fields.OneTermEqualSelector("metadata.name", key.Name)), &corev1.ConfigMap{}, 0)
	update := func(change func()) {
		c.mu.Lock()
		defer c.mu.Unlock()
		if ctx.Err() == nil { // an informer that was ended may still deliver events
			change()
			settle()
			c.session.changed()
		}
	}
	copyStore := func(any) { update(func() { c.take(key, informer.GetStore()) }) }
	failed := func(_ context.Context, _ *cache.Reflector, err error) {
		c.session.log.Debug("a watch ended", "err", err)
		if apierrors.IsForbidden(err) && !cache.IsDone(w.read) {
			update(func() { c.forbidden(key) })
		}
	}
	registration, err := informer.AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc: copyStore, DeleteFunc: copyStore, UpdateFunc: func(_, o any) { copyStore(o) },
	})
	// All three fail only on an informer that was started.
	if err := errors.Join(err, informer.SetTransform(c.trim), informer.SetWatchErrorHandlerWithContext(failed)); err != nil {
		panic(fmt.Sprintf("kubewatch: a new informer on ConfigMap %s: %v", key, err))
	}
	w.read = registration.HasSyncedChecker()
	c.running.Go(func() { informer.RunWithContext(ctx) })
	c.running.Go(func() {
		if await(ctx, w.read.Done()) {
			copyStore(nil) // a missing object causes no event
		}
	})
	return w
}

func (c *configMaps) take(key snapshot.Key, store cache.Store) {
	if o, exists, _ := store.GetByKey(key.String()); exists {
		c.session.tables.put(o.(*held))
	} else {
		c.remove(key)
	}
}

// forbidden adds a placeholder, unless an earlier version is known.
func (c *configMaps) forbidden(key snapshot.Key) {
	c.warned.Do(func() {
		c.session.log.Warn("named ConfigMaps cannot be read", "err", read{verb: "watch", resource: "configmaps"}.advice())
	})
	if known := c.session.tables.snapshot().ConfigMap(key); known == nil || known.Unreadable != "" && !known.Forbidden {
		c.put(&snapshot.ConfigMap{
			Meta: snapshot.Meta{Key: key}, Forbidden: true,
			Unreadable: "headgate may not list and watch configmaps in its namespace; have the administrator apply the output of 'headgate rbac'",
		})
	}
}

func (c *configMaps) trim(in any) (any, error) {
	o, ok := in.(*corev1.ConfigMap)
	if !ok {
		return in, nil
	}
	trimmed := snapshot.FromConfigMap(o)
	if !c.isPinned(trimmed.Key) {
		trimmed = trimmed.Bounded()
	}
	return &held{id: identity{configMapKind, trimmed.Key}, uid: o.UID, version: o.ResourceVersion, value: trimmed}, nil
}

package kubewatch

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/client-go/tools/cache"

	"headgate/gateway/snapshot"
)

const configMapKind = "ConfigMap"

// ConfigMaps lets the caller choose which ConfigMaps a Source reads. headgate does not list all ConfigMaps of the cluster, but watches
// only those that an object or the configuration refers to by name.
type ConfigMaps struct{ source *Source }

func (s *Source) ConfigMaps() ConfigMaps { return ConfigMaps{s} }

// Want sets the ConfigMaps to watch, and reports whether all of them have been read, found missing or denied. A ConfigMap that cannot
// be read appears in snapshots as a placeholder with the reason.
func (c ConfigMaps) Want(keys []snapshot.Key) bool {
	s := c.source
	s.mu.Lock()
	s.wantedConfigMaps = keys
	s.mu.Unlock()
	return s.wantInAllSessions(keys, func(sess *session) *namedWatcher { return sess.configMaps.namedWatcher })
}

type sessionConfigMaps struct {
	*namedWatcher
	warned sync.Once
}

func newSessionConfigMaps(s *session, pinned []snapshot.Key) *sessionConfigMaps {
	c := &sessionConfigMaps{}
	c.namedWatcher = newNamedWatcher(s, namedKind{
		resource: "configmaps", example: &corev1.ConfigMap{}, tableKind: configMapKind, transform: c.trim, pinned: pinned,
		overLimitPlaceholder: configMapOverLimit, onRefusal: c.noteRefusal,
		keepsPrevious: func(w *namedWatch) bool { return !cache.IsDone(w.synced) },
		selector:      func(key snapshot.Key) fields.Selector { return fields.OneTermEqualSelector("metadata.name", key.Name) },
		needWatches: func(wanted []snapshot.Key) ([]snapshot.Key, bool) {
			return slices.DeleteFunc(slices.Clone(wanted), c.isPinned), true
		},
		markRequests: func(ctx context.Context, _ snapshot.Key) context.Context {
			return withoutFaultReporting(ctx)
		},
		onWatchError: func(_ context.Context, _ *cache.Reflector, err error) { s.log.Debug("a watch ended", "err", err) },
	})
	return c
}

func (c *sessionConfigMaps) start(ctx context.Context) {
	// Until a pinned ConfigMap has been read, a placeholder keeps it from looking deleted.
	for _, key := range c.kind.pinned {
		c.put(&snapshot.ConfigMap{Key: key, Unreadable: "the API server has not sent it yet"})
	}
	c.startWatches(ctx)
}

func (c *sessionConfigMaps) isPinned(key snapshot.Key) bool {
	return slices.Contains(c.kind.pinned, key)
}

func configMapOverLimit(key snapshot.Key) *cachedObject {
	reason := fmt.Sprintf("at most %d ConfigMaps are read, and its namespace names more than its share; name fewer", maxNamedWatches)
	return &cachedObject{id: objectID{configMapKind, key}, value: &snapshot.ConfigMap{Key: key, Unreadable: reason}}
}

func (c *sessionConfigMaps) put(o *snapshot.ConfigMap) {
	c.session.tables.put(&cachedObject{id: objectID{configMapKind, o.Key}, value: o})
}

func (c *sessionConfigMaps) noteRefusal(key snapshot.Key, status int) {
	if status == http.StatusForbidden {
		c.markForbidden(key)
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
		Key: key, Forbidden: true,
		Unreadable: "headgate may not list and watch configmaps in its namespace; have the administrator run 'headgate bootstrap'",
	})
}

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

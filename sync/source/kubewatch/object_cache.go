package kubewatch

import (
	"reflect"
	"strings"
	"sync"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/json"
	"k8s.io/client-go/tools/cache"

	"headgate/gateway/snapshot"
)

// Secrets are stored under three kind names, depending on how they are read.
const (
	// secretKind is for TLS Secrets, which are watched in bulk.
	secretKind = "Secret"
	// secretByNameKind is for Secrets that are watched individually by name. A separate kind keeps the two watches from overwriting each
	// other.
	secretByNameKind = "Secret by name"
	// overLimitKind is for placeholders of Secrets that are not read, because the limit on individual watches is reached.
	overLimitKind = "Secret left out"
)

type objectID struct {
	kind string
	key  snapshot.Key
}

// cachedObject is the trimmed copy that an informer stores in place of a Kubernetes object. With 10,000 Ingresses and 100,000
// endpoints, the full objects would take twice as much memory.
type cachedObject struct {
	id              objectID
	uid             types.UID
	resourceVersion string
	value           snapshot.Object          // nil if headgate has no use for the object
	fault           *snapshot.Fault          // set if the object cannot be converted
	status          *snapshot.ObservedStatus // only for kinds whose status has conditions
}

// GetObjectMeta implements metav1.ObjectMetaAccessor: the informer takes its key and resourceVersion from here.
func (c *cachedObject) GetObjectMeta() metav1.Object {
	return &metav1.ObjectMeta{Namespace: c.id.key.Namespace, Name: c.id.key.Name, UID: c.uid, ResourceVersion: c.resourceVersion}
}

// Comparing pointers is enough, because objectCache reuses them for unchanged content.
func (c *cachedObject) sameAs(previous any) bool {
	o, ok := previous.(*cachedObject)
	return ok && c.value == o.value && c.fault == o.fault
}

// objectCache converts Kubernetes objects into trimmed copies, and returns the same pointer for the same version of an object. Changes
// are detected by comparing pointers, so a relist, a reconnect or a new kubeconfig does not make every object look changed.
type objectCache struct {
	mu      sync.Mutex // guards entries
	entries map[objectID]*cachedObject
}

func newObjectCache() *objectCache { return &objectCache{entries: map[objectID]*cachedObject{}} }

func (c *objectCache) transform(kind snapshot.Kind) cache.TransformFunc {
	return func(in any) (any, error) {
		o, ok := in.(metav1.Object)
		if !ok {
			return in, nil // It is already a *cachedObject, which does not implement metav1.Object.
		}
		if custom, ok := in.(*unstructured.Unstructured); ok && kind.HasHeadgateConditions() {
			return c.convertWithStatus(kind, custom)
		}
		return c.getOrConvert(kind.Name, o, func() (snapshot.Object, error) { return trimWritten(kind, in, lastWriteOf(o)) }), nil
	}
}

func (c *objectCache) convertWithStatus(kind snapshot.Kind, in *unstructured.Unstructured) (*cachedObject, error) {
	status, err := json.Marshal(in.Object["status"])
	if err != nil {
		return nil, err
	}
	lastWrite := lastWriteOf(in)
	// The status and managedFields make up two thirds of a route, so drop them before the conversion. Only a Gateway's conversion needs them,
	// to read its addresses and to see who has written them.
	if kind.Name != "Gateway" {
		delete(in.Object, "status")
		in.SetManagedFields(nil)
	}
	// Copy the cache's entry, because it is shared and must not be modified.
	cached := *c.getOrConvert(kind.Name, in, func() (snapshot.Object, error) { return trimWritten(kind, in, lastWrite) })
	cached.status = &snapshot.ObservedStatus{
		Meta: snapshot.Meta{
			Key: cached.id.key, UID: string(cached.uid), ResourceVersion: cached.resourceVersion, Generation: in.GetGeneration(),
		},
		Version: kind.Version, Status: status,
	}
	return &cached, nil
}

func trimWritten(kind snapshot.Kind, in any, lastWrite snapshot.Write) (snapshot.Object, error) {
	object, err := trim(kind, in)
	if object != nil {
		object.Metadata().LastWrite = lastWrite
	}
	return object, err
}

func trim(kind snapshot.Kind, in any) (snapshot.Object, error) {
	custom, ok := in.(*unstructured.Unstructured)
	if !ok {
		return kind.Trim(in)
	}
	// Convert through JSON, because the decoder's errors name the invalid field.
	text, err := custom.MarshalJSON()
	if err != nil {
		return nil, err
	}
	return kind.DecodeFromCluster(text)
}

func (c *objectCache) transformNamed(in any) (any, error) {
	o, ok := in.(*corev1.Secret)
	if !ok {
		return in, nil
	}
	return c.getOrConvert(secretByNameKind, o, func() (snapshot.Object, error) {
		out := snapshot.FromSecret(o)
		out.Data = snapshot.SecretData{}
		for key, text := range o.Data {
			isPassword := key == snapshot.PasswordKey && o.Type == corev1.SecretTypeBasicAuth // needed for MetalLB's BGPPeers
			if isNeededSecretEntry(key, text) || isPassword {
				out.Data[key] = text
			}
		}
		return out, nil
	}), nil
}

func (c *objectCache) getOrConvert(kind string, in metav1.Object, convert func() (snapshot.Object, error)) *cachedObject {
	id := objectID{kind, snapshot.Key{Namespace: in.GetNamespace(), Name: in.GetName()}}
	c.mu.Lock()
	cached := c.entries[id]
	c.mu.Unlock()
	if cached != nil && cached.uid == in.GetUID() && cached.resourceVersion == in.GetResourceVersion() {
		return cached
	}
	fresh := &cachedObject{id: id, uid: in.GetUID(), resourceVersion: in.GetResourceVersion()}
	var err error
	if fresh.value, err = convert(); err != nil {
		fresh.fault = &snapshot.Fault{Kind: kind, Key: id.key, Message: err.Error()}
	}
	// If only unused fields have changed, such as a Node's heartbeat, keep the old pointer, so that the object does not look changed.
	if cached != nil && reflect.DeepEqual(cached.value, fresh.value) {
		fresh.value = cached.value
	}
	c.mu.Lock()
	c.entries[id] = fresh
	c.mu.Unlock()
	return fresh
}

// drop removes a deleted object from the cache, unless the cache already has another version, or a new object of the same name.
func (c *objectCache) drop(deleted *cachedObject) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if entry := c.entries[deleted.id]; entry != nil && entry.uid == deleted.uid && entry.resourceVersion == deleted.resourceVersion {
		delete(c.entries, deleted.id)
	}
}

// forget is for an object whose watch has ended, so that no event will report its deletion.
func (c *objectCache) forget(id objectID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.entries, id)
}

func (c *objectCache) retain(exists func(objectID) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id := range c.entries {
		if !exists(id) {
			delete(c.entries, id)
		}
	}
}

type handler struct {
	kind          string
	tables        *tables
	objectCache   *objectCache
	notifyChanged func()
}

func (h *handler) OnAdd(in any, _ bool) {
	if o, ok := in.(*cachedObject); ok {
		h.tables.put(o)
		h.notifyChanged()
	}
}

// After a relist, OnUpdate is also called for unchanged objects.
func (h *handler) OnUpdate(before, in any) {
	o, ok := in.(*cachedObject)
	if !ok {
		return
	}
	if !o.sameAs(before) {
		h.tables.put(o)
		h.notifyChanged()
	} else if o.status != nil { // Only the status may have changed, which needs no new snapshot.
		h.tables.storeStatus(o.id, o.status)
	}
}

// If the watch missed the deletion, OnDelete receives only the last known state, or just the key.
func (h *handler) OnDelete(in any) {
	id := objectID{kind: h.kind}
	lastState := in
	if tombstone, ok := in.(cache.DeletedFinalStateUnknown); ok {
		id.key = splitKey(tombstone.Key)
		lastState = tombstone.Obj
	}
	if o, ok := lastState.(*cachedObject); ok {
		id = o.id
		h.objectCache.drop(o)
	}
	if id.key.Name == "" {
		return
	}
	h.tables.remove(id)
	h.notifyChanged()
}

func splitKey(key string) snapshot.Key {
	if namespace, name, ok := strings.Cut(key, "/"); ok {
		return snapshot.Key{Namespace: namespace, Name: name}
	}
	return snapshot.Key{Name: key}
}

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

// Secrets are read in more ways than other kinds.
const (
	secretKind = "Secret"
	// namedKind are Secrets that are read by name. They are kept apart from the listed ones, so that the two watches cannot overwrite each
	// other.
	namedKind = "Secret by name"
	// leftOutKind are Secrets that would be read by their names if fewer were named.
	leftOutKind = "Secret left out"
)

// identity names an object over all kinds.
type identity struct {
	kind string
	key  snapshot.Key
}

// held is the trimmed copy that an informer stores instead of the object. The whole objects of 10,000 Ingresses and 100,000 endpoints take
// twice the memory.
type held struct {
	id      identity
	uid     types.UID
	version string          // resourceVersion
	value   snapshot.Object // nil for an object that is of no use
	fault   *snapshot.Fault
	status  *snapshot.Observed // for the kinds with conditions
}

// GetObjectMeta implements metav1.ObjectMetaAccessor: the informer takes its key and resourceVersion from here.
func (h *held) GetObjectMeta() metav1.Object {
	return &metav1.ObjectMeta{Namespace: h.id.key.Namespace, Name: h.id.key.Name, UID: h.uid, ResourceVersion: h.version}
}

func (h *held) sameAs(other any) bool {
	o, ok := other.(*held)
	return ok && h.value == o.value && h.fault == o.fault
}

// memo converts objects, and returns the same copy for the same version of an object. So a relist, a reconnect or a new kubeconfig does not
// make everything look changed.
type memo struct {
	mu    sync.Mutex // guards known
	known map[identity]*held
}

func newMemo() *memo { return &memo{known: map[identity]*held{}} }

// transform converts the objects of one kind. What was converted before passes.
func (m *memo) transform(kind snapshot.Kind) cache.TransformFunc {
	return func(in any) (any, error) {
		o, ok := in.(metav1.Object)
		if !ok {
			return in, nil
		}
		if custom, ok := in.(*unstructured.Unstructured); ok && kind.HasStatus() {
			return m.holdWithStatus(kind, custom)
		}
		return m.hold(kind.Name, o, func() (snapshot.Object, error) { return trim(kind, in) }), nil
	}
}

func (m *memo) holdWithStatus(kind snapshot.Kind, in *unstructured.Unstructured) (*held, error) {
	status, err := json.Marshal(in.Object["status"])
	if err != nil {
		return nil, err
	}
	if kind.Name != "Gateway" { // two thirds of a route, and of no use
		delete(in.Object, "status")
		in.SetManagedFields(nil)
	}
	h := *m.hold(kind.Name, in, func() (snapshot.Object, error) { return trim(kind, in) })
	h.status = &snapshot.Observed{
		Meta:    snapshot.Meta{Key: h.id.key, UID: string(h.uid), ResourceVersion: h.version, Generation: in.GetGeneration()},
		Version: kind.Version, Status: status,
	}
	return &h, nil
}

func trim(kind snapshot.Kind, in any) (snapshot.Object, error) {
	custom, ok := in.(*unstructured.Unstructured)
	if !ok {
		return kind.Trim(in)
	}
	// By way of JSON, whose errors name the field.
	text, err := custom.MarshalJSON()
	if err != nil {
		return nil, err
	}
	return kind.DecodeFromCluster(text)
}

// transformNamed is a cache.TransformFunc for Secrets that are read by their names.
func (m *memo) transformNamed(in any) (any, error) {
	o, ok := in.(*corev1.Secret)
	if !ok {
		return in, nil
	}
	return m.hold(namedKind, o, func() (snapshot.Object, error) {
		out := snapshot.FromSecret(o)
		out.Data = snapshot.SecretData{}
		for key, text := range o.Data {
			if keeps(key, text) || key == snapshot.PasswordKey && o.Type == corev1.SecretTypeBasicAuth { // of a BGPPeer
				out.Data[key] = text
			}
		}
		return out, nil
	}), nil
}

func (m *memo) hold(kind string, in metav1.Object, convert func() (snapshot.Object, error)) *held {
	id := identity{kind, snapshot.Key{Namespace: in.GetNamespace(), Name: in.GetName()}}
	m.mu.Lock()
	before := m.known[id]
	m.mu.Unlock()
	if before != nil && before.uid == in.GetUID() && before.version == in.GetResourceVersion() {
		return before
	}
	fresh := &held{id: id, uid: in.GetUID(), version: in.GetResourceVersion()}
	var err error
	if fresh.value, err = convert(); err != nil {
		fresh.fault = &snapshot.Fault{Kind: kind, Key: id.key, Message: err.Error()}
	}
	if before != nil && reflect.DeepEqual(before.value, fresh.value) {
		fresh.value = before.value // nothing changed that is kept, as with the heartbeat of a Node
	}
	m.mu.Lock()
	m.known[id] = fresh
	m.mu.Unlock()
	return fresh
}

// drop forgets an object that is gone, unless a newer one has its name already.
func (m *memo) drop(h *held) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if known := m.known[h.id]; known != nil && known.uid == h.uid && known.version == h.version {
		delete(m.known, h.id)
	}
}

// keep forgets what is not there any more.
func (m *memo) keep(has func(identity) bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for id := range m.known {
		if !has(id) {
			delete(m.known, id)
		}
	}
}

// handler brings the events of one kind into the tables.
type handler struct {
	kind    string
	tables  *tables
	memo    *memo
	changed func()
}

// OnAdd implements cache.ResourceEventHandler.
func (h *handler) OnAdd(in any, _ bool) {
	if o, ok := in.(*held); ok {
		h.tables.put(o)
		h.changed()
	}
}

// OnUpdate implements cache.ResourceEventHandler. A relist brings what did not change, too.
func (h *handler) OnUpdate(before, in any) {
	if o, ok := in.(*held); ok && !o.sameAs(before) {
		h.tables.put(o)
		h.changed()
	} else if ok && o.status != nil {
		h.tables.observe(o.id, o.status)
	}
}

// OnDelete implements cache.ResourceEventHandler. When the watch missed a deletion, only the last known state comes, or
// even just the key.
func (h *handler) OnDelete(in any) {
	id := identity{kind: h.kind}
	if unknown, ok := in.(cache.DeletedFinalStateUnknown); ok {
		id.key = splitKey(unknown.Key)
		in = unknown.Obj
	}
	if o, ok := in.(*held); ok {
		id = o.id
		h.memo.drop(o)
	}
	if id.key.Name == "" {
		return
	}
	h.tables.remove(id)
	h.changed()
}

func splitKey(key string) snapshot.Key {
	if namespace, name, ok := strings.Cut(key, "/"); ok {
		return snapshot.Key{Namespace: namespace, Name: name}
	}
	return snapshot.Key{Name: key}
}

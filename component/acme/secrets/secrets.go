// Package secrets stores a copy of the ACME accounts and certificates in the Kubernetes Secrets of one namespace. Each record of a
// replica.Store becomes one Secret. The package never touches Secrets of another type.
package secrets

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes"
	typed "k8s.io/client-go/kubernetes/typed/core/v1"

	"headgate/component/acme/replica"
	"headgate/internal/tick"
)

const (
	secretType       = "headgate.io/acme"
	dataKey          = "record.json"
	nameAnnotation   = "headgate.io/name" // shows a human reader which host name the Secret is for
	callTimeout      = 10 * time.Second
	retryPause       = 2 * time.Second
	maxConflicts     = 5 // how often Write tries if other hosts keep changing the same Secret
	connectPollPause = 100 * time.Millisecond
)

// Client returns the current Kubernetes client, or nil until the daemon has connected.
type Client func() kubernetes.Interface

// Cluster keeps the Secrets in sync with a replica.Store, which is this host's own copy of the records. It is safe for concurrent use.
type Cluster struct {
	namespace string
	client    Client

	mu       sync.Mutex                // guards the fields below
	metadata map[string]*corev1.Secret // the metadata of each Secret, by name
	digests  map[string]string         // the digest of the record in each Secret; "" if it cannot be parsed
	listed   bool                      // the Secrets have been listed at least once
	readErr  error
}

// New creates a Cluster.
func New(namespace string, client Client) *Cluster {
	return &Cluster{namespace: namespace, client: client}
}

func (c *Cluster) ReadStatus() (listed bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.listed, c.readErr
}

func (c *Cluster) api() (typed.SecretInterface, error) {
	client := c.client()
	if client == nil {
		return nil, errors.New("there is no connection to the API server")
	}
	return client.CoreV1().Secrets(c.namespace), nil
}

// Both 403 and 404 (the namespace is missing) mean that the setup is incomplete, so they get the same advice.
func (c *Cluster) wrapError(verb string, err error) error {
	if apierrors.IsForbidden(err) || apierrors.IsNotFound(err) {
		return fmt.Errorf("the Secrets in namespace %s may not be %s; run headgate bootstrap with this configuration (--config)",
			c.namespace, verb)
	}
	return fmt.Errorf("the Secrets in namespace %s cannot be %s: %w", c.namespace, verb, err)
}

// Follow lists and watches the Secrets until ctx ends, and merges each of them into the store.
// It calls changed when ReadStatus may have changed, and when a Secret was deleted.
func (c *Cluster) Follow(ctx context.Context, store *replica.Store, changed func()) {
	for {
		pause := retryPause
		if c.client() == nil {
			pause = connectPollPause // The daemon reports its connection errors itself.
		} else if err := c.followClient(ctx, store, changed); err != nil && ctx.Err() == nil {
			c.mu.Lock()
			c.readErr = c.wrapError("read", err)
			c.mu.Unlock()
			changed()
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
	}
}

// followClient runs listAndWatch until the daemon switches to another client. That client may belong to a different cluster, which has
// none of the Secrets yet.
func (c *Cluster) followClient(ctx context.Context, store *replica.Store, changed func()) error {
	client := c.client()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ended := make(chan error)
	go func() { ended <- c.listAndWatch(ctx, store, changed) }()
	for c.client() == client {
		select {
		case err := <-ended:
			return err
		case <-tick.After(retryPause):
		}
	}
	cancel()
	<-ended
	return nil
}

func (c *Cluster) listAndWatch(ctx context.Context, store *replica.Store, changed func()) error {
	api, err := c.api()
	if err != nil {
		return err
	}
	options := metav1.ListOptions{FieldSelector: "type=" + secretType}
	listCtx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	list, err := api.List(listCtx, options)
	if err != nil {
		return err
	}
	c.mu.Lock()
	c.metadata = map[string]*corev1.Secret{}
	c.digests = map[string]string{}
	c.mu.Unlock()
	for i := range list.Items {
		c.mergeSecret(&list.Items[i], store)
	}
	options.ResourceVersion = list.ResourceVersion
	watcher, err := api.Watch(ctx, options)
	if err != nil {
		return err
	}
	defer watcher.Stop()
	c.mu.Lock()
	c.listed = true
	c.readErr = nil
	c.mu.Unlock()
	changed()
	for event := range watcher.ResultChan() {
		secret, ok := event.Object.(*corev1.Secret)
		if !ok {
			return nil // an error event, usually an expired resource version; the caller lists again
		}
		if event.Type == watch.Deleted {
			c.forgetSecret(secret.Name)
			changed()
		} else {
			c.mergeSecret(secret, store)
		}
	}
	return nil
}

// The record stays in the store, so the next Reconcile creates the Secret again.
func (c *Cluster) forgetSecret(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.metadata, name)
	delete(c.digests, name)
}

// A Secret without a valid record gets the digest "", which matches no record, so Write can overwrite it.
func (c *Cluster) mergeSecret(secret *corev1.Secret, store *replica.Store) {
	digest := ""
	if r, err := replica.Parse(secret.Data[dataKey]); err == nil && replica.FileName(r.Name) == secret.Name {
		store.Merge(r)
		digest = r.Digest()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.metadata[secret.Name] = &corev1.Secret{ObjectMeta: secret.ObjectMeta}
	c.digests[secret.Name] = digest
}

func (c *Cluster) Write(ctx context.Context, store *replica.Store, recordName string) error {
	api, err := c.api()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	for range maxConflicts {
		err = c.writeOnce(ctx, api, store, store.Get(recordName))
		lostRace := apierrors.IsConflict(err) || apierrors.IsAlreadyExists(err)
		if !lostRace {
			break
		}
		theirs, getErr := api.Get(ctx, replica.FileName(recordName), metav1.GetOptions{})
		if getErr != nil {
			return c.wrapError("read", getErr)
		}
		if theirs.Type != secretType {
			return fmt.Errorf("the Secret %s/%s was not created by headgate; remove it, or write another acme.secretNamespace",
				c.namespace, theirs.Name)
		}
		c.mergeSecret(theirs, store)
	}
	if err != nil {
		return c.wrapError("written", err)
	}
	return nil
}

func (c *Cluster) writeOnce(ctx context.Context, api typed.SecretInterface, store *replica.Store, r *replica.Record) (err error) {
	secretName := replica.FileName(r.Name)
	c.mu.Lock()
	existing := c.metadata[secretName]
	digest := c.digests[secretName]
	listed := c.listed
	c.mu.Unlock()
	if !listed {
		return errors.New("they have not been read yet")
	}
	if digest == r.Digest() {
		return nil
	}
	secret := &corev1.Secret{
		ObjectMeta: metav1.ObjectMeta{Name: secretName, Annotations: map[string]string{nameAnnotation: r.Name}},
		Type:       secretType, Data: map[string][]byte{dataKey: r.Encode()},
	}
	if existing == nil {
		secret, err = api.Create(ctx, secret, metav1.CreateOptions{})
	} else {
		secret.ObjectMeta = existing.ObjectMeta // its resourceVersion makes a concurrent change fail with a conflict
		secret, err = api.Update(ctx, secret, metav1.UpdateOptions{})
	}
	if err == nil {
		c.mergeSecret(secret, store)
	}
	return err
}

func (c *Cluster) Reconcile(ctx context.Context, store *replica.Store) error {
	api, err := c.api()
	if err != nil {
		return err
	}
	c.mu.Lock()
	orphaned := maps.Clone(c.metadata)
	// Keep Secrets that cannot be parsed, because a newer release may have written them.
	maps.DeleteFunc(orphaned, func(name string, _ *corev1.Secret) bool { return c.digests[name] == "" })
	c.mu.Unlock()
	for _, r := range store.All() {
		delete(orphaned, replica.FileName(r.Name))
		if err := c.Write(ctx, store, r.Name); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	for name, secret := range orphaned {
		// The precondition makes the deletion fail with a conflict if another host has changed the Secret in the meantime. That is no error.
		err := api.Delete(ctx, name, metav1.DeleteOptions{Preconditions: &metav1.Preconditions{ResourceVersion: &secret.ResourceVersion}})
		if err != nil && !apierrors.IsNotFound(err) && !apierrors.IsConflict(err) {
			return c.wrapError("deleted", err)
		}
	}
	return nil
}

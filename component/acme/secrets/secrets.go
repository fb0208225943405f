// Package secrets stores a copy of the ACME accounts and certificates in the Secrets of one namespace, for package acme. It touches only
// Secrets of its own type.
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
	secretType     = "headgate.io/acme"
	dataKey        = "record.json"
	nameAnnotation = "headgate.io/name" // for people
	callTimeout    = 10 * time.Second
	retryPause     = 2 * time.Second
	maxConflicts   = 5
)

// Client returns nil until there is a connection.
type Client func() kubernetes.Interface

// Cluster is safe for concurrent use.
type Cluster struct {
	namespace string
	client    Client

	mu     sync.Mutex                // guards the rest
	known  map[string]*corev1.Secret // by their names; without data
	digest map[string]string
	listed bool
	err    error
}

// New starts nothing.
func New(namespace string, client Client) *Cluster {
	return &Cluster{namespace: namespace, client: client}
}

// Condition reports whether the Secrets have been read since the start, and why they cannot be read now.
func (c *Cluster) Condition() (listed bool, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.listed, c.err
}

func (c *Cluster) api() (typed.SecretInterface, error) {
	client := c.client()
	if client == nil {
		return nil, errors.New("there is no connection to the API server")
	}
	return client.CoreV1().Secrets(c.namespace), nil
}

func (c *Cluster) explain(verb string, err error) error {
	if apierrors.IsForbidden(err) || apierrors.IsNotFound(err) {
		return fmt.Errorf("the Secrets in namespace %s may not be %s; apply the output of headgate rbac with this configuration", c.namespace, verb)
	}
	return fmt.Errorf("the Secrets in namespace %s cannot be %s: %w", c.namespace, verb, err)
}

// Follow merges all Secrets into the store, and their changes, until ctx ends. It calls changed when Condition may have changed.
func (c *Cluster) Follow(ctx context.Context, store *replica.Store, changed func()) {
	for {
		pause := retryPause
		if c.client() == nil {
			pause /= 20 // the source is starting, or reports why it has no client
		} else if err := c.followClient(ctx, store, changed); err != nil && ctx.Err() == nil {
			c.mu.Lock()
			c.err = c.explain("read", err)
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

// followClient is listAndWatch until the daemon gets another client. That client may belong to a new home cluster, which has none of
// the Secrets yet.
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
	listing, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	list, err := api.List(listing, options)
	if err != nil {
		return err
	}
	c.mu.Lock()
	c.known = map[string]*corev1.Secret{}
	c.digest = map[string]string{}
	c.mu.Unlock()
	for i := range list.Items {
		c.take(&list.Items[i], store)
	}
	options.ResourceVersion = list.ResourceVersion
	watcher, err := api.Watch(ctx, options)
	if err != nil {
		return err
	}
	defer watcher.Stop()
	c.mu.Lock()
	c.listed = true
	c.err = nil
	c.mu.Unlock()
	changed()
	for event := range watcher.ResultChan() {
		secret, is := event.Object.(*corev1.Secret)
		switch {
		case !is:
			return nil // the version is too old
		case event.Type == watch.Deleted:
			c.mu.Lock()
			delete(c.known, secret.Name)
			delete(c.digest, secret.Name)
			c.mu.Unlock()
			changed()
		default:
			c.take(secret, store)
		}
	}
	return nil
}

// take notes a Secret that cannot be parsed, too, so that it is overwritten.
func (c *Cluster) take(secret *corev1.Secret, store *replica.Store) {
	digest := ""
	if r, err := replica.Parse(secret.Data[dataKey]); err == nil && replica.FileName(r.Name) == secret.Name {
		store.Merge(r)
		digest = r.Digest()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.known[secret.Name] = &corev1.Secret{ObjectMeta: secret.ObjectMeta}
	c.digest[secret.Name] = digest
}

// Write brings the Secret of a name up to date. What others have written meanwhile is merged into the store first.
func (c *Cluster) Write(ctx context.Context, store *replica.Store, name string) error {
	api, err := c.api()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	for range maxConflicts {
		err = c.writeOnce(ctx, api, store, store.Get(name))
		if !apierrors.IsConflict(err) && !apierrors.IsAlreadyExists(err) {
			break
		}
		theirs, getErr := api.Get(ctx, replica.FileName(name), metav1.GetOptions{})
		if getErr != nil {
			return c.explain("read", getErr)
		}
		if theirs.Type != secretType {
			return fmt.Errorf("the Secret %s/%s belongs to somebody else; remove it, or write another acme.secretNamespace", c.namespace, theirs.Name)
		}
		c.take(theirs, store)
	}
	if err != nil {
		return c.explain("written", err)
	}
	return nil
}

func (c *Cluster) writeOnce(ctx context.Context, api typed.SecretInterface, store *replica.Store, r *replica.Record) (err error) {
	name := replica.FileName(r.Name)
	c.mu.Lock()
	known := c.known[name]
	digest := c.digest[name]
	listed := c.listed
	c.mu.Unlock()
	if !listed {
		return errors.New("they have not been read yet")
	} else if digest == r.Digest() {
		return nil
	}
	secret := &corev1.Secret{
		ObjectMeta: metav1.ObjectMeta{Name: name, Annotations: map[string]string{nameAnnotation: r.Name}},
		Type:       secretType, Data: map[string][]byte{dataKey: r.Encode()},
	}
	if known == nil {
		secret, err = api.Create(ctx, secret, metav1.CreateOptions{})
	} else {
		secret.ObjectMeta = known.ObjectMeta
		secret, err = api.Update(ctx, secret, metav1.UpdateOptions{})
	}
	if err == nil {
		c.take(secret, store)
	}
	return err
}

// Align writes the records that differ, and deletes the Secrets of those that the store has dropped.
func (c *Cluster) Align(ctx context.Context, store *replica.Store) error {
	api, err := c.api()
	if err != nil {
		return err
	}
	c.mu.Lock()
	left := maps.Clone(c.known)
	maps.DeleteFunc(left, func(name string, _ *corev1.Secret) bool { return c.digest[name] == "" }) // maybe of a later release
	c.mu.Unlock()
	for _, r := range store.All() {
		delete(left, replica.FileName(r.Name))
		if err := c.Write(ctx, store, r.Name); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	for name, secret := range left {
		err := api.Delete(ctx, name, metav1.DeleteOptions{Preconditions: &metav1.Preconditions{ResourceVersion: &secret.ResourceVersion}})
		if err != nil && !apierrors.IsNotFound(err) && !apierrors.IsConflict(err) {
			return c.explain("deleted", err)
		}
	}
	return nil
}

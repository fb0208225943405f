package apiserver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"testing"
	"time"

	authenticationv1 "k8s.io/api/authentication/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"

	"headgate/test/kit/product"
)

const requestTimeout = time.Minute // generous, for heavily loaded test hosts

// Apply applies the YAML or JSON documents in order, like `kubectl apply --server-side --force-conflicts`. A namespaced object that names
// no namespace goes to "default". After applying a Namespace, Apply waits until pods can be created in it.
func (c *Cluster) Apply(t testing.TB, manifests string) {
	t.Helper()
	c.forEachObject(t, manifests, func(ctx context.Context, client dynamic.ResourceInterface, o *unstructured.Unstructured) error {
		_, err := client.Apply(ctx, o.GetName(), o, metav1.ApplyOptions{FieldManager: "test", Force: true})
		if err == nil && o.GetKind() == "Namespace" {
			return c.waitServiceAccount(ctx, o.GetName())
		}
		return err
	})
}

// Delete deletes every object in manifests, without waiting for finalizers. It ignores objects that do not exist.
func (c *Cluster) Delete(t testing.TB, manifests string) {
	t.Helper()
	c.forEachObject(t, manifests, func(ctx context.Context, client dynamic.ResourceInterface, o *unstructured.Unstructured) error {
		if err := client.Delete(ctx, o.GetName(), metav1.DeleteOptions{}); !apierrors.IsNotFound(err) {
			return err
		}
		return nil
	})
}

// Namespace creates a namespace with a unique name that starts with prefix. When the test ends, it is deleted in the background.
func (c *Cluster) Namespace(t testing.TB, prefix string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), requestTimeout)
	defer cancel()
	ns, err := c.Client.CoreV1().Namespaces().Create(ctx,
		&corev1.Namespace{GenerateName: prefix + "-"}, metav1.CreateOptions{})
	product.Must(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), requestTimeout)
		defer cancel()
		_ = c.Client.CoreV1().Namespaces().Delete(ctx, ns.Name, metav1.DeleteOptions{})
	})
	product.Must(t, c.waitServiceAccount(ctx, ns.Name))
	return ns.Name
}

// ServiceAccountKubeconfig writes a kubeconfig for an existing ServiceAccount, and returns its path. The token in it is valid for an hour.
func (c *Cluster) ServiceAccountKubeconfig(t testing.TB, namespace, name string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), requestTimeout)
	defer cancel()
	token, err := c.Client.CoreV1().ServiceAccounts(namespace).CreateToken(ctx, name,
		&authenticationv1.TokenRequest{}, metav1.CreateOptions{})
	if err != nil {
		t.Fatalf("token for ServiceAccount %s/%s: %v", namespace, name, err)
	}
	cfg, err := clientcmd.LoadFromFile(c.KubeconfigPath)
	product.Must(t, err)
	for user := range cfg.AuthInfos {
		cfg.AuthInfos[user] = &clientcmdapi.AuthInfo{Token: token.Status.Token}
	}
	path := filepath.Join(t.TempDir(), "kubeconfig")
	product.Must(t, clientcmd.WriteToFile(*cfg, path))
	return path
}

// waitServiceAccount waits until a new namespace has its ServiceAccount "default". Before that, the API server rejects pods there.
func (c *Cluster) waitServiceAccount(ctx context.Context, namespace string) error {
	return product.Poll(requestTimeout, func() error {
		_, err := c.Client.CoreV1().ServiceAccounts(namespace).Get(ctx, "default", metav1.GetOptions{})
		return err
	})
}

type objectFunc func(context.Context, dynamic.ResourceInterface, *unstructured.Unstructured) error

func (c *Cluster) forEachObject(t testing.TB, manifests string, f objectFunc) {
	t.Helper()
	objects, err := decode(manifests)
	if err != nil {
		t.Fatalf("decode manifests: %v", err)
	}
	client, err := dynamic.NewForConfig(c.Config())
	product.Must(t, err)
	for _, o := range objects {
		ctx, cancel := context.WithTimeout(t.Context(), requestTimeout)
		err := c.callWithClient(ctx, client, o, f)
		cancel()
		if err != nil {
			t.Fatalf("%s %s/%s: %v", o.GetKind(), o.GetNamespace(), o.GetName(), err)
		}
	}
}

func (c *Cluster) callWithClient(ctx context.Context, client dynamic.Interface, o *unstructured.Unstructured, f objectFunc) error {
	kind := o.GroupVersionKind()
	var mapping *meta.RESTMapping
	// Retry, because a kind becomes available only shortly after its CRD was applied.
	if err := product.Poll(requestTimeout, func() (err error) {
		if mapping, err = c.mapper.RESTMapping(kind.GroupKind(), kind.Version); err != nil {
			c.mapper.Reset()
		}
		return err
	}); err != nil {
		return err
	}
	if mapping.Scope.Name() != meta.RESTScopeNameNamespace {
		return f(ctx, client.Resource(mapping.Resource), o)
	}
	if o.GetNamespace() == "" {
		o.SetNamespace(metav1.NamespaceDefault)
	}
	return f(ctx, client.Resource(mapping.Resource).Namespace(o.GetNamespace()), o)
}

func decode(manifests string) ([]*unstructured.Unstructured, error) {
	var objects []*unstructured.Unstructured
	const lookaheadBytes = 4096 // how far the decoder reads to tell JSON from YAML
	decoder := yaml.NewYAMLOrJSONDecoder(strings.NewReader(manifests), lookaheadBytes)
	for n := 1; ; n++ {
		o := &unstructured.Unstructured{}
		err := decoder.Decode(&o.Object)
		switch {
		case errors.Is(err, io.EOF):
			return objects, nil
		case err != nil:
			return nil, fmt.Errorf("document %d: %w", n, err)
		case len(o.Object) == 0:
			continue
		case o.IsList():
			err = o.EachListItem(func(item runtime.Object) error {
				objects = append(objects, item.(*unstructured.Unstructured))
				return nil
			})
			if err != nil {
				return nil, fmt.Errorf("document %d: %w", n, err)
			}
		default:
			objects = append(objects, o)
		}
	}
}

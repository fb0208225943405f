// Package clusterinput reads the input of a migration, which converts the objects of another gateway product for headgate. It lists the
// objects from a Kubernetes API server once, and never watches or writes. The converters themselves do no I/O.
package clusterinput

import (
	"context"
	"errors"
	"fmt"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	networkingv1 "k8s.io/api/networking/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/discovery"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"headgate/config"
	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
	"headgate/migrate/report"
	"headgate/sync/source/kubewatch"
)

// KubeconfigError means that the kubeconfig cannot be used, so the API server has not been contacted.
type KubeconfigError struct{ Err error }

func (e *KubeconfigError) Error() string { return e.Err.Error() }
func (e *KubeconfigError) Unwrap() error { return e.Err }

// The request timeout suits listing, but not watching.
func dynamicClient(kubeconfig, kubeContext, headgateVersion string) (dynamic.Interface, *rest.Config, error) {
	restConfig, err := kubewatch.ClientConfig(kubewatch.Config{Kubeconfig: kubeconfig, Context: kubeContext, Version: headgateVersion})
	if err != nil {
		return nil, nil, err
	}
	restConfig.Timeout = time.Minute
	client, err := dynamic.NewForConfig(restConfig)
	if err != nil {
		return nil, nil, fmt.Errorf("use %s: %w", kubeconfig, err)
	}
	return client, restConfig, nil
}

// Reader reads the objects of a cluster for a migration.
//
// A kind whose CRD is not installed has no objects. But an unreadable kind, such as one that RBAC forbids, is never treated as empty.
// If the migration requires the kind, the Reader fails. Otherwise it adds a finding to the migration report that the kind could not be
// assessed.
type Reader struct {
	client dynamic.Interface
	// versions has the preferred version of each resource that the cluster serves.
	versions map[schema.GroupResource]string
	// failedGroups has the API groups whose discovery has failed, for example because Calico's own API server is down.
	failedGroups map[string]error
	onUnreadable func(framework.Kind, report.Finding)
	reported     map[schema.GroupResource]bool
}

// ObjectHandler receives the objects that a Reader has read.
type ObjectHandler func(framework.Kind, *unstructured.Unstructured) error

// NewReader asks the cluster which kinds it serves.
func NewReader(kubeconfig, kubeContext, headgateVersion string, onUnreadable func(framework.Kind, report.Finding)) (*Reader, error) {
	client, restConfig, err := dynamicClient(kubeconfig, kubeContext, headgateVersion)
	if err != nil {
		return nil, &KubeconfigError{err}
	}
	discoveryClient, err := discovery.NewDiscoveryClientForConfig(restConfig)
	if err != nil {
		return nil, &KubeconfigError{fmt.Errorf("use %s: %w", kubeconfig, err)}
	}
	r := &Reader{
		client: client, onUnreadable: onUnreadable,
		versions: map[schema.GroupResource]string{}, failedGroups: map[string]error{}, reported: map[schema.GroupResource]bool{},
	}
	lists, err := discoveryClient.ServerPreferredResources()
	if partial, isPartial := errors.AsType[*discovery.ErrGroupDiscoveryFailed](err); isPartial {
		for groupVersion := range partial.Groups {
			r.failedGroups[groupVersion.Group] = apierrors.NewServiceUnavailable("the API " + groupVersion.String() + " is unavailable")
		}
	} else if err != nil {
		return nil, fmt.Errorf("list the kinds of the cluster: %w", err)
	}
	for _, list := range lists {
		groupVersion, _ := schema.ParseGroupVersion(list.GroupVersion) // the discovery client returns only valid values
		for _, resource := range list.APIResources {
			r.versions[schema.GroupResource{Group: groupVersion.Group, Resource: resource.Name}] = groupVersion.Version
		}
	}
	if len(r.versions) == 0 {
		return nil, fmt.Errorf("the server in %s lists no kinds; check that it is an API server", kubeconfig)
	}
	return r, nil
}

func resourceOf(k framework.Kind) schema.GroupResource {
	return schema.GroupResource{Group: k.Group, Resource: k.Resource}
}

func (r *Reader) VersionOf(k framework.Kind) string { return r.versions[resourceOf(k)] }

func (r *Reader) clientOf(k framework.Kind) dynamic.NamespaceableResourceInterface {
	return r.client.Resource(resourceOf(k).WithVersion(r.VersionOf(k)))
}

func (r *Reader) List(ctx context.Context, kinds []framework.Kind, add ObjectHandler) error {
	for _, k := range kinds {
		err := r.listKind(ctx, k, add)
		if err == nil {
			continue
		}
		tolerated := r.tolerateUnreadable(k, err)
		if !tolerated {
			return fmt.Errorf("read %s: %w", kubectlNameOf(k), err)
		}
	}
	return nil
}

func (r *Reader) listKind(ctx context.Context, k framework.Kind, add ObjectHandler) error {
	if r.VersionOf(k) == "" {
		return r.failedGroups[k.Group]
	}
	options := metav1.ListOptions{FieldSelector: k.FieldSelector, LabelSelector: k.LabelSelector, Limit: 500}
	for {
		page, err := r.clientOf(k).List(ctx, options)
		if err != nil {
			return err
		}
		for i := range page.Items {
			if err := add(k, &page.Items[i]); err != nil {
				return err
			}
		}
		options.Continue = page.GetContinue()
		if options.Continue == "" {
			return nil
		}
	}
}

// A missing object is not an error, because the migration reports the broken reference itself.
func (r *Reader) Get(ctx context.Context, k framework.Kind, key snapshot.Key, add ObjectHandler) error {
	object, err := r.clientOf(k).Namespace(key.Namespace).Get(ctx, key.Name, metav1.GetOptions{})
	if err == nil {
		err = add(k, object)
	}
	if err == nil || apierrors.IsNotFound(err) {
		return nil
	}
	tolerated := r.tolerateUnreadable(k, err)
	if !tolerated {
		return fmt.Errorf("read %s %s: %w", k.Kind, key, err)
	}
	return nil
}

// k.IfUnreadable tells the user what the migration cannot check without the kind. It is empty for a kind that is required.
func (r *Reader) tolerateUnreadable(k framework.Kind, err error) bool {
	finding := report.Finding{Level: report.Different, Subject: kubectlNameOf(k)}
	switch {
	case apierrors.IsForbidden(err) && k.IfUnreadable != "":
		finding.Message = "these objects were not examined, because the kubeconfig lacks permission to read them, so " + k.IfUnreadable + "; " +
			"use a kubeconfig that has it"
	case k.OnlyForNetworkPolicies:
		// The migration reads this kind only to warn of network policies that would block headgate. The generated files do not depend
		// on it, so any error is tolerable.
		finding.Message = fmt.Sprintf(
			"these objects were not examined, because listing them failed (%v), so %s; try again once 'kubectl get -A %s' works",
			err, k.IfUnreadable, finding.Subject)
		// Cause identifies the finding across runs, so it leaves out the text of the error, which may change.
		finding.Cause = report.CauseID(finding.Subject, k.IfUnreadable)
	default:
		return false
	}
	if !r.reported[resourceOf(k)] {
		r.reported[resourceOf(k)] = true
		r.onUnreadable(k, finding)
	}
	return true
}

// Network plugins such as Antrea and Calico define their own "networkpolicies", so their kinds also need the API group, as in
// networkpolicies.crd.antrea.io.
func kubectlNameOf(k framework.Kind) string {
	isBuiltIn := k.Group == networkingv1.GroupName || k.Group == appsv1.GroupName
	if k.OnlyForNetworkPolicies && !isBuiltIn {
		return resourceOf(k).String()
	}
	return k.Resource
}

// ListManifests calls add with the name and the JSON of each object of a kind in the configured namespaces.
func ListManifests(
	ctx context.Context, c config.Config, kubeContext, headgateVersion, kindName string, add func(name string, content []byte),
) error {
	client, restConfig, err := dynamicClient(c.Kubeconfig, kubeContext, headgateVersion)
	if err != nil {
		return err
	}
	if len(c.Namespaces) == 0 {
		c.Namespaces = []string{metav1.NamespaceAll}
	}
	clientset, err := kubernetes.NewForConfig(restConfig)
	if err != nil {
		return fmt.Errorf("use %s: %w", c.Kubeconfig, err)
	}
	kind, _ := snapshot.KindNamed(kindName) // callers name known kinds
	resource := schema.GroupVersionResource{Group: kind.Group, Version: kubewatch.ServedVersion(ctx, clientset, kind), Resource: kind.Resource}
	if resource.Version == "" { // the cluster does not serve the kind
		return nil
	}
	for _, namespace := range c.Namespaces {
		list, err := client.Resource(resource).Namespace(namespace).List(ctx, metav1.ListOptions{})
		if err != nil {
			return fmt.Errorf("list %s: %w", kind.Resource, err)
		}
		for _, item := range list.Items {
			content, err := item.MarshalJSON()
			if err != nil {
				return fmt.Errorf("read %s: %w", kind.Resource, err)
			}
			add(item.GetNamespace()+"/"+item.GetName(), content)
		}
	}
	return nil
}

package main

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
	"k8s.io/client-go/rest"

	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
	"headgate/migrate/report"
	"headgate/sync/source/kubewatch"
)

// dynamicClient is for commands that read a cluster once.
func dynamicClient(kubeconfig string) (dynamic.Interface, *rest.Config, error) {
	cluster, err := kubewatch.ClientConfig(kubewatch.Config{Kubeconfig: kubeconfig, Version: version})
	if err != nil {
		return nil, nil, err
	}
	cluster.Timeout = time.Minute
	client, err := dynamic.NewForConfig(cluster)
	if err != nil {
		return nil, nil, fmt.Errorf("use %s: %w", kubeconfig, err)
	}
	return client, cluster, nil
}

// clusterReader reads the objects of a cluster for a migration. Its constructor, list and get return errors that have an exit code.
//
// A kind that is not installed has no objects. A kind that cannot be read never passes for an empty one: the reader either reports it as
// not judged or fails, as framework.Kind specifies.
type clusterReader struct {
	client dynamic.Interface
	// versions has the preferred version of each resource that the cluster serves.
	versions map[schema.GroupResource]string
	// failedGroups has the API groups whose discovery has failed, for example because Calico's own API server is down.
	failedGroups map[string]error
	// onUnreadable is called once for each kind that the migration has to do without, and reported has those kinds.
	onUnreadable func(framework.Kind, report.Finding)
	reported     map[schema.GroupResource]bool
}

// objectHandler receives the objects that a clusterReader has read.
type objectHandler func(framework.Kind, *unstructured.Unstructured) error

// newClusterReader asks the cluster which kinds it serves.
func newClusterReader(kubeconfig string, onUnreadable func(framework.Kind, report.Finding)) (*clusterReader, error) {
	client, cluster, err := dynamicClient(kubeconfig)
	if err != nil {
		return nil, usageError(err)
	}
	finder, err := discovery.NewDiscoveryClientForConfig(cluster)
	if err != nil {
		return nil, usageError(fmt.Errorf("use %s: %w", kubeconfig, err))
	}
	r := &clusterReader{
		client: client, onUnreadable: onUnreadable,
		versions: map[schema.GroupResource]string{}, failedGroups: map[string]error{}, reported: map[schema.GroupResource]bool{},
	}
	lists, err := finder.ServerPreferredResources()
	if partial, is := errors.AsType[*discovery.ErrGroupDiscoveryFailed](err); is {
		for version := range partial.Groups {
			r.failedGroups[version.Group] = apierrors.NewServiceUnavailable("the API " + version.String() + " is unavailable")
		}
	} else if err != nil {
		return nil, &exitError{exitUnreachable, fmt.Errorf("list the kinds of the cluster: %w", err)}
	}
	for _, list := range lists {
		version, _ := schema.ParseGroupVersion(list.GroupVersion) // the client has written it
		for _, resource := range list.APIResources {
			r.versions[schema.GroupResource{Group: version.Group, Resource: resource.Name}] = version.Version
		}
	}
	if len(r.versions) == 0 {
		return nil, &exitError{exitUnreachable, fmt.Errorf("the server in %s lists no kinds; check that it is an API server", kubeconfig)}
	}
	return r, nil
}

func resourceOf(k framework.Kind) schema.GroupResource {
	return schema.GroupResource{Group: k.Group, Resource: k.Resource}
}

// versionOf returns "" if the cluster does not serve the kind.
func (r *clusterReader) versionOf(k framework.Kind) string { return r.versions[resourceOf(k)] }

func (r *clusterReader) clientOf(k framework.Kind) dynamic.NamespaceableResourceInterface {
	return r.client.Resource(resourceOf(k).WithVersion(r.versionOf(k)))
}

// list passes the objects of the kinds, from all namespaces, to add.
func (r *clusterReader) list(ctx context.Context, kinds []framework.Kind, add objectHandler) error {
	for _, k := range kinds {
		if err := r.listKind(ctx, k, add); err != nil && !r.continueWithout(k, err) {
			return &exitError{exitUnreachable, fmt.Errorf("read %s: %w", subjectOfKind(k), err)}
		}
	}
	return nil
}

func (r *clusterReader) listKind(ctx context.Context, k framework.Kind, add objectHandler) error {
	if r.versionOf(k) == "" {
		return r.failedGroups[k.Group] // nil if the kind is not installed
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
		if options.Continue = page.GetContinue(); options.Continue == "" {
			return nil
		}
	}
}

// get passes one object to add. A missing object is no error, because the migration reports it where it is referenced.
func (r *clusterReader) get(ctx context.Context, k framework.Kind, key snapshot.Key, add objectHandler) error {
	object, err := r.clientOf(k).Namespace(key.Namespace).Get(ctx, key.Name, metav1.GetOptions{})
	if err == nil {
		err = add(k, object)
	}
	if err != nil && !apierrors.IsNotFound(err) && !r.continueWithout(k, err) {
		return &exitError{exitUnreachable, fmt.Errorf("read %s %s: %w", k.Kind, key, err)}
	}
	return nil
}

// continueWithout decides whether the migration can continue after reading a kind has failed. If so, it reports the kind as not judged.
func (r *clusterReader) continueWithout(k framework.Kind, err error) bool {
	finding := report.Finding{Level: report.Different, Subject: subjectOfKind(k)}
	switch {
	case apierrors.IsForbidden(err) && k.IfUnreadable != "":
		finding.Message = "not judged: the kubeconfig may not read them, so " + k.IfUnreadable + "; use one that may"
	case k.OnlyForNetworkPolicies:
		finding.Message = fmt.Sprintf("not judged: listing them has failed (%v), so %s; try again once 'kubectl get -A %s' works",
			err, k.IfUnreadable, finding.Subject)
		finding.Cause = report.CauseID(finding.Subject, k.IfUnreadable) // the text of the error may change between runs
	default:
		return false
	}
	if !r.reported[resourceOf(k)] {
		r.reported[resourceOf(k)] = true
		r.onUnreadable(k, finding)
	}
	return true
}

// subjectOfKind names a kind as kubectl accepts it. The network policies of other products get their API group, as in
// networkpolicies.crd.antrea.io, because several groups use the same names.
func subjectOfKind(k framework.Kind) string {
	if k.OnlyForNetworkPolicies && k.Group != networkingv1.GroupName && k.Group != appsv1.GroupName {
		return resourceOf(k).String()
	}
	return k.Resource
}

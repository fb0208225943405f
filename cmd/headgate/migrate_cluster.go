package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"

	"headgate/gateway/snapshot"
	"headgate/migrate/ingressnginx"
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

// installationReader adds the objects of a cluster to the input of a migration.
type installationReader struct {
	client dynamic.Interface
	input  *ingressnginx.Input
}

// readInstallation returns errors that have an exit code.
func readInstallation(ctx context.Context, kubeconfig string, input *ingressnginx.Input, o ingressnginx.Options) error {
	client, _, err := dynamicClient(kubeconfig)
	if err != nil {
		return usageError(err)
	}
	reader := installationReader{client, input}
	resources := ingressnginx.Resources()
	for _, r := range resources {
		if r.ByName {
			continue
		}
		if err := reader.tolerate(r, reader.list(ctx, r)); err != nil {
			return err
		}
	}
	for range 2 { // the first ConfigMaps may name others
		wanted, err := input.Wanted(o)
		if err != nil {
			return usageError(err)
		}
		for _, ref := range wanted {
			r := resources[slices.IndexFunc(resources, func(r ingressnginx.Resource) bool { return r.Kind == ref.Kind })]
			if err := reader.tolerate(r, reader.get(ctx, r, ref.Key)); err != nil {
				return err
			}
		}
	}
	return nil
}

// tolerate goes on without an optional kind that may not be read.
func (c installationReader) tolerate(r ingressnginx.Resource, err error) error {
	switch {
	case apierrors.IsForbidden(err) && r.Without != "":
		c.input.Forbid(r)
	case err != nil:
		return &exitError{exitUnreachable, fmt.Errorf("read %s: %w", r.Name, err)}
	}
	return nil
}

func (c installationReader) resource(r ingressnginx.Resource) dynamic.NamespaceableResourceInterface {
	return c.client.Resource(schema.GroupVersionResource{Group: r.Group, Version: "v1", Resource: r.Name})
}

func (c installationReader) list(ctx context.Context, r ingressnginx.Resource) error {
	return listAll(ctx, c.resource(r), metav1.ListOptions{FieldSelector: r.Fields, LabelSelector: r.Labels}, func(o *unstructured.Unstructured) error { return c.add(r, o) })
}

// listAll reads a list in pages.
func listAll(ctx context.Context, resource dynamic.ResourceInterface, options metav1.ListOptions, add func(*unstructured.Unstructured) error) error {
	options.Limit = 500
	for {
		page, err := resource.List(ctx, options)
		if err != nil {
			return err
		}
		for i := range page.Items {
			if err := add(&page.Items[i]); err != nil {
				return err
			}
		}
		if options.Continue = page.GetContinue(); options.Continue == "" {
			return nil
		}
	}
}

func (c installationReader) get(ctx context.Context, r ingressnginx.Resource, key snapshot.Key) error {
	object, err := c.resource(r).Namespace(key.Namespace).Get(ctx, key.Name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return nil // the report says so
	}
	if err != nil {
		return err
	}
	return c.add(r, object)
}

func (c installationReader) add(r ingressnginx.Resource, object *unstructured.Unstructured) error {
	content, err := object.MarshalJSON()
	if err != nil {
		return err
	}
	return c.input.AddLive(ingressnginx.Ref{Kind: r.Kind, Key: snapshot.Key{Namespace: object.GetNamespace(), Name: object.GetName()}}, content)
}

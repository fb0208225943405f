package kubewatch

import (
	"context"
	"slices"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes"

	"headgate/gateway/snapshot"
)

// Installed reports whether the cluster has a kind. In doubt, it returns true. It uses the discovery API, which every user may read. A
// list request would not do, because without RBAC permission it is denied whether or not the resource exists.
func Installed(ctx context.Context, client kubernetes.Interface, kind snapshot.Kind) bool {
	return !kind.IsCustomResource || ServedVersion(ctx, client, kind) != ""
}

// ServedVersion returns the newest version of a kind that the API server serves, or "" if the kind is not installed.
func ServedVersion(ctx context.Context, client kubernetes.Interface, kind snapshot.Kind) string {
	for _, version := range versionsOf(ctx, client, kind) {
		kind.Version = version
		if !kind.IsCustomResource || isServed(ctx, client, kind) {
			return kind.Version
		}
	}
	return ""
}

// versionsOf lists the preferred version first.
func versionsOf(ctx context.Context, client kubernetes.Interface, kind snapshot.Kind) (versions []string) {
	if kind.Foreign() {
		var group metav1.APIGroup
		if err := discover(ctx, client, &group, kind.Group); err == nil || apierrors.IsNotFound(err) {
			for _, v := range group.Versions {
				versions = append(versions, v.Version)
			}
			return versions
		}
	}
	return append([]string{kind.Version}, kind.OlderVersions...)
}

// isServed reports whether the API server serves kind.Version. If discovery fails without a definite result, the kind is assumed to
// exist.
//
// kind.RequiredSibling can name a second resource that the API group must have too. It exists for Calico, which can serve the same API
// group in two ways:
//   - Through CRDs. The group then has the sibling resource "ipamblocks", and headgate reads the kind.
//   - Through its own aggregated API server, which only mirrors other objects. The sibling is then missing, and headgate ignores the kind.
func isServed(ctx context.Context, client kubernetes.Interface, kind snapshot.Kind) bool {
	var served metav1.APIResourceList
	if err := discover(ctx, client, &served, kind.Group, kind.Version); err != nil {
		if apierrors.IsNotFound(err) {
			return false
		}
		// After any other error, assume that the kind exists. The exception is a 503 for a kind with a RequiredSibling while the main API server
		// is ready. That server would answer for its own CRDs, so the 503 must come from an aggregated API server that is down.
		isAggregatedServerDown := kind.RequiredSibling != "" && apierrors.IsServiceUnavailable(err) &&
			checkReadyPatiently(ctx, client.Discovery().RESTClient()) == nil
		return !isAggregatedServerDown
	}
	hasResource := func(resource string) bool {
		return slices.ContainsFunc(served.APIResources, func(r metav1.APIResource) bool { return r.Name == resource })
	}
	hasSibling := kind.RequiredSibling == "" || hasResource(kind.RequiredSibling)
	return hasResource(kind.Resource) && hasSibling
}

func discover(ctx context.Context, client kubernetes.Interface, into runtime.Object, path ...string) error {
	ctx, cancel := context.WithTimeout(ctx, optionalKindTimeout)
	defer cancel()
	segments := append([]string{"/apis"}, path...)
	return client.Discovery().RESTClient().Get().AbsPath(segments...).Do(ctx).Into(into)
}

// apiGroups caches the cluster's list of API groups. headgate looks for the policies of many other products, and this lets a single
// request rule out all products that are not installed.
type apiGroups struct {
	mu        sync.Mutex // guards the fields below, and is held during the request
	fetchedAt time.Time
	list      *metav1.APIGroupList // nil if the last request failed
}

// lacks reports whether a group is definitely absent, according to a list from a ready API server that is at most maxAge old.
func (g *apiGroups) lacks(ctx context.Context, client kubernetes.Interface, group string, maxAge time.Duration) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if time.Since(g.fetchedAt) > maxAge {
		g.list = &metav1.APIGroupList{}
		err := checkReadyPatiently(ctx, client.Discovery().RESTClient())
		if err == nil {
			err = discover(ctx, client, g.list)
		}
		if err != nil {
			g.list = nil
		}
		g.fetchedAt = time.Now()
	}
	return g.list != nil && !slices.ContainsFunc(g.list.Groups, func(known metav1.APIGroup) bool { return known.Name == group })
}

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

// Installed is false only if the API server says that it does not have the kind. It asks discovery, which every user may:
// a list that no role allows is refused whether or not the resource exists.
func Installed(ctx context.Context, client kubernetes.Interface, kind snapshot.Kind) bool {
	return !kind.Custom || ServedVersion(ctx, client, kind) != ""
}

// ServedVersion returns the newest version of a kind that is Installed, or "".
func ServedVersion(ctx context.Context, client kubernetes.Interface, kind snapshot.Kind) string {
	for _, kind.Version = range versionsOf(ctx, client, kind) {
		if !kind.Custom || serves(ctx, client, kind) {
			return kind.Version
		}
	}
	return ""
}

// versionsOf lists the versions that can be read, the best one first. For a policy of another product, any will do.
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
	return append([]string{kind.Version}, kind.Older...)
}

func serves(ctx context.Context, client kubernetes.Interface, kind snapshot.Kind) bool {
	var served metav1.APIResourceList
	if err := discover(ctx, client, &served, kind.Group, kind.Version); err != nil {
		// From a ready API server, 503 means that the group belongs to an aggregated one, and not to CRDs.
		return !apierrors.IsNotFound(err) && (kind.Beside == "" || !apierrors.IsServiceUnavailable(err) || poll(ctx, client.Discovery().RESTClient()) != nil)
	}
	lists := func(resource string) bool {
		return slices.ContainsFunc(served.APIResources, func(r metav1.APIResource) bool { return r.Name == resource })
	}
	return lists(kind.Resource) && (kind.Beside == "" || lists(kind.Beside))
}

func discover(ctx context.Context, client kubernetes.Interface, into runtime.Object, path ...string) error {
	ctx, cancel := context.WithTimeout(ctx, optionalTimeout)
	defer cancel()
	return client.Discovery().RESTClient().Get().AbsPath(append([]string{"/apis"}, path...)...).Do(ctx).Into(into)
}

// apiGroups lets the policies of all products that a cluster lacks share one look at discovery.
type apiGroups struct {
	mu    sync.Mutex // guards what follows, and is held while the API server is asked
	asked time.Time
	list  *metav1.APIGroupList // nil without an answer
}

// lacks reports whether a ready API server has said, within maxAge, that it has no such group.
func (g *apiGroups) lacks(ctx context.Context, client kubernetes.Interface, group string, maxAge time.Duration) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if time.Since(g.asked) > maxAge {
		g.list = &metav1.APIGroupList{}
		if poll(ctx, client.Discovery().RESTClient()) != nil || discover(ctx, client, g.list) != nil {
			g.list = nil
		}
		g.asked = time.Now()
	}
	return g.list != nil && !slices.ContainsFunc(g.list.Groups, func(known metav1.APIGroup) bool { return known.Name == group })
}

package doctor

import (
	"context"
	"errors"
	"net/http"

	"k8s.io/client-go/rest"

	"headgate/sync/source/kubewatch"
	"headgate/sync/source/rbac"
)

// checkCARotation reports whether headgate would follow a rotation of the cluster's CA without a new kubeconfig. It can do so if it may
// read the ConfigMap in which Kubernetes publishes that CA.
func (r *checker) checkCARotation(ctx context.Context, config *rest.Config, client *http.Client) {
	// The ConfigMap is read in the namespace of headgate's ServiceAccount. The namespace is "" if a rotation cannot be followed at all,
	// because the kubeconfig has no CA or connects through a proxy.
	namespace := kubewatch.OwnNamespace(config)
	if namespace == "" || !r.isDoctor {
		return
	}
	const notFollowed = "a rotation of the cluster's CA will need a new kubeconfig, because the ConfigMap %s/%s cannot be used: %v"
	switch _, err := kubewatch.ReadCABundle(ctx, config, client, namespace); {
	case err == nil:
		r.ok("headgate can follow a rotation of the cluster's CA, because it can read the ConfigMap %s/%s", namespace, rbac.RootCAConfigMap)
	case errors.Is(err, kubewatch.ErrCABundleForbidden): // checkPermissions already warns about this
	case errors.Is(err, kubewatch.ErrCABundleMissing), errors.Is(err, kubewatch.ErrCABundleUnrelated):
		// The ConfigMap does not exist, or its CA has not issued the API server's certificate. Some clusters are set up that way.
		r.ok(notFollowed, namespace, rbac.RootCAConfigMap, err)
	default:
		const advice = "check the health of the API server"
		r.warn(notFollowed, namespace, rbac.RootCAConfigMap, err).fix(advice)
	}
}

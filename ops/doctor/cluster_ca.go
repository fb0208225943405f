package doctor

import (
	"context"
	"errors"
	"net/http"

	"k8s.io/client-go/rest"

	"headgate/sync/source/kubewatch"
	"headgate/sync/source/rbac"
)

// checkCARotation reports whether headgate would follow a rotation of the cluster's CA without a new kubeconfig. It can do so if it
// may read the ConfigMap in which Kubernetes publishes that CA. Only `headgate doctor` runs this check.
func (r *checker) checkCARotation(ctx context.Context, config *rest.Config, client *http.Client) {
	namespace := kubewatch.OwnNamespace(config)
	if namespace == "" || !r.isDoctor { // The namespace is "" if the kubeconfig has no CA, or names a proxy.
		return
	}
	const notFollowed = "a rotation of the cluster's CA will need a new kubeconfig, because the ConfigMap %s/%s cannot be used: %v"
	switch _, err := kubewatch.ReadAuthorities(ctx, config, client, namespace); {
	case err == nil:
		r.ok("a rotation of the cluster's CA is followed through the ConfigMap %s/%s", namespace, rbac.RootCAConfigMap)
	case errors.Is(err, kubewatch.ErrAuthoritiesForbidden): // checkPermissions already warns about this
	case errors.Is(err, kubewatch.ErrAuthoritiesMissing), errors.Is(err, kubewatch.ErrAuthoritiesUnrelated):
		r.ok(notFollowed, namespace, rbac.RootCAConfigMap, err) // this is a property of the cluster, not a fault
	default:
		r.warn("check the health of the API server", notFollowed, namespace, rbac.RootCAConfigMap, err)
	}
}

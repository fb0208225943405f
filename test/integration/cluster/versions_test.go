package cluster

import (
	"strings"
	"testing"

	"headgate/gateway/snapshot"
	"headgate/test/kit/apiserver"
)

// `headgate bootstrap` must succeed (exit code 0) with a warning if the cluster's Gateway API is too old or too new.
func TestBootstrapWithAnUnsupportedGatewayAPI(t *testing.T) {
	t.Parallel()
	cluster := apiserver.Start(t)
	// Too old: install a GatewayClass CRD that serves only v1beta1, and not v1.
	kind, _ := snapshot.KindNamed("GatewayClass")
	kind.Version = "v1beta1"
	cluster.Install(t, kind)
	const noFlags, wantExitCode = "", 0
	runBootstrap(t, cluster.KubeconfigPath, noFlags, wantExitCode, "created GatewayClass headgate", "WARNING Gateway API 0.x is not supported")

	// Too new: the CRD also serves v1, and its annotation names a future release.
	newer := strings.Replace(apiserver.CRD(kind), "annotations: {", "annotations: {gateway.networking.k8s.io/bundle-version: v1.99.0, ", 1)
	// The CRD's manifest ends with the list spec.versions, so appending an item adds a version.
	cluster.Apply(t, newer+"  - {name: v1, served: true, storage: false, "+
		"schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}")
	cluster.AwaitResource(t, kind.Group+"/v1", kind.Resource)
	runBootstrap(t, cluster.KubeconfigPath, noFlags, wantExitCode, "WARNING Gateway API v1.99.0 is not tested", "on a test cluster")
}

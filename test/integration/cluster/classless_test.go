package cluster

import (
	"fmt"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/gateway/snapshot"
	"headgate/sync/source/kubewatch"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

// hostsAgreeOnIngressesWithoutAClass checks how a new host learns which Ingresses without an ingressClassName it must serve. The
// leader lists them in an annotation of the leader-election Lease, and each host reads that list when it starts.
func hostsAgreeOnIngressesWithoutAClass(t *testing.T, cluster *apiserver.Cluster) {
	kubeconfig := applyShippedRoles(t, cluster)
	watchConfig := kubewatch.Config{
		Kubeconfig: kubeconfig, Version: "test", Lease: snapshot.Key{Namespace: "headgate-system", Name: "edge-status"},
	}
	expectNewHostReads := func(want *snapshot.Classless) {
		t.Helper()
		source, _ := startSource(t, watchConfig)
		if got := awaitCurrentSnapshot(t, source).Classless; !got.Equal(want) {
			t.Errorf("a new host reads %+v, want %+v", got, want)
		}
	}
	expectNewHostReads(nil)

	leader := startEdgeHostWithConfig(t, watchConfig, "host-1", nil)
	web := []snapshot.Key{{Namespace: "shop", Name: "web"}}
	leader.update(func() { leader.classless = web })
	leader.awaitLeadership(t)
	product.Eventually(t, func() error {
		lease, err := cluster.Client.CoordinationV1().Leases("headgate-system").Get(t.Context(), "edge-status", metav1.GetOptions{})
		if err == nil && lease.Annotations[snapshot.ClasslessAnnotation] != "shop/web" {
			err = fmt.Errorf("annotations %v", lease.Annotations)
		}
		return err
	})
	expectNewHostReads(&snapshot.Classless{Served: web})
	leader.stopWriter()
	expectNewHostReads(&snapshot.Classless{Served: web})
}

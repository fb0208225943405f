package cluster

import (
	"fmt"
	"testing"

	coordinationv1 "k8s.io/api/coordination/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/gateway/snapshot"
	"headgate/sync/source/kubewatch"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

// hostsAgreeOnIngressesWithoutAClass by what the one that writes has noted on the Lease.
func hostsAgreeOnIngressesWithoutAClass(t *testing.T, c *apiserver.Cluster) {
	kubeconfig := shippedRoles(t, c)
	read := kubewatch.Config{Kubeconfig: kubeconfig, Version: "test", Lease: snapshot.Key{Namespace: "headgate-system", Name: "edge-status"}}
	joins := func(want *snapshot.Classless) {
		t.Helper()
		source, _ := watching(t, read)
		if got := complete(t, source).Classless; !got.Equal(want) {
			t.Errorf("a host that joins hears of %+v, want %+v", got, want)
		}
	}
	joins(nil)

	// A release that notes nothing holds the Lease.
	held := &coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Name: "edge-status"}}
	now := metav1.NowMicro()
	held.Spec.RenewTime = &now
	if _, err := c.Client.CoordinationV1().Leases("headgate-system").Create(t.Context(), held, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	joins(&snapshot.Classless{All: true})

	e := newEdgeOf(t, read, "host-1", nil)
	web := []snapshot.Key{{Namespace: "shop", Name: "web"}}
	e.set(func() { e.classless = web })
	e.leads(t)
	product.Eventually(t, func() error {
		lease, err := c.Client.CoordinationV1().Leases("headgate-system").Get(t.Context(), "edge-status", metav1.GetOptions{})
		if err == nil && lease.Annotations[snapshot.ClasslessAnnotation] != "shop/web" {
			err = fmt.Errorf("annotations %v", lease.Annotations)
		}
		return err
	})
	joins(&snapshot.Classless{Served: web})
	e.stop()
	joins(&snapshot.Classless{Served: web})
}

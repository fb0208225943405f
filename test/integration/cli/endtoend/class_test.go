package endtoend

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"headgate/gateway/snapshot"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

func ingressWithoutClass(name string) string {
	return strings.Replace(ingress(name, name+".test", ""), "  ingressClassName: edge\n", "", 1)
}

// Kubernetes assigns a default IngressClass only to Ingresses that are created after the class. A fresh headgate installation ignores older
// Ingresses without a class, unless the leader-election Lease lists them as served.
func TestDefaultIngressClassAndOlderIngresses(t *testing.T) {
	t.Parallel()
	cluster := apiserver.Start(t)
	cluster.Apply(t, product.Read(t, "../../../../packaging/rbac.yaml"))
	cluster.Apply(t, "apiVersion: v1\nkind: Namespace\nmetadata: {name: shop}\n")
	cluster.Apply(t, ingressWithoutClass("old"))
	cluster.Apply(t, `
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: edge, annotations: {ingressclass.kubernetes.io/is-default-class: "true"}}
spec: {controller: headgate.io/ingress}
`)
	product.Eventually(t, func() error { // retry, because the API server's cache of classes may be stale
		cluster.Delete(t, ingressWithoutClass("new"))
		cluster.Apply(t, ingressWithoutClass("new"))
		created, err := cluster.Client.NetworkingV1().Ingresses("shop").Get(t.Context(), "new", metav1.GetOptions{})
		if err == nil && created.Spec.IngressClassName == nil {
			err = fmt.Errorf("the API server has not set the default class")
		}
		return err
	})
	kubeconfig := cluster.ServiceAccountKubeconfig(t, "headgate-system", "headgate")

	// The Ingresses have no endpoints, so a served Ingress returns 503, and an ignored one returns 404.
	const served = http.StatusServiceUnavailable
	freshHost := startGateway(t, kubeconfig)
	freshHost.awaitStatusCode("http://new.test/", served)
	freshHost.awaitStatusCode("http://old.test/", http.StatusNotFound)
	leases := cluster.Client.CoordinationV1().Leases("headgate-system")
	product.Eventually(t, func() error {
		lease, err := leases.Get(t.Context(), "edge-status", metav1.GetOptions{})
		if err == nil && lease.Annotations == nil {
			err = fmt.Errorf("the Lease has no annotation yet")
		}
		return err
	})
	freshHost.stop()

	// An earlier host has served this Ingress, and has recorded that.
	patch := fmt.Sprintf(`{"metadata":{"annotations":{%q:"shop/old"}}}`, snapshot.ClasslessAnnotation)
	if _, err := leases.Patch(t.Context(), "edge-status", types.MergePatchType, []byte(patch), metav1.PatchOptions{}); err != nil {
		t.Fatal(err)
	}
	startHostThatServesBoth := func() {
		host := startGateway(t, kubeconfig)
		host.awaitStatusCode("http://unknown.test/", http.StatusNotFound) // Until its routes are loaded, every request gets 503.
		host.awaitStatusCode("http://new.test/", served)
		host.awaitStatusCode("http://old.test/", served)
	}
	startHostThatServesBoth()
	product.Eventually(t, func() error {
		list, err := cluster.Client.EventsV1().Events("shop").List(t.Context(), metav1.ListOptions{})
		if err != nil {
			return err
		}
		for _, e := range list.Items {
			if e.Regarding.Name == "old" && e.Reason == "ClassMissing" && strings.HasSuffix(e.Note, "write ingressClassName: edge") {
				return nil
			}
		}
		return fmt.Errorf("no Event names the class to set: %d Events", len(list.Items))
	})
	startHostThatServesBoth() // It joins while the first one leads.
}

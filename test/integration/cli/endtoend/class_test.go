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

// classless is an Ingress that names no class.
func classless(name string) string {
	return strings.Replace(ingress(name, name+".test", ""), "  ingressClassName: edge\n", "", 1)
}

// TestTheDefaultClassInACluster brings Ingresses that are created after it. Older ones stay with whoever served them: nobody, or
// the hosts that run a previous release.
func TestTheDefaultClassInACluster(t *testing.T) {
	t.Parallel()
	cluster := apiserver.Start(t)
	cluster.Apply(t, product.Read(t, "../../../../packaging/rbac.yaml"))
	cluster.Apply(t, "apiVersion: v1\nkind: Namespace\nmetadata: {name: shop}\n")
	cluster.Apply(t, classless("old"))
	cluster.Apply(t, `
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: edge, annotations: {ingressclass.kubernetes.io/is-default-class: "true"}}
spec: {controller: headgate.io/ingress}
`)
	product.Eventually(t, func() error { // the API server looks the class up in a cache
		cluster.Delete(t, classless("new"))
		cluster.Apply(t, classless("new"))
		o, err := cluster.Client.NetworkingV1().Ingresses("shop").Get(t.Context(), "new", metav1.GetOptions{})
		if err == nil && o.Spec.IngressClassName == nil {
			err = fmt.Errorf("no class is written")
		}
		return err
	})
	kubeconfig := cluster.ServiceAccountKubeconfig(t, "headgate-system", "headgate")

	// Whatever is served has no peers here.
	const served = http.StatusServiceUnavailable
	first := start(t, kubeconfig)
	first.answers("http://new.test/", served)
	first.answers("http://old.test/", http.StatusNotFound)
	leases := cluster.Client.CoordinationV1().Leases("headgate-system")
	product.Eventually(t, func() error {
		lease, err := leases.Get(t.Context(), "edge-status", metav1.GetOptions{})
		if err == nil && lease.Annotations == nil {
			err = fmt.Errorf("nothing is noted for hosts that join")
		}
		return err
	})
	first.stop()

	// A former release writes no such annotation.
	patch := fmt.Sprintf(`{"metadata":{"annotations":{%q:null}}}`, snapshot.ClasslessAnnotation)
	if _, err := leases.Patch(t.Context(), "edge-status", types.MergePatchType, []byte(patch), metav1.PatchOptions{}); err != nil {
		t.Fatal(err)
	}
	second := start(t, kubeconfig)
	second.answers("http://new.test/", served)
	second.answers("http://old.test/", served)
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
		return fmt.Errorf("nobody is told which class to write: %d Events", len(list.Items))
	})
	third := start(t, kubeconfig)
	third.answers("http://new.test/", served)
	third.answers("http://old.test/", served)
}

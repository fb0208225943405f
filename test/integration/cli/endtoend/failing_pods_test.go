package endtoend

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

func TestAReadyPodThatRefusesConnections(t *testing.T) {
	t.Parallel()
	cluster := apiserver.Start(t, apiserver.WithPods())
	cluster.Apply(t, shopManifests+"\n---\n"+ingress("web", "shop.test", ""))
	g := startGateway(t, cluster.KubeconfigPath)
	g.awaitStatusCode("http://shop.test/", http.StatusOK)
	service, err := cluster.Client.CoreV1().Services("shop").Get(t.Context(), "web", metav1.GetOptions{})
	product.Must(t, err)
	cluster.Apply(t, product.Service{Name: "web", Namespace: "shop", PortName: service.Spec.Ports[0].Name}.Slice("worker", "10.244.9.9:81"))
	product.Within(t, 2*time.Minute, func() error {
		if got, err := g.get("http://shop.test/"); got.Status != http.StatusOK {
			t.Fatalf("a retry must hide the pod: %+v, %v", got, err)
		}
		options := metav1.ListOptions{FieldSelector: "reason=EndpointsFailing,involvedObject.kind=Ingress"}
		events, err := cluster.Client.CoreV1().Events("shop").List(t.Context(), options)
		if err == nil && (len(events.Items) == 0 || !strings.Contains(events.Items[0].Message, "10.244.9.9:81")) {
			return fmt.Errorf("the Events are %v", events.Items)
		}
		return err
	})
}

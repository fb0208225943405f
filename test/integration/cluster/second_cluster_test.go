package cluster

import (
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

const secondClusterIngress = `
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {namespace: %s, name: %s}
spec:
  ingressClassName: headgate
  rules: [{host: %[2]s.test, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: %[2]s, port: {number: 80}}}}]}}]
`

func startEmptyPod(t *testing.T, ip string) (address string) {
	listener, err := net.Listen("tcp", ip+":0")
	product.Must(t, err)
	server := &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { _ = server.Close() })
	return listener.Addr().String()
}

// testSecondClusterCommands tests the CLI against a daemon with two clusters. "blue" is a folder of manifests. It is the home cluster,
// which means that it defines the routes. "green" is a real cluster that only provides endpoints, with minimal roles. At first, green lacks
// the Service cart.
func testSecondClusterCommands(t *testing.T, green *apiserver.Cluster) {
	shop := green.Namespace(t, "shop")
	kubeconfig := filepath.Join(t.TempDir(), "green.kubeconfig")
	flags := "--service-account headgate-system/endpoints-reader --endpoints-only --namespaces " + shop
	const wantExitCode = 0
	runBootstrap(t, green.KubeconfigPath, flags+" --out "+kubeconfig, wantExitCode)
	web := product.Service{Namespace: shop, Name: "web"}
	cart := product.Service{Namespace: shop, Name: "cart", Annotations: "headgate.io/reach: nodeport", Spec: "selector: {app: cart}"}
	bluePod, greenPod := startEmptyPod(t, "10.244.73.1"), startEmptyPod(t, "10.244.74.1")
	green.Apply(t, web.At(greenPod))

	settings := "status: {enabled: false}\n" +
		fmt.Sprintf("clusters: [{name: blue, home: true}, {name: green, kubeconfig: %q, namespaces: [%s]}]\n", kubeconfig, shop)
	g := product.NewGateway(t, settings)
	g.Write("shop.yaml", product.Class("headgate"), web.At(bluePod), cart.At(bluePod),
		fmt.Sprintf(secondClusterIngress, shop, "web"), fmt.Sprintf(secondClusterIngress, shop, "cart"))
	g.Start()
	g.Settle(t)
	awaitCommandOutput := func(command, want string) {
		t.Helper()
		product.AwaitText(t, want, func() string { return g.Output(strings.Fields(command)...) })
	}
	awaitCommandOutput("clusters", "green does not serve "+shop+"/cart")
	awaitCommandOutput("check", "green: 1 of 2 Services are missing")
	// `headgate compare` checks whether the clusters respond alike. To do so, it must direct its requests to a chosen cluster. The proxy
	// allows that only for client IPs in the setting clusterTestNetworks. That setting is still missing, so the output must mention it.
	awaitCommandOutput("compare --cluster green --host web.test --rate 1000", "clusterTestNetworks")

	g.Configure(settings + "clusterTestNetworks: [127.0.0.0/8]\nreach: {companions: true}")
	product.Must(t, g.Command("reload").Run())
	g.Settle(t)
	// web responds alike in both clusters, but cart does not exist in green.
	awaitCommandOutput("compare --cluster green --host web.test --rate 1000", "with status 200")
	awaitCommandOutput("compare --cluster green --host cart.test --rate 1000", "differs")
	awaitCommandOutput("clusters shift green=100", shop+"/cart")
	product.Must(t, g.Command("clusters", "shift", "green=10").Run())
	metrics := g.Scrape(t.Context()).Must(t).Body
	for _, want := range []string{`weight{cluster="green"} 10`, `missing_services{cluster="green"} 1`, `home{cluster="blue"} 1`} {
		if !strings.Contains(metrics, "headgate_cluster_"+want+"\n") {
			t.Errorf("the metrics lack %s", want)
		}
	}

	// Now add cart to green. Its annotation asks to be reached through a NodePort, so headgate must create a "companion" Service of that type.
	// That fails until `bootstrap --companions` grants the permission. A NodePort also needs a Node, so create one first.
	_, err := green.Client.CoreV1().Nodes().Create(t.Context(), &corev1.Node{
		Name: "worker",
		Status: corev1.NodeStatus{
			Addresses:  []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: "10.244.75.1"}},
			Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}},
		},
	}, metav1.CreateOptions{})
	product.Must(t, err)
	defer green.Delete(t, "apiVersion: v1\nkind: Node\nmetadata: {name: worker}")
	cartOnWorkerNode := strings.Replace(cart.At(greenPod), "{addresses:", "{nodeName: worker, addresses:", 1)
	green.Apply(t, cartOnWorkerNode)
	awaitCommandOutput("status", "headgate-np-cart cannot be written in cluster green: headgate may not write Services")
	awaitCommandOutput("check", "green: may not get, create, update, delete services")
	runBootstrap(t, green.KubeconfigPath, flags+" --companions", wantExitCode)
	product.Eventually(t, func() error {
		_, err := green.Client.CoreV1().Services(shop).Get(t.Context(), "headgate-np-cart", metav1.GetOptions{})
		return err
	})
	product.Until(t, "the problem ends", func() bool { return !strings.Contains(g.Output("status"), "cannot be written") })
}

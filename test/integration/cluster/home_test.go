package cluster

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/api/admin"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

// This file tests making another cluster the home cluster.

const homeIngress = `---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: %[1]s, annotations: {%[2]s}}
spec:
  ingressClassName: headgate
  rules: [{host: shop.test, http: {paths: [{path: /%[1]s, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]
`

// homeBasics holds the objects that both clusters have: a Secret for basic authentication, and a Gateway that needs an address.
const homeBasics = `
apiVersion: v1
kind: Namespace
metadata: {name: headgate-system}
---
apiVersion: v1
kind: Secret
metadata: {name: users}
stringData: {auth: "ada:{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: headgate}
spec: {controllerName: headgate.io/ingress}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec: {gatewayClassName: headgate, listeners: [{name: tcp, protocol: TCP, port: 7000}]}
`

func startNamedPod(t *testing.T, name, ip string) (address string) {
	t.Helper()
	listener, err := net.Listen("tcp", ip+":0")
	product.Must(t, err)
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, name) })}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { _ = server.Close() })
	return listener.Addr().String()
}

// homeEdge is a gateway in front of two clusters.
type homeEdge struct {
	*product.Gateway
	t *testing.T
}

// get returns the name of the pod that responded, and the cookie that the response sets. If the request fails, result is the HTTP
// status or the error message instead.
func (e homeEdge) get(path, cookie string) (result, newCookie string) {
	got := e.HTTPClient().Get(context.Background(), "http://shop.test"+path, "Cookie: "+cookie)
	if got.Err != nil {
		return got.Err.Error(), ""
	}
	if got.Status != http.StatusOK {
		return fmt.Sprint(got.Status, " ", http.StatusText(got.Status)), ""
	}
	newCookie, _, _ = strings.Cut(got.Header.Get("Set-Cookie"), ";")
	return got.Body, newCookie
}

func (e homeEdge) awaitResponse(path, want string) {
	e.t.Helper()
	product.AwaitText(e.t, want, func() string {
		result, _ := e.get(path, "")
		return result
	})
}

func (e homeEdge) expectCommand(line string, wantCode int, wantText string) {
	e.t.Helper()
	cmd := e.Command(strings.Fields(line)...)
	output, _ := cmd.CombinedOutput()
	if code := cmd.ProcessState.ExitCode(); code != wantCode || !strings.Contains(string(output), wantText) {
		e.t.Fatalf("headgate %s: exit code %d, want %d and %q:\n%s", line, code, wantCode, wantText, output)
	}
}

// keepSession sends requests with a session cookie until stop is called. Each must reach the given pod, and the cookie must not change.
func (e homeEdge) keepSession(cookie, pod string) (stop func()) {
	done := make(chan struct{})
	var running sync.WaitGroup
	running.Go(func() {
		for {
			result, renewed := e.get("/cart", cookie)
			cookieChanged := renewed != "" && renewed != cookie
			if result != pod || cookieChanged {
				e.t.Errorf("the session %s got the response %q and the cookie %q, want %q", cookie, result, renewed, pod)
				return
			}
			select {
			case <-done:
				return
			case <-time.After(10 * time.Millisecond):
			}
		}
	})
	stop = sync.OnceFunc(func() {
		close(done)
		running.Wait()
	})
	e.t.Cleanup(stop)
	return stop
}

func loadBalancerStatus(t *testing.T, c *apiserver.Cluster) string {
	t.Helper()
	service, err := c.Client.CoreV1().Services("default").Get(t.Context(), "db", metav1.GetOptions{})
	product.Must(t, err)
	return service.Status.LoadBalancer.String()
}

func awaitGatewayAddress(t *testing.T, c *apiserver.Cluster) (address string) {
	t.Helper()
	const path = "/apis/gateway.networking.k8s.io/v1/namespaces/default/gateways/edge"
	product.Until(t, "the Gateway has an address", func() bool {
		text, _ := c.Client.Discovery().RESTClient().Get().AbsPath(path).DoRaw(t.Context())
		address = regexp.MustCompile(`192\.0\.2\.\d+`).FindString(string(text))
		return address != ""
	})
	return address
}

// The cluster blue is the home and fails. The cluster green then takes over, without losing sticky sessions or load balancer
// addresses, and without an nginx reload. At first, green's Ingress for /admin lacks the password that blue's has.
func TestHomeChangesAfterARestartWhileTheOldOneIsDead(t *testing.T) {
	t.Parallel()
	const (
		sticky    = "nginx.ingress.kubernetes.io/affinity: cookie, nginx.ingress.kubernetes.io/affinity-mode: persistent"
		password  = "nginx.ingress.kubernetes.io/auth-type: basic, nginx.ingress.kubernetes.io/auth-secret: users"
		dbAddress = "192.0.2.27"
		common    = "manifests: []\nloadBalancer: {withoutClass: true, pools: [{name: lan, addresses: [192.0.2.20-192.0.2.29]}]}\n"
	)
	blue, green := apiserver.Start(t), apiserver.Start(t)
	for _, c := range []*apiserver.Cluster{blue, green} {
		c.InstallGatewayAPI(t, apiserver.Standard, "gatewayclasses", "gateways")
	}
	// Only blue's db asks for a fixed address. Green's db must inherit that address when green becomes the home.
	site := homeBasics + product.Class("headgate") + fmt.Sprintf(homeIngress, "cart", sticky)
	web := product.Service{Name: "web"}
	blue.Apply(t, site+fmt.Sprintf(homeIngress, "admin", password)+web.At(startNamedPod(t, "blue", "10.244.71.1"))+
		product.Service{Name: "db", Port: 5432, Spec: "type: LoadBalancer, loadBalancerIP: " + dbAddress}.At("10.244.71.1:5432"))
	green.Apply(t, site+fmt.Sprintf(homeIngress, "admin", "")+web.At(startNamedPod(t, "green-1", "10.244.72.1"))+
		product.Service{Name: "db", Port: 5432, Spec: "type: LoadBalancer"}.At("10.244.72.1:5432"))
	bothClusters := common +
		fmt.Sprintf(`clusters: [{name: blue, home: true, kubeconfig: %q}, {name: green, kubeconfig: %q, namespaces: ["*"]}]`,
			blue.KubeconfigPath, green.KubeconfigPath)
	onlyGreen := common + "kubeconfig: " + green.KubeconfigPath
	edge := homeEdge{product.NewGateway(t, bothClusters), t}
	edge.Start()
	product.AwaitText(t, dbAddress, func() string { return loadBalancerStatus(t, blue) })
	gatewayAddress := awaitGatewayAddress(t, blue)
	edge.Settle(t)

	t.Log("neither the command nor a reload may drop the password of /admin")
	edge.expectCommand("clusters home green", 1, "LOSS check: the access control of shop.test /admin")
	edge.Configure(onlyGreen)
	edge.expectCommand("reload", 1, "run `headgate clusters home NAME` before")
	edge.Configure(bothClusters)
	// Once green has the password too, the change of the home would be safe.
	green.Apply(t, fmt.Sprintf(homeIngress, "admin", password))
	edge.expectCommand("clusters home green --dry-run", 0, "nothing would change")

	t.Log("overwriting blue's kubeconfig with green's does not change the home")
	blueKubeconfig := product.Read(t, blue.KubeconfigPath)
	product.Must(t, os.WriteFile(blue.KubeconfigPath, []byte(product.Read(t, green.KubeconfigPath)), 0o600))
	edge.Await(t, "the file is refused", func(s admin.Status) bool {
		return strings.Contains(s.Source.Error, "API server of cluster green")
	})
	edge.awaitResponse("/cart", "blue")
	product.Must(t, os.WriteFile(blue.KubeconfigPath, []byte(blueKubeconfig), 0o600))

	t.Log("after a restart without blue, traffic shifts and green's endpoints are still applied")
	blue.Kill(t)
	edge.Stop()
	edge.Start()
	edge.Await(t, "the stored copy is served", func(s admin.Status) bool { return s.Ready && !s.Source.StoredAt.IsZero() })
	edge.expectCommand("status", 1, "a copy that was stored")
	edge.expectCommand("clusters shift green=100", 0, "green")
	green.Apply(t, web.At(startNamedPod(t, "green-2", "10.244.72.2")))
	edge.awaitResponse("/cart", "green-2")
	edge.awaitResponse("/admin", "401")
	if status := loadBalancerStatus(t, green); strings.Contains(status, "192.0.2.") {
		t.Errorf("green has a status before it is the home: %s", status)
	}

	t.Log("green becomes the home, and keeps the session and the address")
	before := edge.Settle(t)
	_, cookie := edge.get("/cart", "")
	stopRequests := edge.keepSession(cookie, "green-2")
	edge.expectCommand("clusters home green", 0, "green is the primary cluster now")
	product.AwaitText(t, dbAddress, func() string { return loadBalancerStatus(t, green) })
	if got := awaitGatewayAddress(t, green); got != gatewayAddress {
		t.Errorf("the Gateway has the address %s in green, want %s", got, gatewayAddress)
	}
	product.AwaitText(t, green.URL, func() string { return edge.Output("check") })
	// Remove blue from the configuration. The daemon must accept that without a restart, and without reloading nginx.
	edge.Configure(onlyGreen)
	edge.expectCommand("reload", 0, "kubeconfig")
	after := edge.Settle(t)
	stopRequests()
	if !after.Source.Healthy || len(after.PendingRestart)+len(after.FailedComponents) > 0 || after.RefusedConfig != "" {
		t.Errorf("the status after the reload:\n%s", edge.Output("status"))
	}
	if after.Proxy.Generation != before.Proxy.Generation {
		t.Error("nginx was reloaded")
	}

	t.Log("with only green configured, the session survives a restart, and the stored copy of the home is deleted")
	edge.Stop()
	if _, err := os.Stat(filepath.Join(edge.StateDir, "clusters", "home.json")); err == nil {
		t.Error("the copy of the home is still there")
	}
	edge.Start()
	edge.Settle(t)
	stopRequests = edge.keepSession(cookie, "green-2")
	stopRequests() // stopping at once still checks one request
}

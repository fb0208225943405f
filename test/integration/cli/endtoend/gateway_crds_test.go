package endtoend

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"headgate/internal/retry"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

const stickySite = `
---
apiVersion: v1
kind: Namespace
metadata: {name: headgate-system}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: edge}
spec: {controllerName: headgate.io/ingress}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge, namespace: shop}
spec: {gatewayClassName: edge, listeners: [{name: http, protocol: HTTP, port: %s}]}
`

const stickyRoute = `
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web, namespace: shop}
spec:
  parentRefs: [{name: edge}]
  hostnames: [sticky.test]
  rules: [{backendRefs: [{name: web, port: 80}], sessionPersistence: {%s}}]
`

func podOf(response httpclient.Response) string {
	var echo apiserver.Echo
	_ = json.Unmarshal([]byte(response.Body), &echo) // An error page names no pod.
	return echo.Pod
}

func TestUpgradeOfTheGatewayCRDs(t *testing.T) {
	t.Parallel()
	cluster := apiserver.Start(t, apiserver.WithPods())
	resources := []string{"gatewayclasses", "gateways", "httproutes"}
	cluster.InstallGatewayAPI(t, apiserver.Experimental16, resources...)
	g := startGateway(t, cluster.KubeconfigPath)
	_, port, _ := net.SplitHostPort(g.HTTP)
	cluster.Apply(t, shopManifests+fmt.Sprintf(stickySite, port))
	cluster.Apply(t, fmt.Sprintf(stickyRoute, "sessionName: cart"))
	read := func(path string) func() string {
		return func() string {
			text, _ := cluster.Client.Discovery().RESTClient().Get().AbsPath("/apis/gateway.networking.k8s.io/v1", path).DoRaw(t.Context())
			return string(text)
		}
	}
	product.AwaitText(t, `"HTTPRouteRetry"`, read("gatewayclasses/edge"))

	const url = "http://sticky.test/"
	cookieByPod := map[string]string{}
	product.Until(t, "both pods have a session", func() bool {
		if got, _ := g.get(url); got.Status == http.StatusOK {
			cookieByPod[podOf(got)], _, _ = strings.Cut(got.Header.Get("Set-Cookie"), ";")
		}
		return len(cookieByPod) == 2
	})
	checkSessions := func() {
		for pod, cookie := range cookieByPod {
			got := g.HTTPClient().Get(t.Context(), url, "Cookie: "+cookie)
			if got.Status != http.StatusOK || podOf(got) != pod || got.Header.Get("Set-Cookie") != "" {
				t.Errorf("the session on %s is lost: %+v", pod, got)
			}
		}
	}
	underLoad := func(step func()) {
		ctx, cancel := context.WithCancel(t.Context())
		var client sync.WaitGroup
		client.Go(func() {
			for ; ctx.Err() == nil && !t.Failed(); retry.Sleep(ctx, 20*time.Millisecond) {
				checkSessions()
			}
		})
		defer client.Wait()
		defer cancel()
		step()
		g.Settle(t)
		checkSessions()
	}
	const warning = "apply the route again"
	status := func() string {
		report, _ := g.runStatusCommand()
		return fmt.Sprint(report)
	}

	underLoad(func() {
		cluster.InstallGatewayAPI(t, apiserver.Experimental, resources...)
		const route = "namespaces/shop/httproutes/web"
		product.Until(t, "the API server drops sessionName", func() bool {
			text := read(route)()
			return strings.Contains(text, "sticky.test") && !strings.Contains(text, `"cart"`)
		})
		// Any write makes the watch deliver the route as it is now.
		product.Must(t, cluster.Client.Discovery().RESTClient().Patch("application/merge-patch+json").
			AbsPath("/apis/gateway.networking.k8s.io/v1", route).Body([]byte(`{"metadata": {"labels": {"a": "b"}}}`)).Do(t.Context()).Error())
		product.AwaitText(t, warning, status)
	})
	g.Stop()
	g.Start()
	g.Settle(t)
	product.AwaitText(t, warning, status)
	underLoad(func() {
		product.AwaitText(t, `"HTTPRouteRetryCodes"`, read("gatewayclasses/edge"))
		cluster.Apply(t, fmt.Sprintf(stickyRoute, "cookie: {name: cart}"))
		product.Until(t, "the warning ends", func() bool { return !strings.Contains(status(), warning) })
	})
}

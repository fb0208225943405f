// Package endtoend tests the whole pipeline: the headgate binary reads a real API server with the shipped RBAC roles, and configures a
// real nginx that forwards requests to pods.
package endtoend

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"headgate/test/kit/apiserver"
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

func TestMain(m *testing.M) { apiserver.Main(m, product.RacedHeadgate) }

type gateway struct {
	*product.Gateway
	t *testing.T
}

func startGateway(t *testing.T, kubeconfig string, settings ...string) *gateway {
	t.Helper()
	g := &gateway{product.NewGateway(t, fmt.Sprintf(`
manifests: []
kubeconfig: %q
publish: {addresses: [192.0.2.10, edge.example.com]}
%s`, kubeconfig, strings.Join(settings, "\n"))), t}
	g.Start()
	t.Cleanup(g.stop)
	return g
}

func (g *gateway) stop() {
	g.Stop()
	if _, err := os.Stat(g.Path("run/proxy/control.sock")); !errors.Is(err, os.ErrNotExist) {
		g.t.Errorf("the proxy's socket is left: %v", err)
	}
}

// get treats a 200 response that does not come from a pod as an error.
func (g *gateway) get(url string) (httpclient.Response, error) {
	got := g.HTTPClient().Get(g.t.Context(), url)
	if got.Status == http.StatusOK && !got.Echoed() {
		return got, fmt.Errorf("%s: the response is not from a pod: %+v", url, got)
	}
	return got, got.Err
}

func (g *gateway) awaitStatusCode(url string, status int) {
	g.t.Helper()
	product.Eventually(g.t, func() error {
		response, err := g.get(url)
		if err == nil && response.Status != status {
			err = fmt.Errorf("GET %s: status %d, want %d", url, response.Status, status)
		}
		return err
	})
}

func (g *gateway) runStatusCommand() (map[string]any, int) {
	g.t.Helper()
	out, err := g.Command("status", "-o", "json").Output()
	code := 0
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		code = exit.ExitCode()
	}
	var report map[string]any
	if err := json.Unmarshal(out, &report); err != nil {
		g.t.Fatalf("headgate status: %v in %q", err, out)
	}
	return report, code
}

const shopManifests = `
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: edge}
spec: {controller: headgate.io/ingress}
---
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers: [{name: web, image: "headgate.test/echo:1", ports: [{containerPort: 8080}]}]
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec:
  selector: {app: web}
  ports: [{name: http, port: 80, targetPort: 8080}]
---
`

func ingress(name, host, tlsSecret string) string {
	tlsSection := ""
	if tlsSecret != "" {
		tlsSection = fmt.Sprintf("\n  tls: [{hosts: [%s], secretName: %s}]", host, tlsSecret)
	}
	return fmt.Sprintf(`
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: %s, namespace: shop}
spec:
  ingressClassName: edge%s
  rules:
  - host: %s
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {name: http}}}}
`, name, tlsSection, host)
}

func TestFromARealClusterToAServedRequest(t *testing.T) {
	t.Parallel()
	cluster := apiserver.Start(t, apiserver.WithPods())
	cluster.Apply(t, product.Read(t, "../../../../packaging/rbac.yaml"))
	cluster.Apply(t, shopManifests+ingress("web", "shop.test", ""))
	g := startGateway(t, cluster.ServiceAccountKubeconfig(t, "headgate-system", "headgate"))

	g.awaitStatusCode("http://shop.test/", http.StatusOK)
	g.awaitStatusCode("http://other.test/", http.StatusNotFound)
	pods := map[string]bool{}
	product.Eventually(t, func() error {
		response, err := g.get("http://shop.test/cart?x=1")
		if err != nil {
			return err
		}
		var echo apiserver.Echo
		if err := response.Decode(&echo); err != nil {
			return err
		}
		pods[echo.Pod] = true
		if len(pods) < 2 {
			return fmt.Errorf("only %v answered", pods)
		}
		if response.Echo.URI != "/cart?x=1" || response.Echo.Host != "shop.test" {
			return fmt.Errorf("the pod received %+v", response.Echo)
		}
		return nil
	})

	t.Run("the cluster is told the addresses", func(t *testing.T) {
		product.Eventually(t, func() error {
			object, err := cluster.Client.NetworkingV1().Ingresses("shop").Get(t.Context(), "web", metav1.GetOptions{})
			if err != nil {
				return err
			}
			if addresses := object.Status.LoadBalancer.Ingress; len(addresses) != 2 { // the two entries of publish.addresses
				return fmt.Errorf("status %v", addresses)
			}
			return nil
		})
	})
	t.Run("new hosts and certificates need no reload", func(t *testing.T) {
		cluster.Apply(t, product.TLSSecret("tls, namespace: shop", testcert.Issue(nil, "tls.test", "tls.test")))
		cluster.Apply(t, ingress("tls", "tls.test", "tls"))
		g.awaitStatusCode("https://tls.test/", http.StatusOK)
		// The Secret has a watch of its own, so it may arrive after the Ingress.
		product.Until(t, "tls.test has its certificate", func() bool {
			response, err := g.get("https://tls.test/")
			return err == nil && response.CommonName() == "tls.test"
		})
		if response, err := g.get("http://tls.test/x"); err != nil || response.Status != http.StatusPermanentRedirect ||
			response.Header.Get("Location") != "https://tls.test/x" {
			t.Errorf("plain http: %+v, %v", response, err)
		}
		// The status counts nginx's reloads by reason. The only entry must be the first start.
		report, _ := g.runStatusCommand()
		if reloads, ok := report["reloads"].(map[string]any); !ok || len(reloads) != 1 || reloads["first-start"] != 1.0 {
			t.Errorf("reloads %v", report["reloads"])
		}
	})
	t.Run("the journal names who has changed a route", func(t *testing.T) {
		patch := []byte(`{"metadata": {"annotations": {"nginx.ingress.kubernetes.io/proxy-read-timeout": "7"}}}`)
		_, err := cluster.Client.NetworkingV1().Ingresses("shop").
			Patch(t.Context(), "web", types.MergePatchType, patch, metav1.PatchOptions{FieldManager: "deployer"})
		product.Must(t, err)
		// Managers that wrote within one second are listed together.
		line := regexp.MustCompile(`msg="object changed" .*action=change manager=\S*deployer\S* kind=Ingress object=shop/web `)
		product.Until(t, "the change is logged", func() bool { return line.MatchString(g.Log.String()) })
		if count := strings.Count(g.Log.String(), "kind=Ingress object=shop/web "); count != 1 {
			t.Errorf("%d lines name the Ingress; the first load and the status must cause none", count)
		}
	})
	t.Run("a problem becomes an Event", func(t *testing.T) {
		broken := strings.ReplaceAll(ingress("broken", "broken.test", ""), "service: {name: web,", "service: {name: nobody,")
		cluster.Apply(t, broken)
		g.awaitStatusCode("http://broken.test/", http.StatusServiceUnavailable)
		product.Eventually(t, func() error {
			list, err := cluster.Client.EventsV1().Events("shop").List(t.Context(), metav1.ListOptions{})
			if err != nil {
				return err
			}
			for _, e := range list.Items {
				if e.Regarding.Name == "broken" && e.Reason == "BackendNotFound" {
					return nil
				}
			}
			return fmt.Errorf("no such Event among %d", len(list.Items))
		})
	})
	t.Run("an outage of the API changes nothing for traffic", func(t *testing.T) {
		cluster.Kill(t)
		product.Eventually(t, func() error {
			report, code := g.runStatusCommand()
			source, _ := report["source"].(map[string]any)
			if code != 1 || source["healthy"] != false {
				return fmt.Errorf("exit code %d, source %v", code, source)
			}
			return nil
		})
		g.awaitStatusCode("http://shop.test/", http.StatusOK)
		g.awaitStatusCode("https://tls.test/", http.StatusOK)
		cluster.Resume(t)
		cluster.Apply(t, ingress("late", "late.test", ""))
		g.awaitStatusCode("http://late.test/", http.StatusOK)
		product.Eventually(t, func() error {
			if report, code := g.runStatusCommand(); code != 0 {
				return fmt.Errorf("exit code %d: %v, %v", code, report["error"], report["source"])
			}
			return nil
		})
	})
}

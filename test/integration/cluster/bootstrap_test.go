package cluster

import (
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"

	"headgate/sync/source/kubewatch"
	"headgate/sync/source/rbac"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

// runBootstrap runs `headgate bootstrap` without a configuration file, as on an administrator's workstation. It checks the exit code,
// and that the output contains each text in want. It returns the output with whitespace collapsed.
func bootstrap(t *testing.T, admin, args string, code int, want ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), product.Binary(), strings.Fields("bootstrap --config /dev/null "+args)...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+admin)
	raw, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != code {
		t.Fatalf("bootstrap %s: %v, want exit code %d:\n%s", args, err, code, raw)
	}
	output := strings.Join(strings.Fields(string(raw)), " ")
	for _, text := range want {
		if !strings.Contains(output, text) {
			t.Errorf("bootstrap %s does not say %q:\n%s", args, text, raw)
		}
	}
	return output
}

// `headgate bootstrap` creates headgate's ServiceAccount, roles, CRD and classes in a cluster, and writes a kubeconfig for the edge
// hosts. The subtests share one cluster and build on each other.
func TestBootstrap(t *testing.T) {
	t.Parallel()
	c := apiserver.Start(t)
	admin := c.KubeconfigPath
	shop := c.Namespace(t, "shop")
	edge := filepath.Join(t.TempDir(), "headgate.kubeconfig")

	output := bootstrap(t, admin, "--out "+edge, 0, "created ServiceAccount headgate-system/headgate", "created IngressClass headgate",
		"created CustomResourceDefinition edgepolicies.headgate.io", "skipped GatewayClass", "only this machine can reach")
	client := clientOf(t, edge)
	everything := rbac.From(configured("", nil, ""))
	everything.GatewayAPI = true
	everything.LoadBalancers = true
	everything.ACMENamespace = "headgate-acme"
	awaitRoles(t, edge, rbac.Rules(everything))
	serviceStatus := rbac.Rule{Resource: "services/status"}
	acmeSecrets := rbac.Rule{Namespace: "headgate-acme", Resource: "secrets"}

	t.Run("the kubeconfig is private and works", func(t *testing.T) {
		info, err := os.Stat(edge)
		product.Must(t, err)
		config, err := kubewatch.ClientConfig(kubewatch.Config{Kubeconfig: edge})
		product.Must(t, err)
		if info.Mode().Perm() != 0o600 || strings.Contains(output, config.BearerToken) {
			t.Errorf("the token is not private: mode %v, output %s", info.Mode(), output)
		}
		source, _ := watching(t, kubewatch.Config{Kubeconfig: edge})
		complete(t, source)
		bootstrap(t, admin, "--out "+admin, 3, "is not a kubeconfig that bootstrap has written")
		bootstrap(t, edge, "", 1, "use the kubeconfig of a cluster administrator")
	})
	t.Run("doctor warns about a token that may do everything", func(t *testing.T) {
		for kubeconfig, want := range map[string]bool{admin: true, edge: false} {
			said := fmt.Sprint(runDoctor(t, configured(kubeconfig, nil, ""))["rbac"])
			if strings.Contains(said, "may do everything") != want {
				t.Errorf("want a warning: %v; doctor says %s", want, said)
			}
		}
	})
	t.Run("a second run changes nothing", func(t *testing.T) {
		output := bootstrap(t, admin, "", 0, "unchanged ClusterRole headgate-status")
		for _, word := range []string{"created", "added", "updated", "removed", "kept"} {
			if strings.Contains(output, word) {
				t.Errorf("it says %q: %s", word, output)
			}
		}
	})
	t.Run("only --prune removes permissions", func(t *testing.T) {
		bootstrap(t, admin, "--minimal", 0,
			"kept ClusterRole headgate-status: patch services/status", "kept RoleBinding headgate-acme/headgate-acme")
		role, err := c.Client.RbacV1().ClusterRoles().Get(t.Context(), "headgate-status", metav1.GetOptions{})
		product.Must(t, err)
		if !strings.Contains(role.String(), "services/status") {
			t.Errorf("a permission was removed: %v", role.Rules)
		}
		bootstrap(t, admin, "--minimal --prune", 0,
			"removed ClusterRole headgate-status: patch services/status", "removed RoleBinding headgate-acme/headgate-acme")
		awaitRight(t, client, serviceStatus, []string{"patch"}, false)
		awaitRight(t, client, acmeSecrets, []string{"create"}, false)
		bootstrap(t, admin, "", 0, "added ClusterRole headgate-status: patch services/status")
		awaitRight(t, client, serviceStatus, []string{"patch"}, true)
	})
	t.Run("a limit to namespaces is not lifted by accident", func(t *testing.T) {
		bootstrap(t, admin, "--prune --namespaces "+shop, 0, "removed ClusterRoleBinding headgate-secrets")
		awaitRight(t, client, rbac.Rule{Resource: "secrets"}, []string{"list"}, false)
		bootstrap(t, admin, "", 1, "pass --namespaces "+shop)
		bootstrap(t, admin, "--secrets granted --namespaces "+shop, 1, "add --prune")
		bootstrap(t, admin, "--all-namespaces", 0, "created ClusterRoleBinding headgate-secrets")
	})
	t.Run("the class of another controller is left alone", func(t *testing.T) {
		c.Apply(t, "{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: other}, spec: {controller: example.com/other}}")
		bootstrap(t, admin, "--ingress-class other", 0, `WARNING IngressClass other belongs to the controller "example.com/other"`)
	})
	t.Run("behind Rancher", func(t *testing.T) {
		proxy, proxyCA := startRancherProxy(t, c)
		if said := fmt.Sprint(runDoctor(t, configured(withServer(t, edge, proxy, proxyCA), nil, ""))["cluster"]); !strings.Contains(said,
			"name the cluster's own API server") {
			t.Errorf("doctor says %s", said)
		}
		viaProxy := withServer(t, admin, proxy, proxyCA)
		bootstrap(t, viaProxy, "--out "+edge, 1, "name the cluster's own API server with --api-server")

		// Once the cluster publishes the address and the CA of its own API server, bootstrap uses them instead of Rancher's proxy.
		node := newControlPlaneNode(t, c, "127.0.0.3:0")
		_, port, _ := net.SplitHostPort(node.Addr().String())
		publishServers(t, c, port, "127.0.0.3")
		c.Apply(t, fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {namespace: default, name: kube-root-ca.crt}, data: {ca.crt: %q}}",
			c.Config().CAData))
		bootstrap(t, viaProxy, "--out "+edge, 0, "a token for "+node.url())
		source, _ := watching(t, kubewatch.Config{Kubeconfig: edge})
		complete(t, source)
	})
}

// startRancherProxy stands in for Rancher: it has a CA of its own, refuses the tokens of ServiceAccounts, and forwards the other
// requests with an administrator's rights.
func startRancherProxy(t *testing.T, c *apiserver.Cluster) (server string, ca []byte) {
	t.Helper()
	const path = "/k8s/clusters/c-m-test"
	target, err := url.Parse(c.URL)
	product.Must(t, err)
	forward := httputil.NewSingleHostReverseProxy(target)
	forward.Transport, err = rest.TransportFor(c.Config())
	product.Must(t, err)
	proxy := httptest.NewTLSServer(http.StripPrefix(path, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.Header.Get("Authorization"), "Bearer ey") { // ServiceAccount tokens are JWTs, which start with "ey"
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		forward.ServeHTTP(w, r)
	})))
	t.Cleanup(proxy.Close)
	return proxy.URL + path, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: proxy.Certificate().Raw})
}

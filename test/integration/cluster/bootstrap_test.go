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

// runBootstrap runs `headgate bootstrap` without a configuration file, as on an administrator's workstation. The exit code is 0 for
// success, 1 for a failure and 3 for wrong usage.
func runBootstrap(t *testing.T, kubeconfig, args string, wantExitCode int, want ...string) string {
	t.Helper()
	return runBootstrapAsTyped(t, kubeconfig, "--config /dev/null "+args, wantExitCode, want...)
}

func runBootstrapAsTyped(t *testing.T, kubeconfig, args string, wantExitCode int, want ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), product.Binary(), strings.Fields("bootstrap "+args)...)
	cmd.Env = append(os.Environ(), "KUBECONFIG="+kubeconfig)
	raw, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != wantExitCode {
		t.Fatalf("bootstrap %s: %v, want exit code %d:\n%s", args, err, wantExitCode, raw)
	}
	output := strings.Join(strings.Fields(string(raw)), " ")
	for _, text := range want {
		if !strings.Contains(output, text) {
			t.Errorf("bootstrap %s does not say %q:\n%s", args, text, raw)
		}
	}
	return output
}

// The subtests share one cluster and build on each other.
func TestBootstrap(t *testing.T) {
	t.Parallel()
	cluster := apiserver.Start(t)
	adminKubeconfig := cluster.KubeconfigPath
	shop := cluster.Namespace(t, "shop")
	edgeKubeconfig := filepath.Join(t.TempDir(), "headgate.kubeconfig")

	output := runBootstrap(t, adminKubeconfig, "--out "+edgeKubeconfig, 0, "created ServiceAccount headgate-system/headgate",
		"created IngressClass headgate",
		"created CustomResourceDefinition edgepolicies.headgate.io", "skipped GatewayClass", "only this machine can reach")
	edgeClient := clientOf(t, edgeKubeconfig)
	allFeatures := defaultRoleOptions()
	allFeatures.GatewayAPI = true
	allFeatures.LoadBalancers = true
	allFeatures.ACMENamespace = "headgate-acme"
	awaitRoles(t, edgeKubeconfig, rbac.Rules(allFeatures))
	serviceStatus := rbac.Rule{Resource: "services/status"}
	acmeSecrets := rbac.Rule{Namespace: "headgate-acme", Resource: "secrets"}

	t.Run("the kubeconfig is private and works", func(t *testing.T) {
		info, err := os.Stat(edgeKubeconfig)
		product.Must(t, err)
		config, err := kubewatch.ClientConfig(kubewatch.Config{Kubeconfig: edgeKubeconfig})
		product.Must(t, err)
		if info.Mode().Perm() != 0o600 || strings.Contains(output, config.BearerToken) {
			t.Errorf("the token is not private: mode %v, output %s", info.Mode(), output)
		}
		source, _ := startSource(t, kubewatch.Config{Kubeconfig: edgeKubeconfig})
		awaitCurrentSnapshot(t, source) // succeeds only if headgate's watcher can read the cluster with this kubeconfig
		// bootstrap must refuse to overwrite the administrator's kubeconfig, and must fail if it runs with the edge hosts' permissions.
		runBootstrap(t, adminKubeconfig, "--out "+adminKubeconfig, 3, "is not a kubeconfig that bootstrap has written")
		runBootstrap(t, edgeKubeconfig, "", 1, "use the kubeconfig of a cluster administrator")
	})
	t.Run("doctor warns about a token that may do everything", func(t *testing.T) {
		for kubeconfig, want := range map[string]bool{adminKubeconfig: true, edgeKubeconfig: false} {
			findings := fmt.Sprint(runDoctor(t, defaultConfigWith(kubeconfig))["rbac"])
			if strings.Contains(findings, "may do everything") != want {
				t.Errorf("want a warning: %v; doctor says %s", want, findings)
			}
		}
	})
	t.Run("a second run changes nothing", func(t *testing.T) {
		output := runBootstrap(t, adminKubeconfig, "", 0, "unchanged ClusterRole headgate-status")
		for _, word := range []string{"created", "added", "updated", "removed", "kept"} {
			if strings.Contains(output, word) {
				t.Errorf("it says %q: %s", word, output)
			}
		}
	})
	t.Run("only --prune removes permissions", func(t *testing.T) {
		// --minimal asks only for the permissions that the configuration needs. Without --prune, the other permissions must be kept.
		runBootstrap(t, adminKubeconfig, "--minimal", 0,
			"kept ClusterRole headgate-status: patch services/status", "kept RoleBinding headgate-acme/headgate-acme")
		role, err := cluster.Client.RbacV1().ClusterRoles().Get(t.Context(), "headgate-status", metav1.GetOptions{})
		product.Must(t, err)
		if !strings.Contains(role.String(), "services/status") {
			t.Errorf("a permission was removed: %v", role.Rules)
		}
		runBootstrap(t, adminKubeconfig, "--minimal --prune", 0,
			"removed ClusterRole headgate-status: patch services/status", "removed RoleBinding headgate-acme/headgate-acme")
		awaitDenied(t, edgeClient, serviceStatus, []string{"patch"})
		awaitDenied(t, edgeClient, acmeSecrets, []string{"create"})
		runBootstrap(t, adminKubeconfig, "", 0, "added ClusterRole headgate-status: patch services/status")
		awaitAllowed(t, edgeClient, serviceStatus, []string{"patch"})
	})
	t.Run("a limit to namespaces is not lifted by accident", func(t *testing.T) {
		runBootstrap(t, adminKubeconfig, "--prune --namespaces "+shop, 0, "removed ClusterRoleBinding headgate-secrets")
		awaitDenied(t, edgeClient, rbac.Rule{Resource: "secrets"}, []string{"list"})
		// Running without --namespaces again must fail, and so must switching the mode for Secrets without --prune.
		runBootstrap(t, adminKubeconfig, "", 1, "pass --namespaces "+shop)
		runBootstrap(t, adminKubeconfig, "--secrets granted --namespaces "+shop, 1, "add --prune")
		runBootstrap(t, adminKubeconfig, "--all-namespaces", 0, "created ClusterRoleBinding headgate-secrets")
	})
	t.Run("the class of another controller is left alone", func(t *testing.T) {
		cluster.Apply(t, "{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: other}, spec: {controller: example.com/other}}")
		runBootstrap(t, adminKubeconfig, "--ingress-class other", 0, `WARNING IngressClass other belongs to the controller "example.com/other"`)
	})
	t.Run("behind Rancher", func(t *testing.T) {
		// With a kubeconfig that points to Rancher's proxy, doctor and bootstrap must both ask for the cluster's own API server.
		proxy, proxyCA := startRancherProxy(t, cluster)
		edgeViaProxy := kubeconfigWithServer(t, edgeKubeconfig, proxy, proxyCA)
		findingsByArea := runDoctor(t, defaultConfigWith(edgeViaProxy))
		findings := fmt.Sprint(findingsByArea["cluster"])
		if !strings.Contains(findings, "name the cluster's own API server") {
			t.Errorf("doctor says %s", findings)
		}
		adminViaProxy := kubeconfigWithServer(t, adminKubeconfig, proxy, proxyCA)
		runBootstrap(t, adminViaProxy, "--out "+edgeKubeconfig, 1, "name the cluster's own API server with --api-server")

		// Once the cluster publishes the address and the CA of its own API server, bootstrap uses them instead of Rancher's proxy.
		// The node is a second address for the API server, and publishServers lists it in the EndpointSlice default/kubernetes.
		node := newControlPlaneNode(t, cluster, "127.0.0.3:0")
		_, port, _ := net.SplitHostPort(node.Addr().String())
		publishServers(t, cluster, port, "127.0.0.3")
		cluster.Apply(t,
			fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {namespace: default, name: kube-root-ca.crt}, data: {ca.crt: %q}}",
				cluster.Config().CAData))
		runBootstrap(t, adminViaProxy, "--out "+edgeKubeconfig, 0, "a token for "+node.url())
		source, _ := startSource(t, kubewatch.Config{Kubeconfig: edgeKubeconfig})
		awaitCurrentSnapshot(t, source)
	})
}

// startRancherProxy stands in for Rancher: it has a CA of its own, refuses the tokens of ServiceAccounts, and forwards the other
// requests with an administrator's rights.
func startRancherProxy(t *testing.T, cluster *apiserver.Cluster) (server string, ca []byte) {
	t.Helper()
	const path = "/k8s/clusters/c-m-test"
	target, err := url.Parse(cluster.URL)
	product.Must(t, err)
	forward := httputil.NewSingleHostReverseProxy(target)
	forward.Transport, err = rest.TransportFor(cluster.Config())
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

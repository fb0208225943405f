package cluster

import (
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/clientcmd"

	"headgate/api/admin"
	"headgate/internal/health"
	"headgate/ops/doctor"
	"headgate/sync/assemble"
	"headgate/sync/source/kubewatch"
	"headgate/sync/source/rbac"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
)

// controlPlaneNode simulates one of several API servers. It is a listener that relays its connections to the test cluster's API server.
type controlPlaneNode struct {
	net.Listener
	// silent drops all data and keeps the connections open, like a machine that has lost power.
	silent atomic.Bool
}

func newControlPlaneNode(t *testing.T, cluster *apiserver.Cluster, address string) *controlPlaneNode {
	t.Helper()
	listener, err := net.Listen("tcp", address)
	product.Must(t, err)
	node := &controlPlaneNode{Listener: listener}
	cluster.Relay(t, node)
	return node
}

func (n *controlPlaneNode) url() string { return "https://" + n.Addr().String() }

func (n *controlPlaneNode) Accept() (net.Conn, error) {
	conn, err := n.Listener.Accept()
	return nodeConn{conn, n}, err
}

type nodeConn struct {
	net.Conn
	node *controlPlaneNode
}

func (c nodeConn) Read(p []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(p); err != nil || !c.node.silent.Load() {
			return n, err
		}
	}
}

func (c nodeConn) Write(p []byte) (int, error) {
	if c.node.silent.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// publishServers writes the EndpointSlice default/kubernetes, in which a real cluster lists its API servers. It uses the address type
// FQDN, because the other types reject loopback addresses.
func publishServers(t *testing.T, cluster *apiserver.Cluster, port string, addresses ...string) {
	t.Helper()
	var endpoints []string
	for _, address := range addresses {
		endpoints = append(endpoints, "{addresses: ["+address+"]}")
	}
	cluster.Apply(t, fmt.Sprintf(`
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {namespace: default, name: kubernetes}
addressType: FQDN
ports: [{name: https, port: %s}]
endpoints: [%s]
`, port, strings.Join(endpoints, ", ")))
}

func kubeconfigWithServer(t *testing.T, kubeconfig, server string, ca []byte) string {
	t.Helper()
	config, err := clientcmd.LoadFromFile(kubeconfig)
	product.Must(t, err)
	for _, cluster := range config.Clusters {
		cluster.Server = server
		if ca != nil {
			cluster.CertificateAuthorityData = ca
		}
	}
	path := filepath.Join(t.TempDir(), "kubeconfig")
	product.Must(t, clientcmd.WriteToFile(*config, path))
	return path
}

// The cluster watcher discovers the cluster's other API servers, and fails over when the one in its kubeconfig stops responding.
// The test uses the roles for a single namespace, to show that failover works with the fewest permissions.
func TestAnotherAPIServerTakesOver(t *testing.T) {
	t.Parallel()
	cluster := apiserver.Start(t, apiserver.WithoutStreamingLists())
	shop := cluster.Namespace(t, "shop")
	cluster.FillPagesOfRoutesAndPods(t, shop)
	first := newControlPlaneNode(t, cluster, "127.0.0.1:0")
	second := newControlPlaneNode(t, cluster, "127.0.0.3:0") // must work although this IP is not in the API server's certificate
	_, port, _ := net.SplitHostPort(second.Addr().String())

	// A server with another CA is listed first, and must never get a request. An EndpointSlice has one port for all its addresses, so move
	// that server to the port of the second node.
	untrusted := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		t.Error("a server with another CA got a request")
	}))
	product.Must(t, untrusted.Listener.Close())
	var err error
	untrusted.Listener, err = net.Listen("tcp", "127.0.0.2:"+port)
	product.Must(t, err)
	untrusted.Config.ErrorLog = log.New(io.Discard, "", 0) //nolint:forbidigo // the type that net/http wants
	untrusted.StartTLS()
	t.Cleanup(untrusted.Close)
	publishServers(t, cluster, port, "127.0.0.2", "127.0.0.3")

	const noKubeconfigYet, noDefaultCertificate = "", ""
	settings := newConfig(noKubeconfigYet, []string{shop}, noDefaultCertificate)
	settings.StateDir = t.TempDir()
	cluster.Apply(t, string(rbac.YAML(rbac.From(settings), "test")))
	settings.Kubeconfig = kubeconfigWithServer(t, cluster.ServiceAccountKubeconfig(t, "headgate-system", "headgate"), first.url(), nil)
	awaitRoles(t, settings.Kubeconfig, rbac.Rules(rbac.From(settings)))
	watchConfig := kubewatch.Config{
		Kubeconfig: settings.Kubeconfig, Namespaces: settings.Namespaces, ServersFile: assemble.PathsOf(settings).APIServers, SaveServers: true,
	}
	awaitActiveServer := func(source *kubewatch.Source, server, other string) {
		t.Helper()
		product.Eventually(t, func() error {
			h := source.Health()
			if !h.Healthy || !h.Synced {
				return fmt.Errorf("want a healthy and synced watcher: %+v", h)
			}
			if h.Server != server || !slices.Contains(h.OtherServers, other) {
				return fmt.Errorf("want %s in use, and %s known: %+v", server, other, h)
			}
			return nil
		})
	}

	source, _ := startSource(t, watchConfig)
	product.AwaitText(t, second.url(), func() string { return fmt.Sprint(source.Health().OtherServers) })
	if credential := source.Health().Credential; credential.Kind != "token" || credential.Notice != kubewatch.ExpiryNotice {
		t.Errorf("the credential is reported as %+v", credential)
	}

	first.silent.Store(true)
	cluster.Apply(t, ingress(shop, "web", "moved.test"))
	awaitSnapshot(t, source, hasHost(shop, "web", "moved.test"))
	awaitActiveServer(source, second.url(), first.url())
	warns := func() bool {
		status := admin.Status{Source: assemble.ClusterHealth(settings.Kubeconfig, source.Health())}
		return status.AllConditions().Has(health.KubeconfigServerDown)
	}
	product.Until(t, "the status warns about the first server", warns)
	first.silent.Store(false)
	product.Until(t, "the warning has ended", func() bool { return !warns() })
	_, err = source.Client().NetworkingV1().Ingresses(shop).Get(t.Context(), "web", metav1.GetOptions{})
	product.Must(t, err) // the status writer and ACME use this client

	// Imitate a reboot of the edge host while the first server is still down. A new watcher must find the second server in ServersFile.
	product.Must(t, first.Close())
	watchConfig.SaveServers = false
	rebooted, _ := startSource(t, watchConfig)
	awaitSnapshot(t, rebooted, hasHost(shop, "web", "moved.test"))
	awaitActiveServer(rebooted, second.url(), first.url())

	var report []string
	settings.RuntimeDir = t.TempDir()
	settings.Listeners.HTTP, settings.Listeners.HTTPS = nil, nil
	result := doctor.Run(t.Context(), doctor.Subject{Config: settings, Version: "test", Host: doctor.LocalHost()})
	for _, line := range result.Lines {
		report = append(report, fmt.Sprint(line.Verdict, " ", line.Message))
	}
	for _, want := range []string{"warn the API server " + first.url() + " cannot be used", "rules are granted"} {
		if !strings.Contains(strings.Join(report, "\n"), want) {
			t.Errorf("check does not say %q: %q", want, report)
		}
	}
}

package cluster

import (
	"crypto/tls"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"k8s.io/client-go/rest"

	"headgate/sync/source/kubewatch"
	"headgate/test/kit/apiserver"
	"headgate/test/kit/product"
	"headgate/test/kit/testcert"
)

// rotatingServer is a TLS reverse proxy for the API server. It lets a test change the server certificate without restarting the cluster.
type rotatingServer struct {
	*httptest.Server
	certificate atomic.Pointer[tls.Certificate]
}

func newRotatingServer(t *testing.T, cluster *apiserver.Cluster) *rotatingServer {
	t.Helper()
	target, err := url.Parse(cluster.URL)
	product.Must(t, err)
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	proxy.Transport, err = rest.TransportFor(cluster.Config())
	product.Must(t, err)
	s := &rotatingServer{Server: httptest.NewUnstartedServer(proxy)}
	s.Config.ErrorLog = proxy.ErrorLog
	s.TLS = &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return s.certificate.Load(), nil }}
	s.StartTLS()
	t.Cleanup(s.Close)
	return s
}

func (s *rotatingServer) useCA(t *testing.T, ca *tls.Certificate) {
	t.Helper()
	s.certificate.Store(testcert.Issue(ca, "apiserver", kubewatch.ServerName))
	s.CloseClientConnections()
}

func (s *rotatingServer) writeKubeconfig(t *testing.T, ca *tls.Certificate) string {
	t.Helper()
	dir := t.TempDir()
	product.Must(t, os.WriteFile(dir+"/ca.crt", testcert.CertificatePEM(ca), 0o600))
	product.Must(t, os.WriteFile(dir+"/kubeconfig", fmt.Appendf(nil, `current-context: c
contexts: [{name: c, context: {cluster: c}}]
clusters: [{name: c, cluster: {server: %q, certificate-authority: ca.crt, tls-server-name: %s}}]`, s.URL, kubewatch.ServerName), 0o600))
	return dir + "/kubeconfig"
}

// The cluster watcher learns new CAs from the ConfigMap kube-root-ca.crt, and saves them in ServersFile. So it keeps working after the
// cluster's CA is rotated, although its kubeconfig contains only the old CA.
func TestCARotation(t *testing.T) {
	t.Parallel()
	cluster := apiserver.Start(t)
	oldCA, newCA, otherCA := testcert.Issue(nil, "old"), testcert.Issue(nil, "new"), testcert.Issue(nil, "other")
	publishCABundle := func(authorities ...*tls.Certificate) {
		cluster.Apply(t, fmt.Sprintf("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: kube-root-ca.crt, namespace: headgate-system}\n"+
			"data: {ca.crt: %q}", testcert.CertificatePEM(authorities...)))
	}
	awaitHealth := func(source *kubewatch.Source, description string, condition func(kubewatch.Health) bool) {
		t.Helper()
		product.Eventually(t, func() error {
			if h := source.Health(); !condition(h) {
				return fmt.Errorf("not yet true that %s: %+v", description, h)
			}
			return nil
		})
	}
	cluster.Apply(t, "apiVersion: v1\nkind: Namespace\nmetadata: {name: headgate-system}")
	server := newRotatingServer(t, cluster)
	server.useCA(t, oldCA)
	config := kubewatch.Config{
		Kubeconfig: server.writeKubeconfig(t, oldCA), EndpointsOnly: true, Recheck: 200 * time.Millisecond,
		ServersFile: filepath.Join(t.TempDir(), "api-servers.json"), SaveServers: true,
	}
	serversFileContains := func(text string) bool {
		content, _ := os.ReadFile(config.ServersFile)
		return strings.Contains(string(content), text)
	}

	// The watcher (a kubewatch.Source) accepts a bundle only if it includes the CA that is in use.
	publishCABundle(otherCA)
	source, logs := startSource(t, config)
	awaitHealth(source, "a bundle without the present CA is refused", func(kubewatch.Health) bool {
		return strings.Contains(logs.String(), kubewatch.ErrCABundleUnrelated.Error())
	})
	if serversFileContains("CERTIFICATE") {
		t.Fatal("that bundle was stored")
	}
	publishCABundle(oldCA)
	awaitHealth(source, "the bundle is stored", func(h kubewatch.Health) bool { return serversFileContains("CERTIFICATE") && !h.CARotated })

	published := time.Now()
	publishCABundle(oldCA, newCA)
	awaitHealth(source, "the new CA is trusted", func(h kubewatch.Health) bool { return h.CARotated && h.Listed.After(published) })
	server.useCA(t, newCA)
	switched := time.Now()
	source.Relist()
	awaitHealth(source, "the cluster is read with the new CA", func(h kubewatch.Health) bool { return h.Healthy && h.Listed.After(switched) })

	// After a restart, the watcher trusts the new CA from the saved file.
	config.SaveServers = false // the further watchers only read the file
	restarted, _ := startSource(t, config)
	awaitCurrentSnapshot(t, restarted)
	// The saved CAs belong to the original kubeconfig. A watcher whose kubeconfig has another CA must not trust them.
	config.Kubeconfig = server.writeKubeconfig(t, otherCA)
	otherClusterSource, _ := startSource(t, config)
	awaitHealth(otherClusterSource, "another kubeconfig does not inherit the trust", func(h kubewatch.Health) bool { return h.UnknownCA })

	server.useCA(t, otherCA)
	awaitHealth(source, "a CA that was never published is unknown", func(h kubewatch.Health) bool { return h.UnknownCA })
}

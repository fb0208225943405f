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
)

// rotatingServer is a TLS reverse proxy for the API server. It lets a test change the server certificate without restarting the cluster.
type rotatingServer struct {
	*httptest.Server
	certificate atomic.Pointer[tls.Certificate]
}

func newRotatingServer(t *testing.T, c *apiserver.Cluster) *rotatingServer {
	t.Helper()
	target, err := url.Parse(c.URL)
	product.Must(t, err)
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	proxy.Transport, err = rest.TransportFor(c.Config())
	product.Must(t, err)
	s := &rotatingServer{Server: httptest.NewUnstartedServer(proxy)}
	s.Config.ErrorLog = proxy.ErrorLog
	s.TLS = &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return s.certificate.Load(), nil }}
	s.StartTLS()
	t.Cleanup(s.Close)
	return s
}

// useCA switches to a certificate that ca has issued, and forces the clients to reconnect.
func (s *rotatingServer) useCA(t *testing.T, ca *tls.Certificate) {
	t.Helper()
	s.certificate.Store(product.Issue(t, ca, "apiserver", kubewatch.ServerName))
	s.CloseClientConnections()
}

// writeKubeconfig writes a kubeconfig for this server that trusts only ca, and returns its path.
func (s *rotatingServer) kubeconfig(t *testing.T, ca *tls.Certificate) string {
	t.Helper()
	dir := t.TempDir()
	product.Must(t, os.WriteFile(dir+"/ca.crt", product.CertificatePEM(ca), 0o600))
	product.Must(t, os.WriteFile(dir+"/kubeconfig", fmt.Appendf(nil, `current-context: c
contexts: [{name: c, context: {cluster: c}}]
clusters: [{name: c, cluster: {server: %q, certificate-authority: ca.crt, tls-server-name: %s}}]`, s.URL, kubewatch.ServerName), 0o600))
	return dir + "/kubeconfig"
}

// The cluster watcher learns new CAs from the ConfigMap kube-root-ca.crt, and saves them in ServersFile. So it keeps working after the
// cluster's CA is rotated, although its kubeconfig contains only the old CA.
func TestCARotation(t *testing.T) {
	t.Parallel()
	c := apiserver.Start(t)
	oldCA, newCA, otherCA := product.Issue(t, nil, "old"), product.Issue(t, nil, "new"), product.Issue(t, nil, "other")
	publish := func(authorities ...*tls.Certificate) {
		c.Apply(t, fmt.Sprintf("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: kube-root-ca.crt, namespace: headgate-system}\n"+
			"data: {ca.crt: %q}", product.CertificatePEM(authorities...)))
	}
	await := func(source *kubewatch.Source, what string, holds func(kubewatch.Health) bool) {
		t.Helper()
		product.Eventually(t, func() error {
			if h := source.Health(); !holds(h) {
				return fmt.Errorf("not yet true that %s: %+v", what, h)
			}
			return nil
		})
	}
	c.Apply(t, "apiVersion: v1\nkind: Namespace\nmetadata: {name: headgate-system}")
	server := newRotatingServer(t, c)
	server.useCA(t, oldCA)
	config := kubewatch.Config{
		Kubeconfig: server.kubeconfig(t, oldCA), EndpointsOnly: true, Recheck: 200 * time.Millisecond,
		ServersFile: filepath.Join(t.TempDir(), "api-servers.json"), SaveServers: true,
	}
	stored := func(text string) bool {
		content, _ := os.ReadFile(config.ServersFile)
		return strings.Contains(string(content), text)
	}

	publish(otherCA)
	source, journal := watching(t, config)
	await(source, "a bundle without the present CA is refused", func(kubewatch.Health) bool {
		return strings.Contains(journal.String(), kubewatch.ErrAuthoritiesUnrelated.Error())
	})
	if stored("CERTIFICATE") {
		t.Fatal("that bundle was stored")
	}
	publish(oldCA)
	await(source, "the bundle is stored", func(h kubewatch.Health) bool { return stored("CERTIFICATE") && !h.CARotated })

	published := time.Now()
	publish(oldCA, newCA)
	await(source, "the new CA is trusted", func(h kubewatch.Health) bool { return h.CARotated && h.Listed.After(published) })
	server.useCA(t, newCA)
	switched := time.Now()
	source.Relist()
	await(source, "the cluster is read with the new CA", func(h kubewatch.Health) bool { return h.Healthy && h.Listed.After(switched) })

	// After a restart, the watcher trusts the new CA from the saved file.
	config.SaveServers = false
	restarted, _ := watching(t, config)
	complete(t, restarted)
	config.Kubeconfig = server.kubeconfig(t, otherCA)
	ofOtherCluster, _ := watching(t, config)
	await(ofOtherCluster, "another kubeconfig does not inherit the trust", func(h kubewatch.Health) bool { return h.UnknownCA })

	server.useCA(t, otherCA)
	await(source, "a CA that was never published is unknown", func(h kubewatch.Health) bool { return h.UnknownCA })
}

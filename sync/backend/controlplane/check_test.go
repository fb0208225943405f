package controlplane

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"headgate/api/vipclient"
	"headgate/config"
	"headgate/gateway/forward"
	"headgate/gateway/model"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// issueCertificate returns a certificate signed by issuer, or a self-signed CA if issuer is nil.
func issueCertificate(t *testing.T, issuer *tls.Certificate, commonName string, hosts ...string) *tls.Certificate {
	public, private, err := ed25519.GenerateKey(nil)
	must(t, err)
	c := &tls.Certificate{PrivateKey: private, Leaf: &x509.Certificate{
		Subject: pkix.Name{CommonName: commonName}, DNSNames: hosts, NotAfter: time.Now().Add(time.Hour),
		IsCA: issuer == nil, BasicConstraintsValid: true,
	}}
	if issuer == nil {
		issuer = c
	}
	der, err := x509.CreateCertificate(rand.Reader, c.Leaf, issuer.Leaf, public, issuer.PrivateKey)
	must(t, err)
	c.Certificate = [][]byte{der}
	c.Leaf, err = x509.ParseCertificate(der)
	must(t, err)
	return c
}

func encodePEM(kind string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
}

// The health check requests /readyz. It may send credentials only to a verified API server of the cluster. A 401 or 403 counts as
// healthy, unless the request had credentials that another server has accepted.
func TestReadinessCheck(t *testing.T) {
	const name = "kubernetes.default.svc"
	ca := issueCertificate(t, nil, "cluster")
	apiServer := issueCertificate(t, ca, "api", name)
	kubelet := issueCertificate(t, ca, "kubelet", "node1")
	otherCluster := issueCertificate(t, issueCertificate(t, nil, "another cluster"), "api", name)
	client := issueCertificate(t, ca, "headgate", "headgate")
	key, err := x509.MarshalPKCS8PrivateKey(client.PrivateKey)
	must(t, err)
	withToken := vipclient.ClusterCredentials{CA: encodePEM("CERTIFICATE", ca.Leaf.Raw), ServerName: name, Token: "secret"}
	withCertificate := vipclient.ClusterCredentials{
		CA: withToken.CA, ServerName: name, Certificate: encodePEM("CERTIFICATE", client.Leaf.Raw), Key: encodePEM("PRIVATE KEY", key),
	}
	for title, c := range map[string]struct {
		server                   *tls.Certificate
		anonymous, authenticated int  // status of /readyz without and with credentials
		acceptedElsewhere        bool // another API server has accepted the credentials
		wantHealthy              bool
	}{
		"ready":                             {apiServer, 401, 200, false, true},
		"shutting down":                     {apiServer, 401, 500, false, false},
		"expired credentials":               {apiServer, 401, 401, false, true},
		"expired credentials, and unready":  {apiServer, 500, 401, false, false},
		"starting, beside a working server": {apiServer, 403, 403, true, false},
		"unknown CA":                        {otherCluster, 403, 500, true, true},
		"unknown CA, and unready":           {otherCluster, 500, 200, false, false},
		"certificate of a kubelet":          {kubelet, 401, 500, false, true},
	} {
		for _, given := range []vipclient.ClusterCredentials{withToken, withCertificate} {
			t.Run(title, func(t *testing.T) {
				var sawCredentials atomic.Bool
				server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					status := c.anonymous
					if r.Header.Get("Authorization") == "Bearer secret" || len(r.TLS.PeerCertificates) > 0 {
						sawCredentials.Store(true)
						status = c.authenticated
					}
					w.WriteHeader(status)
				}))
				server.TLS = &tls.Config{Certificates: []tls.Certificate{*c.server}, ClientAuth: tls.RequestClientCert}
				server.StartTLS()
				defer server.Close()
				endpoint := netip.MustParseAddrPort(server.Listener.Addr().String())
				b := New(config.ControlPlane{Port: int(endpoint.Port())}, slog.New(slog.DiscardHandler))
				b.SetCredentials(given)
				if c.acceptedElsewhere {
					b.results[netip.MustParseAddrPort("192.0.2.22:6443")] = checkResult{authenticated: true, status: http.StatusOK}
				}

				if got := b.check(t.Context(), endpoint); (got.err == nil) != c.wantHealthy {
					t.Errorf("the result is %q, want healthy = %t", got, c.wantHealthy)
				}
				if want := c.server == apiServer; sawCredentials.Load() != want {
					t.Errorf("the server got credentials: %t, want %t", !want, want)
				}
			})
		}
	}
}

// The control plane's virtual IP is 192.0.2.9. AddTo must drop every other service on that address, and keep services on other addresses.
func TestNoOtherServiceCanUseTheVIP(t *testing.T) {
	keyOf := func(address string) forward.Key {
		return forward.Key{Address: netip.MustParseAddrPort(address), Transport: model.TCP}
	}
	api, otherPort, elsewhere := keyOf("192.0.2.9:6443"), keyOf("192.0.2.9:80"), keyOf("192.0.2.20:6443")
	fromDaemon := forward.Desired{Services: map[forward.Key]*forward.Service{api: {}, otherPort: {}, elsewhere: {}}}
	b := New(config.ControlPlane{Address: "192.0.2.9", Nodes: []string{"192.0.2.21"}, Port: 6443}, slog.New(slog.DiscardHandler))

	got := b.AddTo(fromDaemon).Services
	if !got[api].Has(netip.MustParseAddrPort("192.0.2.21:6443")) || got[otherPort] != nil || got[elsewhere] == nil {
		t.Errorf("the services are %v", got)
	}
	if len(fromDaemon.Services) != 3 {
		t.Error("AddTo has changed its argument")
	}
}

package controlplane

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"sync/atomic"
	"testing"

	"headgate/api/vipclient"
	"headgate/config"
	"headgate/gateway/forward"
	"headgate/gateway/model"
	"headgate/test/kit/testcert"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func encodePEM(kind string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
}

// The load balancer's health check requests /readyz from a Kubernetes API server. It may send credentials only to a server whose
// certificate proves that it is an API server of this cluster. Any other server gets an anonymous request. So does a server that has
// rejected the credentials.
//
// A 401 or 403 counts as healthy, because it says nothing about readiness. The exception is a server that rejects credentials that
// another server has accepted: that server is still starting.
func TestReadinessCheck(t *testing.T) {
	const name = "kubernetes.default.svc"
	ca := testcert.Issue(nil, "cluster")
	apiServer := testcert.Issue(ca, "api", name)
	kubelet := testcert.Issue(ca, "kubelet", "node1")
	otherCluster := testcert.Issue(testcert.Issue(nil, "another cluster"), "api", name)
	client := testcert.Issue(ca, "headgate", "headgate")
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
		"ready":                             {server: apiServer, anonymous: 401, authenticated: 200, wantHealthy: true},
		"shutting down":                     {server: apiServer, anonymous: 401, authenticated: 500},
		"expired credentials":               {server: apiServer, anonymous: 401, authenticated: 401, wantHealthy: true},
		"expired credentials, and unready":  {server: apiServer, anonymous: 500, authenticated: 401},
		"starting, beside a working server": {server: apiServer, anonymous: 403, authenticated: 403, acceptedElsewhere: true},

		// These servers get no credentials, so only the anonymous status counts.
		"unknown CA":               {server: otherCluster, anonymous: 403, authenticated: 500, acceptedElsewhere: true, wantHealthy: true},
		"unknown CA, and unready":  {server: otherCluster, anonymous: 500, authenticated: 200},
		"certificate of a kubelet": {server: kubelet, anonymous: 401, authenticated: 500, wantHealthy: true},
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
					b.results[netip.MustParseAddrPort("192.0.2.22:6443")] = checkResult{sentCredentials: true, status: http.StatusOK}
				}

				got := b.check(t.Context(), endpoint)
				healthy := got.err == nil
				if healthy != c.wantHealthy {
					t.Errorf("the result is %q, want healthy = %t", got, c.wantHealthy)
				}
				wantCredentials := c.server == apiServer
				if sawCredentials.Load() != wantCredentials {
					t.Errorf("the server got credentials: %t, want %t", sawCredentials.Load(), wantCredentials)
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
	if !got[api].HasPeer(netip.MustParseAddrPort("192.0.2.21:6443")) {
		t.Errorf("the API port is not forwarded to the control-plane node: %v", got)
	}
	if got[otherPort] != nil {
		t.Errorf("another service remains on the VIP: %v", got)
	}
	if got[elsewhere] == nil {
		t.Errorf("the service on another address was dropped: %v", got)
	}
	if len(fromDaemon.Services) != 3 {
		t.Error("AddTo has changed its argument")
	}
}

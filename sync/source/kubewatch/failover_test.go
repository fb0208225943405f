package kubewatch

import (
	"crypto/tls"
	"log/slog"
	"net/http/httptest"
	"net/netip"
	"testing"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/util/cert"
)

func TestTheCAOfAFormerServerIsNoSignOfARebuild(t *testing.T) {
	chain, key, err := cert.GenerateSelfSignedCertKey("127.0.0.1", nil, []string{ServerName})
	if err != nil {
		t.Fatal(err)
	}
	pair, err := tls.X509KeyPair(chain, key)
	if err != nil {
		t.Fatal(err)
	}
	otherCluster := httptest.NewUnstartedServer(nil)
	otherCluster.TLS = &tls.Config{Certificates: []tls.Certificate{pair}}
	otherCluster.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	otherCluster.StartTLS()
	defer otherCluster.Close()
	broken := httptest.NewServer(nil)
	defer broken.Close()

	servers := []netip.AddrPort{{}, netip.MustParseAddrPort(otherCluster.Listener.Addr().String())}
	for inKubeconfig, want := range map[string]bool{broken.URL: false, otherCluster.URL: true} {
		_, err := firstReady(t.Context(), &rest.Config{Host: inKubeconfig}, servers, slog.New(slog.DiscardHandler))
		if err == nil || isUnknownCA(err) != want {
			t.Errorf("with %s in the kubeconfig: got %v, want an unknown CA: %t", inKubeconfig, err, want)
		}
	}
}

package relaytls

import (
	"crypto/tls"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
)

func TestSystemTrustChecksTheNameAndTheCurrentAuthorities(t *testing.T) {
	pod := httptest.NewTLSServer(http.NotFoundHandler()) // its certificate is for example.com
	defer pod.Close()
	bundle := filepath.Join(t.TempDir(), "bundle.pem")
	t.Setenv("SSL_CERT_FILE", bundle)
	t.Setenv("SSL_CERT_DIR", t.TempDir())
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: pod.Certificate().Raw})
	for _, name := range []string{"example.com", "other.test", ""} {
		config, err := (&Peer{Name: name, SystemCA: true}).tlsConfig()
		if err != nil {
			t.Fatal(err)
		}
		for _, content := range [][]byte{ca, nil} {
			if err := os.WriteFile(bundle, content, 0o600); err != nil {
				t.Fatal(err)
			}
			conn, err := tls.Dial("tcp", pod.Listener.Addr().String(), config)
			if err == nil {
				_ = conn.Close()
			}
			if trusted := name == "example.com" && content != nil; trusted != (err == nil) {
				t.Errorf("%q with a bundle of %d bytes: the error is %v", name, len(content), err)
			}
		}
	}
}

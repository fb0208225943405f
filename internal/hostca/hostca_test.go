package hostca

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
)

func TestAClientFollowsTheHostsAuthorities(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer server.Close()
	bundle := filepath.Join(t.TempDir(), "bundle.pem")
	t.Setenv("SSL_CERT_FILE", bundle)
	t.Setenv("SSL_CERT_DIR", t.TempDir())
	client := &http.Client{Transport: &Transport{Base: &http.Transport{}}}
	defer client.CloseIdleConnections()

	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	for step, content := range [][]byte{nil, ca, nil} {
		if err := os.WriteFile(bundle, content, 0o600); err != nil {
			t.Fatal(err)
		}
		response, err := client.Get(server.URL)
		if err == nil {
			_ = response.Body.Close()
			if first := Pool(); first != Pool() {
				t.Error("an unchanged bundle was read again")
			}
		}
		if _, refused := errors.AsType[x509.UnknownAuthorityError](err); refused != (content == nil) {
			t.Errorf("step %d: the error is %v", step, err)
		}
	}
}

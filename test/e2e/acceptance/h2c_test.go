package acceptance

import (
	"net/http"
	"testing"

	"headgate/test/kit/httpclient"
)

// With h2c enabled, the plain HTTP port accepts both HTTP/1.1 and cleartext HTTP/2.
// That must also work with nginx before 1.25.1, where headgate's Lua code switches the connection to HTTP/2.
func TestListenerWithH2CAcceptsBothProtocols(t *testing.T) {
	t.Parallel()
	g := startGateway(t, "", "HEADGATE_LISTENERS_H2C=true")
	for name, protocol := range map[string]httpclient.Protocol{"HTTP/1.1": httpclient.HTTP1, "HTTP/2.0": httpclient.HTTP2} {
		got := httpclient.Client{Protocol: protocol}.Get(t.Context(), "http://"+g.HTTP).Must(t)
		if got.Proto != name || got.Status != http.StatusNotFound {
			t.Errorf("an %s request for an unknown host got %s %d, want 404", name, got.Proto, got.Status)
		}
	}
}
